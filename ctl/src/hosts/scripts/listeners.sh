#!/bin/sh
# Prints a line for each listening TCP socket: its address, its program and that program's unit, separated by tabs.
sockets=$(ss --no-header --listening --tcp --numeric --processes)
printf '%s\n' "$sockets" | while read -r _ _ _ address _ users; do
    program=${users#*\"}
    pid=${users#*pid=}
    unit=$(grep -so '[^/]*\.service' "/proc/${pid%%,*}/cgroup" | tail -n 1)
    printf '%s\t%s\t%s\n' "$address" "${program%%\"*}" "$unit"
done
