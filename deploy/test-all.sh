#!/usr/bin/env bash
# test-all.sh [SUITE ...]: runs the suites that are too long for `make test`, and prints one table of their results.
#
# Without arguments it runs each suite that has not passed at this commit, so an interrupted run resumes. Named suites
# run in any case. Different suites may run at the same time. The table and the logs are in target/test-all.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=deploy/skips.sh
. deploy/skips.sh

# Each is a target of the Makefile.
all=(test-slow sim changes upgrade rehearsals distribution overlap zoo chaos compare bench arm64 crash-matrix fuzz sim-bugs)
without_hosts=" test-slow sim changes bench crash-matrix fuzz sim-bugs "
out=target/test-all

if [[ ${1:-} == -h || ${1:-} == --help ]]; then
    echo "usage: $0 [--list | SUITE ...]; the suites are: ${all[*]}"
    exit
elif [[ ${1:-} == --list ]]; then
    echo "${all[*]}"
    exit
fi
for suite in "$@"; do
    printf '%s\n' "${all[@]}" | grep -qxF -- "$suite" || {
        echo "there is no suite named $suite; choose from: ${all[*]}" >&2
        exit 2
    }
done

# Uncommitted changes make it a different commit.
current_commit() {
    local head changes
    head=$(git rev-parse --short HEAD) || return
    changes=$(git diff HEAD --binary && git ls-files -z --others --exclude-standard | xargs -0 -r sha256sum)
    echo "$head${changes:++$(sha256sum <<<"$changes" | cut -c1-6)}"
}

# record SUITE RESULT SECONDS
record() {
    printf '%s\t%s\t%dm %02ds\n' "$commit" "$2" $(($3 / 60)) $(($3 % 60)) >"$out/$1.result"
    table >"$out/results.md"
}

has_passed() {
    local at result
    [ -f "$out/$1.result" ] && IFS=$'\t' read -r at result _ <"$out/$1.result" &&
        [[ $at == "$commit" && $result == passed* ]]
}

# Adds the parts that a suite's last run skipped to the list at the end. Fails if there are none.
list_skipped_parts() {
    local line left_out
    left_out=$(sed -n 's/^ *SKIPPED:\? //p' "$out/$1.log" | sort -u)
    [ -n "$left_out" ] || return
    while IFS= read -r line; do skip "$1" "$line"; done <<<"$left_out"
}

run() {
    local suite=$1 log=$out/$1.log began=$SECONDS result=passed missed options=()
    [ "$suite" != sim ] || options=(SEEDS=10000 FIRST_SEED="$(date +%s)0000")
    # This stays if the run is killed.
    record "$suite" interrupted 0
    echo "$suite: running; the log is $log"
    # A result stands for the whole suite, so variables that narrow one are dropped. From 10,000 seeds on the simulator
    # also checks its coverage. Counts, memory and ratios are judged. Speed is only reported: it depends on the machine.
    set -m
    env -u MAKEFLAGS -u BUGS -u CELLS -u CHANGES -u FULL -u GO_ON -u LAYOUTS -u MINUTES -u ONLY -u RELEASED \
        -u RELEASES -u SCENES -u SEEDS -u TARGETS \
        make "$suite" MEASURE= OPTIMIZED=1 "${options[@]}" >"$log" 2>&1 </dev/null 9>&- &
    set +m
    running=$!
    wait "$running" || result=FAILED
    running=
    [ "$(current_commit)" = "$commit" ] || commit+=" (edited during the run)"
    missed=$(grep -c ' MISSED *$' "$log") || true
    [ "$missed" = 0 ] || result+=", bounds on speed missed: $missed"
    if list_skipped_parts "$suite"; then result+=", parts skipped"; fi
    record "$suite" "$result" $((SECONDS - began))
    echo "$suite: $result"
    [[ $result == passed* ]] || {
        tail -n 30 "$log"
        status=1
    }
}

# The suite has a process group of its own, so that it also stops when only this script gets the signal.
# shellcheck disable=SC2317 # The trap calls it.
interrupt() {
    if [ -n "${running:-}" ] && kill -INT -- "-$running"; then wait "$running" || true; fi
    echo
    table
    echo "interrupted; run it again to resume"
    exit 130
}

table() {
    local suite at result duration
    echo "| suite | commit | result | duration |"
    echo "|---|---|---|---|"
    for suite in "${all[@]}"; do
        at=- result="not run" duration=-
        [ ! -f "$out/$suite.result" ] || IFS=$'\t' read -r at result duration <"$out/$suite.result"
        echo "| $suite | $at | $result | $duration |"
    done
}

mkdir -p "$out"
trap interrupt INT TERM HUP
status=0
for suite in "${@:-${all[@]}}"; do
    commit=$(current_commit)
    exec 9>"$out/$suite.lock"
    if ! flock --nonblock 9; then
        echo "$suite: already running; wait for that run, or stop it" >&2
        status=1
    elif [ $# = 0 ] && has_passed "$suite"; then
        echo "$suite: already passed at $commit"
        list_skipped_parts "$suite" || true
    elif [[ $without_hosts != *" $suite "* && $(id -u) != 0 ]]; then
        record "$suite" skipped 0
        skip "$suite" "hosts need root"
    else
        run "$suite"
    fi
done
table
report_skips
exit "$status"
