#!/bin/sh
# released.sh VERSION [programs|optimized]: unpacks the sources of a released relupd below target/released, and prints that
# folder; or builds its programs there, and prints theirs.
# released.sh alone prints the last two released versions.
set -eu
cd "$(dirname "$0")/.."
case ${1:-} in
'') echo 0.5.0 0.6.0; exit ;;
0.5.0) commit=0700c77c ;;
0.6.0) commit=ee1fc781 ;;
*) echo "relupd $1 is not one of the last two releases" >&2; exit 2 ;;
esac
folder=target/released/$1
mkdir -p target/released
exec 8>"$folder.lock"
flock 8
if [ ! -e "$folder/Cargo.toml" ]; then
    git cat-file -e "$commit^{commit}" 2>/dev/null || {
        echo "commit $commit is not here: fetch the whole history with \`git fetch --unshallow\`" >&2
        exit 1
    }
    rm -rf "$folder.new"
    mkdir -p "$folder.new"
    git archive "$commit" | tar -xm -C "$folder.new"
    mv "$folder.new" "$folder"
fi
case ${2:-} in
'') echo "$folder"; exit ;;
# No figure is taken from these programs. They are built like the tests' own.
programs) profile=debug names="relupd relupctl" selection="--workspace --no-default-features --bin relupd --bin relupctl" ;;
# `make bench` builds the current version with the same command.
optimized) profile=release names="relupd relupctl chaos" selection="--release -p relupd -p relupctl -p chaos-tests" ;;
*) echo "usage: $0 [VERSION [programs|optimized]]" >&2; exit 2 ;;
esac
if [ ! -d "$folder/$2" ]; then
    target=$PWD/target/released/target
    # A release keeps its own profile. With these two settings, the releases share their libraries with each other.
    export CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1
    CARGO_BUILD_BUILD_DIR=$PWD/target CARGO_TARGET_DIR=$target cargo build --locked \
        --manifest-path "$folder/Cargo.toml" --features relupd/testing $selection >&2
    mkdir -p "$folder/$2.new"
    for name in $names; do cp "$target/$profile/$name" "$folder/$2.new"; done
    mv "$folder/$2.new" "$folder/$2"
fi
echo "$folder/$2"
