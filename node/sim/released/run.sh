#!/usr/bin/env bash
# run.sh SIMULATOR [SEEDS [FIRST_SEED]]: until its format is raised a cluster may have daemons of a released relupd, and all have
# to come to the same state (S8). Each released version applies, by its own rules, what it can read of the simulator's logs.
set -euo pipefail
simulator=$(realpath "$1")
cd "$(dirname "$0")/../../.."
logs=$PWD/target/sim/logs
for version in ${RELEASED:-$(./deploy/released.sh)}; do
    released=$(./deploy/released.sh "$version")
    install -D node/sim/released/replay.rs "$released/node/core/examples/replay.rs"
    CARGO_BUILD_BUILD_DIR=$PWD/target CARGO_TARGET_DIR=$PWD/target/released/target CARGO_PROFILE_DEV_DEBUG=false \
        cargo build --quiet --locked --manifest-path "$released/Cargo.toml" --workspace --no-default-features \
        --features relupd/testing --example replay
    replay=./target/released/target/debug/examples/replay
    rm -rf "$logs"
    "$simulator" --logs "$logs" --reads "$("$replay" --format)" --seeds "${2:-250}" --from "${3:-1}"
    echo -n "relupd $version: "
    "$replay" "$logs"/*.log
done
