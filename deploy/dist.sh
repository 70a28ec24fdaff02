#!/usr/bin/env bash
# dist.sh [PACKAGE]: fills target/artifacts with the package, a tarball of relupctl for this platform, and checksums.
# On macOS, MACOS_ARCHITECTURE=x86_64 or aarch64 builds for that processor.
set -euo pipefail
cd "$(dirname "$0")/.."
out=target/artifacts
glibc=2.28
version=$(./deploy/install/version.sh)
link=()
target=()
programs=target/dist
machine=$(uname -m)
if [ "$(uname -s)" = Darwin ] && [ -n "${MACOS_ARCHITECTURE:-}" ]; then
    machine=$MACOS_ARCHITECTURE
    target=(--target "$machine-apple-darwin")
    programs=target/$machine-apple-darwin/dist
fi

case $machine in
x86_64) architecture=amd64 conda=64 ;;
aarch64 | arm64) architecture=arm64 conda=aarch64 ;;
*) echo "$0: $machine is not supported" >&2 && exit 1 ;;
esac
if [ "$(uname -s)" = Darwin ]; then
    system=macos
else
    system=linux
    # Operators' machines and CI images may be older than the hosts, so relupctl is linked against an older glibc.
    prefix=$PWD/target/tools/conda/glibc-$glibc
    sysroot=${SYSROOT:-$prefix/$(uname -m)-conda-linux-gnu/sysroot}
    if [ ! -d "$sysroot" ]; then
        if [ -n "${SYSROOT:-}" ] || ! command -v micromamba >/dev/null; then
            echo "$0: install micromamba, which fetches glibc $glibc, or set SYSROOT to a system that has it" >&2
            exit 1
        fi
        micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$prefix" \
            "sysroot_linux-$conda=$glibc" libgcc >/dev/null
    fi
    # This machine's libgcc_s needs its own glibc, but the one on the user's machine will not.
    for argument in "--sysroot=$sysroot" "-B$sysroot/usr/lib64" "-L$sysroot/usr/lib64" "-L$sysroot/lib64" \
        -Wl,--allow-shlib-undefined; do
        link+=("-Clink-arg=$argument")
    done
fi
"${CARGO:-cargo}" rustc --locked --profile dist -p relupctl --bin relupctl ${target[@]+"${target[@]}"} -- \
    -Cstrip=symbols ${link[@]+"${link[@]}"}

if [ $system = linux ]; then
    # The old loader refuses a program that needs a newer symbol.
    loader=("$sysroot"/lib64/ld-linux-*.so.*)
    "${loader[0]}" --library-path "$sysroot/lib64:$prefix/lib" target/dist/relupctl --version >/dev/null
fi
rm -rf "$out"
mkdir -p "$out"
[ $# = 0 ] || cp "$1" "$out"
tar -czf "$out/relupctl-$version-$system-$architecture.tar.gz" LICENSE -C "$programs" relupctl
cd "$out"
files=(*)
shasum -a 256 "${files[@]}" >SHA256SUMS
printf '%s\n' "${files[@]/#/$out/}" "$out/SHA256SUMS"
