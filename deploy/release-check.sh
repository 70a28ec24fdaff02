#!/usr/bin/env bash
# release-check.sh [STEP ...]: what has to pass before a release. It runs what CI runs, builds the package, and tests it
# with a sample of each long suite. The seed picks the samples. An interrupted run resumes.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PATH:$PWD/target/tools/usr/bin
export CARGO_PROFILE_DEV_INCREMENTAL=${CARGO_PROFILE_DEV_INCREMENTAL:-false}

# A step stops at its first failure and is repeated whole, so each suite has its own.
steps=(
    package harness bench compare large_app distribution builds lint macos sim faults incidents operations proxy sites
    crash changes failover alerts https upgrade first_site rehearsals walk overlap realistic zoo idle servicing
    test integration docs slow fuzz
)
out=target/release-check
# shellcheck source=deploy/steps.sh
. deploy/steps.sh

# All figures are those of the package's programs.
chaos=(./target/debug/chaos --programs target/dist --measure)
previous=$(./deploy/released.sh | awk '{ print $NF }')

# Compiling keeps the CPUs busy, while most scenes wait, so they overlap where that does not distort a figure.
schedule() {
    meanwhile harness
    in_turn package
    wait
    build
    built=$sources

    # These compare speeds, so they run alone.
    in_turn bench compare large_app

    # This times the boot of a VM, which even work at a low priority can make several times as long.
    in_turn distribution

    # These have bounds on times that depend on the CPU, so only work at a low priority runs beside them.
    meanwhile builds lint macos sim
    in_turn faults incidents operations proxy sites crash changes

    meanwhile failover alerts https idle realistic overlap zoo
    in_turn first_site upgrade rehearsals walk servicing
    wait

    # Like `crash`, some tests mount disks, which a booting host would keep busy.
    in_turn test integration docs slow fuzz
}

# In a whole run, cargo would wait for the builds in the background, only to find nothing to do.
built=
build() {
    [ "$built" = "$sources" ] || make hosts
}

