#!/usr/bin/env bash
# test.sh LEVEL [NAME ...]: runs the tests of a level, or those of them whose names contain a NAME. `quick` and
# `integration` together are all but the `slow` ones, and `docs` are those that read the manual.
# The time of each test is written to target/nextest/LEVEL.xml.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=deploy/skips.sh
. deploy/skips.sh
: "${CARGO:=cargo}"
# The default filter of this profile selects the quick tests.
selection=(--workspace --all-features --profile quick --ignore-default-filter)
apps=(elixir guestbook choir crowd rows)
# Only the tests on hosts use it, and they need root.
[ "$(id -u)" != 0 ] || apps+=(proxied)
level=${1:-}
case $level in
quick)
    chosen='default()'
    apps=()
    ;;
integration) chosen='not default()' ;;
docs)
    chosen='binary(pages) | test(the_command_reference) | test(/^manual::|three_bare_hosts/)'
    apps=()
    ;;
slow)
    chosen='all()'
    selection+=(--run-ignored only)
    apps+=(cowboy)
    ;;
*)
    echo "usage: $0 quick|integration|slow|docs [NAME ...]" >&2
    exit 2
    ;;
esac
shift

# A VM that waits busily takes a core from the other tests. This reaches mix; see also chaos-tests/src/checkout.rs.
export ELIXIR_ERL_OPTIONS="+sbwt none +sbwtdcpu none +sbwtdio none"

# Whether a directory has 4 GiB free, and programs in it can run. In a container, /dev/shm often has neither.
can_hold_clusters() {
    local free
    free=$(df -Pk "$1" 2>/dev/null | awk 'NR == 2 { print $4 }') || return 1
    [ "${free:-0}" -ge $((4 * 1024 * 1024)) ] && [ -w "$1" ] && ! grep -q " $1 .*noexec" /proc/mounts
}

# The samples use the core that is idle while the daemon's library compiles.
nice -n 19 ./deploy/samples.sh "${apps[@]}" &
samples=$!
# End-to-end tests start the real programs, so those are built, too.
"$CARGO" build --workspace --all-features --all-targets
wait "$samples"

# See chaos-tests/src/needs.rs.
unmet=$(./target/debug/chaos hosts check)
filter="($chosen)"
while read -r module why; do
    [ -n "$module" ] || continue
    filter+=" & !test($module::)"
    tests=$("$CARGO" nextest list --cargo-quiet "${selection[@]}" --message-format oneline -E "($chosen) & test($module::)" -- "$@")
    [ -n "$tests" ] || continue
    skip "$module" "$why${tests:+$'\n'  ${tests//$'\n'/$'\n'  }}"
done <<<"$unmet"
# In CI a skip fails the run anyway, so fail before the tests.
[ "${CI:-}" != true ] || report_skips

# A daemon syncs each file that it stores, and the whole file system for each release that it places. On a disk, each test
# would wait for the writes of all others. Tests of power cuts mount disks of their own.
if [ -z "${TMPDIR:-}" ] && can_hold_clusters /dev/shm; then export TMPDIR=/dev/shm; fi

status=0
"$CARGO" nextest run "${selection[@]}" -E "$filter" -- "$@" || status=$?
[ ! -f target/nextest/quick/junit.xml ] || mv target/nextest/quick/junit.xml "target/nextest/$level.xml"
[ "$level" != quick ] || echo "\`make test-integration\` runs the other tests that every change must pass."
report_skips
exit "$status"
