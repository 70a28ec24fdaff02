#!/bin/sh
# build-on.sh SERVER: builds the package on a Debian server, fetches it into target/deb, and prints its path. It sends the
# files that git tracks, with their uncommitted changes. This must run on macOS too, and logs in only once.
set -eu
cd "$(dirname "$0")/../.."
server=$1
fail() {
    echo "error: $1" >&2
    exit 1
}

version=$(deploy/install/version.sh)
[ -e .git ] || fail "BUILD_ON needs a git clone of relupd"
# Without this, git stash fails on a file that was saved unchanged.
git update-index -q --refresh >/dev/null || true
changes=$(git -c user.name=relupd -c user.email=relupd@relupd.invalid stash create) ||
    fail "cannot read the uncommitted changes; commit them, and try again"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' HUP INT TERM
git -c core.autocrlf=false archive --format=tar.gz --output "$work/sources" "${changes:-HEAD}"

# The script is encoded, so that it passes any login shell unchanged. It gets SIGTERM when the connection ends, which a
# shared one would not.
script=$(base64 <deploy/install/on-server.sh | tr -d '\n')
echo "building the package on $server: 15 to 20 minutes on two cores" >&2
ssh -T -o ControlPath=none -o ServerAliveInterval=30 -- "$server" \
    "exec setpriv --pdeathsig TERM sh -c 'eval \"\$(echo $script | base64 -d)\"'" <"$work/sources" >"$work/output" ||
    fail "cannot build the package on $server; see the messages above"

# A login script may print something first, so the package is the last line.
tail -n 1 "$work/output" | base64 -d | tar -xf - -C "$work" || fail "$server sent no package"
set -- "$work/relupd_$version"-*.deb
[ -f "$1" ] || fail "$server sent no package of relupd $version"
mkdir -p target/deb
mv "$1" target/deb
echo "target/deb/${1##*/}"
