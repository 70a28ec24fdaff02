#!/bin/sh
# from-clone.sh PREFIX [PACKAGE]: builds relupctl and the package, and puts them where the installer would.
set -eu
cd "$(dirname "$0")/../.."
prefix=$1
package=${2:-}
fail() {
    echo "error: $1" >&2
    exit 1
}

command -v "${CARGO:=cargo}" >/dev/null || fail "cargo is not installed; see https://rustup.rs"
if [ -n "$package" ]; then
    case ${package##*/} in "relupd_$(deploy/install/version.sh)"-*.deb) ;; *) fail "$package is not the package of this version" ;; esac
    [ -f "$package" ] || fail "$package does not exist"
elif [ -e /etc/debian_version ]; then
    ./deploy/setup.sh package
else
    fail "only Debian and Ubuntu can build the package; run \`make deb\` on such a machine, then \`make install PACKAGE=FILE\` here"
fi
mkdir -p "$prefix/bin" "$prefix/share/relupd"
prefix=$(cd "$prefix" && pwd)

if [ "$(uname -s)" = Linux ]; then
    # `relupctl deploy --local` needs the daemon too.
    "$CARGO" build --profile dist -p relupd -p relupctl
    install target/dist/relupd "$prefix/bin"
else
    "$CARGO" build --profile dist -p relupctl
fi
[ -n "$package" ] || package=$(./deploy/debian/build.sh target/dist target/deb)
install -m 644 "$package" "$prefix/share/relupd"
install target/dist/relupctl "$prefix/bin"

echo "installed relupctl in $prefix/bin, and ${package##*/} in $prefix/share/relupd"
[ "$(command -v relupctl)" = "$prefix/bin/relupctl" ] || echo "add this to your shell's profile: export PATH=\"$prefix/bin:\$PATH\""
