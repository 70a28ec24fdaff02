#!/usr/bin/env bash
# run.sh SIMULATOR [SEEDS]: until its format is raised a cluster may have daemons of the released relupd, and all have to
# come to the same state (S8). What the simulator's clusters of format 1 apply is applied by the released rules, too.
set -euo pipefail
simulator=$(realpath "$1")
cd "$(dirname "$0")/../../.."
logs=$PWD/target/sim/logs
rm -rf "$logs"
"$simulator" --logs "$logs" --seeds "${2:-500}"

released=$(./deploy/released.sh)
install -D node/sim/released/replay.rs "$released/node/core/examples/replay.rs"
CARGO_TARGET_DIR=$PWD/target/released/target cargo build --quiet --manifest-path "$released/Cargo.toml" -p relupd-core --example replay
find "$logs" -name '*.log' -exec ./target/released/target/debug/examples/replay {} +
