#!/bin/sh
# pull.sh IMAGE PACKAGE...: unpacks an image into ./root, with the tools that a build needs. Runs as the build user.
set -eu
command -v buildah >/dev/null || {
    echo "buildah is missing on the builder; run \`relupctl setup\`" >&2
    exit 1
}
# Runs inside an image. A rebar3 that another OTP has compiled may not load, so this compiles it from its source. Each
# version is the newest that supports that OTP.
cat >rebar3.sh <<'SCRIPT'
export PATH=/usr/local/bin:/usr/bin:/bin
command -v rebar3 >/dev/null && exit
otp=$(erl -noshell -eval 'io:put_chars(erlang:system_info(otp_release)), halt().')
case $otp in
25) version=3.24.0 checksum=391b0eaa2825bb427fef1e55a0d166493059175f57a33b00346b84a20398216c ;;
26) version=3.27.2 checksum=f4256c8e50c1df4e2dd3a54bb0d3576d261fd12e25b04a5d82e37fa3669ec3c0 ;;
*) version=3.28.1 checksum=6f2200d770da84ddd9fee1509d5a0530179e69d286e2ac2b5fa21fbf88ec6ba7 ;;
esac
echo "compiling rebar3 $version for OTP $otp"
work=$(mktemp -d /tmp/rebar3.XXXXXX)
cd "$work"
curl --silent --show-error --fail --location --output source.tar.gz "https://github.com/erlang/rebar3/archive/$version.tar.gz"
echo "$checksum  source.tar.gz" | sha256sum --check --quiet
tar -xzf source.tar.gz --strip-components=1 --no-same-owner
HOME=$work ./bootstrap
install -m 755 rebar3 /usr/local/bin/rebar3
cd /
rm -rf "$work"
SCRIPT
cat >unpack.sh <<'SCRIPT'
# buildah takes a tag or a digest, but not both.
image=$(echo "$1" | sed 's,:[^:/@]*@,@,')
shift
# The Hex team's Erlang images have no build tool.
case ${image#docker.io/} in
hexpm/erlang[:@]*) needs_rebar3=yes; set -- curl "$@" ;;
*) needs_rebar3= ;;
esac
container=$(buildah from --quiet "docker://$image")
mv "$(buildah mount "$container")" root
mkdir -p root/dev root/proc root/etc/profile.d
rm -f root/etc/resolv.conf root/etc/hosts
cat /etc/resolv.conf >root/etc/resolv.conf || true
cat /etc/hosts >root/etc/hosts || true

# A build starts in a login shell, which would replace the image's PATH. Only its home directory is writable.
buildah inspect --format '{{range .OCIv1.Config.Env}}{{println .}}{{end}}' "$container" |
    sed -n -e '/^\(HEX_\)\?HOME=/d' -e "s/'/'\\\\''/g" -e "s/^\([A-Za-z_][A-Za-z0-9_]*\)=\(.*\)/export \1='\2'/p" \
        >root/etc/profile.d/relupd-image.sh

# Most images of a toolchain lack git and a C compiler. relupctl reports what is still missing afterwards.
[ ! -x root/usr/bin/apt-get ] || unshare --mount sh -ec '
    mount --rbind /dev root/dev
    mount --rbind /proc root/proc
    apt() { DEBIAN_FRONTEND=noninteractive chroot root apt-get -qq -y -o APT::Cmd::Pattern-Only=true "$@"; }
    chroot root dpkg --status "$@" >/dev/null 2>&1 && exit
    apt update
    apt install --no-remove --no-install-recommends "$@"
    apt clean' sh git build-essential ca-certificates "$@"

[ -z "$needs_rebar3" ] || unshare --mount sh -ec '
    mount --rbind /dev root/dev
    mount --rbind /proc root/proc
    chroot root /bin/sh -ec "$(cat rebar3.sh)"'

# Outside this user namespace, the build user must own every file.
chown -hR 0:0 root
chmod 755 root
SCRIPT
STORAGE_DRIVER=vfs XDG_RUNTIME_DIR=/tmp buildah unshare sh -e unpack.sh "$@" </dev/null >&2
# Tools such as git and ssh refuse to run for a user who has no name.
echo "$(id -un):x:$(id -u):$(id -g)::/build:/bin/sh" >passwd
grep -v "^[^:]*:[^:]*:$(id -u):" root/etc/passwd >>passwd || true
mv -f passwd root/etc/passwd
