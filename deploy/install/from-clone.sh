#!/bin/sh
# from-clone.sh PREFIX [PACKAGE [SERVER]]: builds relupctl and the package, and puts them where the installer would.
# With PACKAGE, it takes that package instead. With SERVER, it builds the package there.
set -eu
cd "$(dirname "$0")/../.."
prefix=$1
package=${2:-}
server=${3:-}
fail() {
    echo "error: $1" >&2
    exit 1
}

command -v "${CARGO:=cargo}" >/dev/null || fail "cargo is not installed; see https://rustup.rs"
if [ -n "$server" ]; then
    [ -z "$package" ] || fail "pass either PACKAGE or BUILD_ON, not both"
    package=$(./deploy/install/build-on.sh "$server")
elif [ -n "$package" ]; then
    case ${package##*/} in "relupd_$(deploy/install/version.sh)"-*.deb) ;; *) fail "$package is not the package of this version" ;; esac
    [ -f "$package" ] || fail "$package does not exist"
elif [ -e /etc/debian_version ]; then
    ./deploy/setup.sh package
else
    fail "only Debian and Ubuntu can build the package; to build it on one of your servers, run \`make install BUILD_ON=root@HOST\`"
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
