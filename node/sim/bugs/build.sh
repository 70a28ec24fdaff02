#!/usr/bin/env bash
# Builds target/dist/relupd-sim from a copy of the sources that contains every bug in this directory. The bugs are off
# unless RELUPD_BUG names one, so the same program also runs the ordinary seeds.
set -euo pipefail
cd "$(dirname "$0")/../../.."
: "${CARGO:=cargo}"
work=$PWD/target/sim/bugs

rm -rf "$work/merged"
mkdir -p "$work/merged"
cp -r Cargo.toml Cargo.lock proto node ctl chaos-tests "$work/merged"
"$CARGO" build --workspace --no-default-features --bin relupd-sim-bugs
./target/debug/relupd-sim-bugs "$work/merged" node/sim/bugs/*.patch
# The copy shares the package's libraries. With the same version, cargo would mistake its crates for the real ones.
sed -i 's/^version = ".*"$/version = "0.0.0"/' "$work/merged/Cargo.toml"
grep -qx 'version = "0.0.0"' "$work/merged/Cargo.toml"
# Unchanged files keep their times, so that cargo does not rebuild them.
rsync --recursive --links --checksum --delete "$work/merged/" "$work/tree"
echo "compiling the simulator; the log is $work/build.log"
# Selecting the package's programs too gives the libraries the same features as there. The simulator runs very little
# of the daemon's own crate, which takes the longest to optimize.
"$CARGO" build --manifest-path "$work/tree/Cargo.toml" --target-dir target --profile dist \
    --config profile.dist.package.relupd.opt-level=0 \
    -p relupd-sim -p relupd -p relupctl --bin relupd-sim >"$work/build.log" 2>&1 || {
    sed -n '/^error/,$p' "$work/build.log" >&2
    exit 1
}
