#!/usr/bin/env bash
# benchmarks.sh [REPORT ...]: replaces the results in docs/internals/benchmarks.md with the figures of these reports, by
# default those of the release check. Run it on the machine that wrote them.
set -euo pipefail
root=$(dirname "$0")/..
page=$root/docs/internals/benchmarks.md
[ $# -gt 0 ] || set -- "$root/target/release-check/report.json"

times=$(stat --format %Y "$@" | sort --numeric-sort)
oldest=${times%%$'\n'*}
newest=${times##*$'\n'}
[ $((newest - oldest)) -le 86400 ] || {
    echo "the reports are more than a day apart; repeat the older suites" >&2
    exit 1
}

# The release check's report has a list of steps. That of a single suite is named after its directory.
tables=$(jq --raw-output '
    def rounded: if . >= 100 then round elif . >= 10 then (. * 10 | round) / 10 else (. * 100 | round) / 100 end;
    def unit: if .unit | IN("", "count", "ratio", "times") then "" else " \(.unit)" end;
    def bound: if .bound then "\(.bound)\(unit)" else "" end;
    (.steps // [. + {name: (input_filename / "/")[-2]}])[] | select(.figures | length > 0) |
        "\n| `\(.name)` | value | bound |\n|---|---|---|",
        (.figures[] | "| `\(.name)` | \(.value | rounded)\(unit)\(if .ok then "" else ", **missed**" end) | \(bound) |")' "$@")
[ -n "$tables" ] || {
    echo "the reports have no figures; run make release-check first" >&2
    exit 1
}

day=$(LC_ALL=C date --utc --date "@$newest" '+%-d %B %Y')
cpu=$(sed -n '/^model name/{s/.*: //p;q}' /proc/cpuinfo)
{
    sed '/^<!-- results: /q' "$page"
    echo "Measured on $day, on Debian $(cut -d. -f1 /etc/debian_version) with $(nproc) CPUs ($cpu)."
    printf '%s\n\n' "$tables"
    sed -n '/^<!-- end of results -->$/,$p' "$page"
} >"$page.new"
mv "$page.new" "$page"
