#!/usr/bin/env bash
# run.sh SECONDS [TARGET ...]: fuzzes each target for that long, and fails if any of them has a finding.
#
# target/fuzzing holds the logs, the inputs that failed, and the corpus, from which the next run continues.
set -euo pipefail
cd "$(dirname "$0")/../.."
all=(terms external beam archive env token manifest pem request spec)
out=target/fuzzing

[[ ${1:-} =~ ^[1-9][0-9]*$ ]] || {
    echo "usage: $0 SECONDS [TARGET ...]; the targets are: ${all[*]}" >&2
    exit 2
}
seconds=$1
shift
for target in "$@"; do
    # With -q, grep could exit before printf has finished, which would fail the pipeline.
    printf '%s\n' "${all[@]}" | grep -xF -- "$target" >/dev/null || {
        echo "there is no target named $target; choose from: ${all[*]}" >&2
        exit 2
    }
done

# The instrumentation of cargo-fuzz, without a sanitizer, which would need a nightly compiler. --target keeps it out of
# build scripts.
flags="--cfg libfuzzer -Cpasses=sancov-module"
for option in level=4 inline-8bit-counters pc-table trace-compares; do
    flags+=" -Cllvm-args=-sanitizer-coverage-$option"
done
host=$(rustc --print host-tuple)
RUSTFLAGS=$flags "${CARGO:-cargo}" build --profile fuzz --target "$host" --target-dir target -p relupd-fuzz \
    --features libfuzzer
escript chaos-tests/fuzz/seeds.escript "$out/seeds"

# The daemon parses on threads with 2 MB of stack.
ulimit -s 2048
# An input this short has no reason to take more time or memory, so that counts as a finding.
limits=(-max_len=16384 -timeout=10 -rss_limit_mb=1024)
fuzzer=("target/$host/fuzz/relupd-fuzz" "${limits[@]}")
status=0
for target in "${@:-${all[@]}}"; do
    mkdir -p "$out/corpus/$target" "$out/findings"
    log=$out/$target.log
    echo "$target: fuzzing for $seconds seconds; the log is $log"
    # With the default -len_control, inputs stay far below -max_len for ten minutes.
    if FUZZ_TARGET=$target "${fuzzer[@]}" -max_total_time="$seconds" -len_control=20 \
        -artifact_prefix="$out/findings/$target-" "$out/corpus/$target" "$out/seeds/$target" >"$log" 2>&1; then
        awk -v target="$target" '$2 == "DONE" { print target ": " substr($1, 2) " executions, " $4 " edges covered" }' "$log"
    else
        tail -n 40 "$log"
        echo "$target: FAILED; to repeat it: FUZZ_TARGET=$target ${fuzzer[*]} $out/findings/FILE"
        status=1
    fi
done
exit "$status"
