#!/usr/bin/env bash
# first-look.sh [REPOSITORY]: what a newcomer waits for. Clones this repository, plays `make demo`, then runs `make test`, and
# writes target/first-look.json: seconds from the clone until the first hot rollout has been seen on the screen and until the
# demo has ended, its lines after the compiler's, and seconds of the tests after it. Machines differ, so the CPU seconds of the
# whole machine are given, too. Fails if a figure exceeds its bound.
#
# Crates are fetched anew. Debian packages that are there already cannot be missed: for their share take a new machine.
set -euo pipefail
repository=$(cd "${1:-$(dirname "$0")/..}" && pwd)
out=$repository/target/first-look.json
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export CARGO_HOME=$work/cargo
mkdir -p "$CARGO_HOME" "$repository/target"
# Which registry is asked stands there.
cp "${HOME}"/.cargo/config* "$CARGO_HOME/" 2>/dev/null || true

cpu_s() { # Of all processors, without idling and waiting: user, nice, system.
    awk -v hz="$(getconf CLK_TCK)" '/^cpu / { printf "%d", ($2 + $3 + $4) / hz }' /proc/stat
}
figure() { # figure NAME VALUE [BOUND]: the name ends with the unit
    ok=true
    [ $# = 2 ] || [ "$2" -le "$3" ] || ok=false
    printf '{"name": "%s", "value": %d, "unit": "%s", "bound": %s, "ok": %s}' "$1" "$2" "${1##*_}" "${3:-null}" "$ok"
}

SECONDS=0 cpu=$(cpu_s)
git clone --quiet "$repository" "$work/relupd"
cd "$work/relupd"
lines=0
while IFS= read -r line; do
    printf '%s\n' "$line"
    lines=$((lines + 1))
    case $line in
    ' '*'Finished '*' profile '*) lines=0 ;;
    # The heading after the hot deploy.
    '== 2. '*) seen="$SECONDS $(($(cpu_s) - cpu))" ;;
    esac
done < <(CARGO_TERM_COLOR=never make demo 2>&1)
wait $!
demo=$SECONDS
read -r first first_cpu <<<"${seen:?the demo has shown no hot rollout}"

SECONDS=0 cpu=$(cpu_s)
make test
tests=$SECONDS tests_cpu=$(($(cpu_s) - cpu))

{
    printf '{"figures": [\n  '
    figure first_look_s "$first"
    printf ',\n  '
    figure demo_s "$demo"
    printf ',\n  '
    figure demo_lines "$lines" 150
    printf ',\n  '
    figure first_look_cpu_s "$first_cpu"
    printf ',\n  '
    figure tests_after_it_s "$tests" 600
    printf ',\n  '
    figure tests_after_it_cpu_s "$tests_cpu"
    printf '\n]}\n'
} | tee "$out"
if grep -q '"ok": false' "$out"; then
    echo "a figure exceeds its bound: see $out" >&2
    exit 1
fi
