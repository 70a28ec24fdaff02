#!/bin/sh
# Installs relupctl in PREFIX/bin, and the packages for your hosts in PREFIX/share/relupd. PREFIX defaults to ~/.local.
set -eu

# make-installer.sh fills these in.
version='@VERSION@'
address='@ADDRESS@'
checksums='
@CHECKSUMS@
'

fail() {
    echo "error: $1" >&2
    exit 1
}

platform() {
    case $(uname -s) in
    Darwin) system=macos ;;
    Linux) system=linux ;;
    *) fail "relupctl runs on macOS and Linux, but not on $(uname -s)" ;;
    esac
    case $(uname -m) in
    x86_64) echo "$system-amd64" ;;
    aarch64 | arm64) echo "$system-arm64" ;;
    *) fail "relupctl runs on x86-64 and arm64, but not on $(uname -m)" ;;
    esac
}

sha256() {
    if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi | cut -c -64
}

download() {
    expected=$(echo "$checksums" | awk -v "name=$1" '$2 == name { print $1 }')
    [ -n "$expected" ] || fail "this release has no $1"
    echo "downloading $1"
    curl --fail --location --progress-bar --retry 3 --connect-timeout 30 --speed-time 60 --output "$work/$1" "$address/$1" ||
        fail "cannot download $address/$1; nothing was installed"
    [ "$(sha256 <"$work/$1")" = "$expected" ] || fail "$1 does not match its checksum; nothing was installed, so try again"
}

main() {
    [ $# = 0 ] || fail "the installer takes no arguments; to choose a directory, set PREFIX"
    case $version in @*) fail "this is the template of the installer; in a clone, run \`make install\`" ;; esac
    command -v curl >/dev/null || fail "curl is not installed"
    prefix=${PREFIX:-$HOME/.local}
    tarball=relupctl-$version-$(platform).tar.gz
    mkdir -p "$prefix/bin" "$prefix/share/relupd" || fail "cannot write to $prefix; set PREFIX to another directory"
    prefix=$(cd "$prefix" && pwd)
    work=$(mktemp -d "$prefix/share/relupd/download.XXXXXX") || fail "cannot write to $prefix; set PREFIX to another directory"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM

    download "$tarball"
    # The hosts may have another processor than this machine.
    for package in $(echo "$checksums" | awk '$2 ~ /\.deb$/ { print $2 }'); do
        download "$package"
    done
    tar -xozf "$work/$tarball" -C "$work" relupctl
    "$work/relupctl" --version >/dev/null || fail "relupctl does not start on this machine; nothing was installed"
    mv -f "$work"/*.deb "$prefix/share/relupd"
    mv -f "$work/relupctl" "$prefix/bin"

    echo "installed relupctl $version in $prefix/bin"
    [ "$(command -v relupctl)" = "$prefix/bin/relupctl" ] || echo "add this to your shell's profile: export PATH=\"$prefix/bin:\$PATH\""
    echo "next: \`relupctl init\` in your project"
}

# Nothing runs unless all of this script has arrived.
main "$@"
