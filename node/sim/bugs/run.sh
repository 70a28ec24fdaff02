#!/usr/bin/env bash
# Applies each patch in this directory to a copy of the sources, builds the simulator from it, and runs seeds until a
# promise is broken. A bug that is not caught shows a gap in the model, the faults or the checks.
# The unpatched sources run first, because a seed that fails without a bug proves nothing about one.
#
#   node/sim/bugs/run.sh [NAME ...]      run only these bugs
#   SEEDS=300                            maximum number of seeds for each bug
#   PATIENCE=600                         maximum number of seconds for each bug
#   ONLY_BUGS=1                          skip the run of the unpatched sources
#
# Writes target/sim/bugs/results.tsv, which `relupd-sim` reads for two figures in its report. Running only some bugs
# updates only their lines.
set -euo pipefail
cd "$(dirname "$0")/../../.."
root=$PWD
bugs=$root/node/sim/bugs
work=$root/target/sim/bugs
tree=$work/tree
seeds=${SEEDS:-300}
patience=${PATIENCE:-600}
# Shared by all bugs, but not with the workspace: cargo would mistake the copy's crates, even stale ones, for its own.
export CARGO_TARGET_DIR=$work/target
# Seeds spend most of their time in relupd-core. Optimizing the daemon too would add two minutes to each build.
# Its debug assertion on the state's invariants is off, as in `make sim`: it would panic before a promise catches the bug.
quick=(--config profile.dev.incremental=true --config profile.dev.package.relupd-core.opt-level=1
    --config profile.dev.package.relupd-core.debug-assertions=false --config 'profile.dev.package."*".opt-level=2')

mkdir -p "$tree"
# An interrupted build can leave an incremental cache that fails to link.
rm -rf "$CARGO_TARGET_DIR/debug/incremental"
# Copies only the files that differ, so that cargo rebuilds only what a patch touches.
refresh() {
    find Cargo.toml Cargo.lock proto node ctl chaos-tests -type f -print0 | while IFS= read -r -d '' file; do
        cmp --silent "$file" "$tree/$file" || install -D --mode 644 "$file" "$tree/$file"
    done
    (cd "$tree" && find . -type f -print0) | while IFS= read -r -d '' file; do
        [ -e "$file" ] || rm "$tree/$file"
    done
}

build() {
    (cd "$tree" && cargo build --quiet "${quick[@]}" -p relupd-sim --bin relupd-sim) && cp "$CARGO_TARGET_DIR/debug/relupd-sim" "$work/relupd-sim"
}

# Prints `PROMISE SEED`, or nothing if all seeds pass.
first_broken() {
    timeout "$patience" "$work/relupd-sim" --until-violation --max-seeds "$seeds" --from "${1:-1}" >"$work/output" 2>&1 || true
    awk '/^S[0-9]+:|^[a-z]+:/ { promise = $1; sub(":", "", promise) } /replay: .* --seed/ { print promise, $NF; exit }' "$work/output"
}

names=("$@")
if [ ${#names[@]} -eq 0 ]; then
    for patch in "$bugs"/*.patch; do names+=("$(basename "$patch" .patch)"); done
fi

refresh
if [ -z "${ONLY_BUGS:-}" ]; then
    build
    read -r promise seed _ <<<"$(first_broken) - -"
    if [ "$promise" != - ]; then
        echo "the unpatched sources break $promise at seed $seed; fix that first" >&2
        exit 1
    fi
fi

# Replaces one bug's line in the results, and drops the lines of deleted patches.
record() {
    { while IFS=$'\t' read -r known promise seed; do
        [ "$known" != "$1" ] && [ -e "$bugs/$known.patch" ] && printf '%s\t%s\t%s\n' "$known" "$promise" "$seed"
    done < <(cat "$work/results.tsv" 2>/dev/null); printf '%s\t%s\t%s\n' "$@"; } >"$work/results.new"
    mv "$work/results.new" "$work/results.tsv"
    printf '%s\t%s\t%s\n' "$@"
}

caught=0
for name in "${names[@]}"; do
    refresh
    if ! patch --directory "$tree" --strip 1 --silent --forward --no-backup-if-mismatch <"$bugs/$name.patch" >"$work/patch" 2>&1; then
        record "$name" - 'does not apply'
        continue
    fi
    if ! build >"$work/build" 2>&1; then
        record "$name" - 'does not build'
        continue
    fi
    read -r promise seed _ <<<"$(first_broken) - -"
    if [ "$promise" = - ]; then
        record "$name" - "survives $seeds seeds"
    else
        caught=$((caught + 1))
        record "$name" "$promise" "seed $seed"
    fi
done
refresh

echo "caught $caught of ${#names[@]}"
[ "$caught" -eq "${#names[@]}" ]
