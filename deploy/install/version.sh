#!/bin/sh
# version.sh [TAG]: prints the version. Fails if the package or the tag has another one.
set -eu
cd "$(dirname "$0")/../.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
packaged=$(sed -n '1s/^relupd (\(.*\)-[^-]*).*/\1/p' deploy/debian/changelog)
[ "$packaged" = "$version" ] || { echo "deploy/debian/changelog has $packaged, but Cargo.toml has $version" >&2 && exit 1; }
[ "${1:-v$version}" = "v$version" ] || { echo "the tag is $1, but Cargo.toml has $version" >&2 && exit 1; }
echo "$version"