# sample COUNT: sets `picked` to that many lines of the input, by the seed
sample() {
    local line
    mapfile -t picked < <(
        while IFS= read -r line; do
            printf '%s\t%s\n' "$(sha256sum <<<"$seed $line")" "$line"
        done | sort | cut -f2
    )
    [ ${#picked[@]} -ge "$1" ] || {
        echo "expected at least $1 items to pick from, but found ${#picked[@]}" >&2
        return 1
    }
    picked=("${picked[@]:0:$1}")
    printf 'picked: %s\n' "${picked[@]}"
}

# one_of ARGUMENTS...: sets `picked` to the words of one of them
one_of() {
    sample 1 < <(printf '%s\n' "$@")
    read -ra picked <<<"${picked[0]}"
}

# hosts COUNT SCENE [OPTION ...]
hosts() {
    local report=$out/$step/report.json
    build
    mkdir -p "$out/$step"
    with_figures "$report" "${chaos[@]}" hosts --report "$report" --hosts "$@"
}

# These three steps are `.ci/run`.
step_lint() {
    CI=true at_low_priority make lint
}

step_test() {
    CI=true make test
}

step_integration() {
    CI=true make test-integration
}

step_docs() {
    ./deploy/test.sh docs
}

step_package() {
    make deb
}

step_harness() {
    make debug
}

# Later steps would build these themselves, but here that uses spare CPU time.
step_builds() {
    at_low_priority ./deploy/released.sh "$previous" programs
    at_low_priority cargo build --workspace --all-features --all-targets
}

step_macos() {
    CI=true at_low_priority make lint LINTS=macos
}

step_first_site() {
    one_of 12 13
    hosts 4 --debian "${picked[0]}" --round-trip-ms 80 --uplink-kbit 1000 first-site
}

step_sim() {
    sample 12 < <(basename --suffix .patch node/sim/bugs/*.patch)
    with_figures target/sim/report.json \
        at_low_priority make sim FIRST_SEED="${seed}00000" SEEDS=5000 NODES=0 RELEASED="$previous"
    # Other steps may leave no CPU time for a while.
    PATIENCE=3600 at_low_priority make sim-bugs BUGS="${picked[*]}"
}

# This leaves out the tests that repeat another step, and one that would take too long.
step_slow() {
    sample 8 < <(cargo nextest list --workspace --all-features --run-ignored only --message-format oneline \
        -E 'not (binary(hosts) | test(/^crash_cells::|^changes::.*fresh_boot|::fifty_hosts/))' | cut -d' ' -f2)
    ./deploy/test.sh slow --exact "${picked[@]}"
}

step_upgrade() {
    build
    with_figures "target/chaos/upgrade-$previous.json" make --assume-old=hosts upgrade RELEASED="$previous"
}

step_faults() {
    hosts 5 chaos --cells 6 --seed "$seed"
}

step_walk() {
    hosts 5 walk --minutes 2 --seed "$seed"
}

step_incidents() {
    one_of down-app dead-host slow-host boot-crash long-command full-disk hung-vm exits lost-hosts
    hosts 3 incidents --incident "${picked[0]}"
}

step_operations() {
    one_of "5 moves" "5 setup" "3 builder" "5 rotation" "1 audit" "3 smoke --full"
    hosts "${picked[@]}"
}

step_rehearsals() {
    one_of "3 recovery" "2 recovery" "3 ansible"
    hosts "${picked[@]}"
}

step_distribution() {
    one_of "3 distribution" "3 distribution --ipv6"
    hosts "${picked[@]}"
}

step_proxy() {
    hosts 3 proxy --requests 0
}

# The integration tests run this scene on Debian 12, whose HAProxy needs a different configuration.
step_sites() {
    hosts 1 --debian 13 --ufw sites
}

step_failover() {
    one_of firewall hold partial-outage database canary reboot trust
    hosts 3 --debian 13 failover --case "drain,crash-loop,hang,${picked[0]}"
}

step_alerts() {
    one_of failing-site false-alerts
    hosts 3 failover --case "${picked[0]}"
}

step_https() {
    hosts 3 https --full
}

step_overlap() {
    hosts 3 overlap --requests 10000
}

step_realistic() {
    hosts 3 realistic
}

# crash_cells LAYOUT CELLS HANGS: only the debug build has fail points
crash_cells() {
    with_figures "target/crash-matrix/$1/report.json" ./target/debug/chaos crash --directory "target/crash-matrix/$1" \
        --measure --layout "$1" --cells "$2" --hangs "$3" --seed "$seed"
}

step_crash() {
    build
    crash_cells whole 40 1
    one_of shared mixed
    crash_cells "${picked[0]}" 10 0
}

step_changes() {
    local changes=(with_figures target/changes/report.json "${chaos[@]}" changes)
    build
    ./deploy/setup.sh newest-otp
    sample 20 < <(sed -n 's/^name = "\(.*\)"$/\1/p' chaos-tests/changes/*.toml)
    "${changes[@]}" --toolchain target/tools/conda/elixir --generated 30 --seed "$seed" "${picked[@]}"
    "${changes[@]}" --only inspection_pause_ms --only inspection_extra_mb
}

step_zoo() {
    sample 6 < <(basename --suffix .toml chaos-tests/zoo/animals/*.toml)
    build
    with_figures target/zoo/report.json make --assume-old=hosts zoo RELEASES="${picked[*]}"
}

step_idle() {
    hosts 3 idle
}

step_servicing() {
    hosts 3 servicing
}

step_bench() {
    build
    # The other benchmarks take too long, or need an optimized harness.
    one_of large_release_push_to_health_s websockets_cut console_first_prompt_ms many_processes_memory_to_otp \
        deploy_uploaded_kb web_event_to_page_ms
    with_figures target/bench/report.json "${chaos[@]}" bench --only hot_upgrade_outage_ms --only "${picked[0]}"
}

step_compare() {
    build
    one_of hot restart overlap
    with_figures target/compare/report.json "${chaos[@]}" compare --only "${picked[0]}"
}

step_large_app() {
    build
    one_of edits growth local-growth
    with_figures "$out/$step/report.json" "${chaos[@]}" compare --directory "$out/$step" --only "${picked[0]}"
}

step_fuzz() {
    local directory
    build
    rm -rf target/fuzzing/seeds
    escript chaos-tests/fuzz/seeds.escript target/fuzzing/seeds
    # There is a corpus only if `make fuzz` has run here.
    for directory in target/fuzzing/{seeds,corpus}/*; do
        [ -d "$directory" ] || continue
        echo "mutating $directory"
        FUZZ_TARGET=${directory##*/} FUZZ_SEED=$seed timeout 600 ./target/debug/relupd-fuzz "$directory"/*
    done
}

run_step() {
    "step_$1"
}

# A whole run would notice these only after an hour.
check_machine() {
    local missing=()
    [ "$(id -u)" = 0 ] || missing+=("root, to boot hosts")
    command -v micromamba >/dev/null || missing+=("micromamba, to install the newest OTP")
    ./deploy/released.sh "$previous" >/dev/null || missing+=("the commit of $previous")
    [ ${#missing[@]} = 0 ] || {
        printf 'the release check needs %s\n' "${missing[@]}" >&2
        exit 1
    }
}

[ $# -gt 0 ] || check_machine
run_steps "$@"
