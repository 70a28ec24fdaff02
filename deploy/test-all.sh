#!/usr/bin/env bash
# test-all.sh [SUITE ...]: runs the exhaustive suites, as the nightly workflow does. An interrupted run resumes.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each is a target of the Makefile.
steps=(test-slow sim changes upgrade first-site rehearsals distribution overlap failover kernel zoo chaos compare bench arm64 crash-matrix fuzz sim-bugs)
out=target/test-all
# shellcheck source=deploy/steps.sh
. deploy/steps.sh

# The scheduled searches run on shared machines, so they judge only counts. The release check judges the rest.
run_step() {
    make "$1" MEASURE= SEED="$seed" FIRST_SEED="${seed}00000"
}

run_steps "$@"
