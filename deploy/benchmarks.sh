#!/usr/bin/env bash
# benchmarks.sh [REPORT ...]: fills the tables in docs/internals/benchmarks.md with the figures of these reports, by
# default that of the release check. Run it on the machine that wrote them. The first figure of a name counts.
#
# A comment `<!-- from: NAME ... -->` above a table names its sources: steps of the release check, or the directories of
# other reports. Each row starts with a figure's name, and ends with its value and its bound. An empty bound stays empty.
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

figures=$(jq --compact-output '(.steps // [. + {name: (input_filename / "/")[-2]}])[] |
    .name as $source | .figures[]? | . + {$source}' "$@")
[ -n "$figures" ] || {
    echo "the reports have no figures; run make release-check first" >&2
    exit 1
}

day=$(LC_ALL=C date --utc --date "@$newest" '+%-d %B %Y')
cpu=$(sed -n '/^model name/{s/.*: //p;q}' /proc/cpuinfo)
machine="Measured on $day, on Debian $(cut -d. -f1 /etc/debian_version) with $(nproc) CPUs ($cpu)."

jq --null-input --raw-input --raw-output --arg machine "$machine" --slurpfile figures <(echo "$figures") '
    def rounded: if . >= 100 then round elif . >= 10 then (. * 10 | round) / 10 else (. * 100 | round) / 100 end;
    def unit: if .unit | IN("", "count", "ratio", "times") then "" else " \(.unit)" end;
    def value: "\(.value | rounded)\(unit)\(if .ok then "" else ", **missed**" end)";
    def bound: if .bound then "\(.bound)\(unit) " else "" end;
    def filled($sources):
        (. / "`")[1] as $name
        | ($figures | map(select(.name == $name and (.source | IN($sources[])))) | first) as $figure
        | . / "|"
        | .[-3] = " \(if $figure then $figure | value else "not measured" end) "
        | if $figure and .[-2] != " " then .[-2] = " \($figure | bound)" else . end
        | join("|");
    foreach inputs as $line ([];
        if $line | startswith("<!-- from: ") then ($line / " ")[2:-1] elif $line == "" then [] else . end;
        . as $sources
        | $line
        | if startswith("Measured on ") then $machine
          elif $sources != [] and startswith("| `") then filled($sources)
          else . end)' "$page" >"$page.new"
mv "$page.new" "$page"
sed -n 's/^| .\([a-z0-9_]*\).*| not measured |.*/no report has \1/p' "$page" >&2
