#!/usr/bin/env bash
# run.sh [NAME ...]: builds a simulator that contains every bug in this directory, and runs seeds with one bug switched
# on at a time, until a promise is broken. See README.md.
set -euo pipefail
cd "$(dirname "$0")/../../.."
bugs=node/sim/bugs
work=$PWD/target/sim/bugs
results=$work/results.tsv
seeds=${SEEDS:-1000}
patience=${PATIENCE:-600}

# try NAME: prints the broken promise and its seed, or `-` and the reason
try() {
    local status=0
    RELUPD_BUG=$1 timeout --foreground "$patience" target/dist/relupd-sim --until-violation \
        --max-seeds "$seeds" >"$work/output" 2>"$work/errors" || status=$?
    case $status in
    0) printf -- '-\tsurvives %s seeds' "$seeds" ;;
    3) awk 'NR == 1 { promise = $1; sub(":", "", promise) } /replay: .* --seed/ { print promise "\tseed " $NF; exit }' "$work/output" ;;
    124) printf -- '-\tno result within %s seconds' "$patience" ;;
    *) printf -- '-\tthe simulator exited with %s: %s' "$status" "$(head -n 1 "$work/errors")" ;;
    esac
}

names=("$@")
[ $# -gt 0 ] || mapfile -t names < <(basename --suffix .patch "$bugs"/*.patch)
for name in "${names[@]}"; do
    [ -f "$bugs/$name.patch" ] || {
        echo "there is no bug named $name; see $bugs/README.md" >&2
        exit 2
    }
done

# If this run fails early, the results of an earlier one must not count.
mkdir -p "$work"
touch "$results"
for name in "${names[@]}"; do sed -i "/^$name\t/d" "$results"; done

"$bugs/build.sh"
# A seed that fails without a bug proves nothing about one.
result=$(try '')
[[ $result == -?survives* ]] || {
    echo "the seeds do not pass without a bug (${result#-?}); fix that first" >&2
    exit 1
}

caught=0
for name in "${names[@]}"; do
    result=$(try "$name")
    [ -n "$result" ] || result=$'-\tthe simulator named no seed'
    [[ $result == -* ]] || caught=$((caught + 1))
    printf '%s\t%s\n' "$name" "$result" | tee -a "$results"
done
echo "caught $caught of ${#names[@]}"
[ "$caught" = "${#names[@]}" ]
