#!/bin/sh
# start.sh CONFIGURATION: writes relupd.toml unless it exists, starts the daemon, and prints its cluster status.
file=/etc/relupd/relupd.toml
umask 022
if [ ! -e "$file" ]; then
    printf '%s' "$1" >"$file.new"
    sync "$file.new"
    mv "$file.new" "$file"
    sync /etc/relupd
fi
systemctl enable --quiet --now relupd.service 2>/dev/null || {
    journalctl --unit relupd.service --identifier relupd --lines 1 --output cat --no-pager >&2
    exit 1
}
relupctl --socket /run/relupd/relupd.sock --output json cluster status
