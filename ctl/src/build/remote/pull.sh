#!/bin/sh
# pull.sh IMAGE PACKAGE...: unpacks an image into ./root, with the tools that a build needs. Runs as the build user.
set -eu
command -v buildah >/dev/null || {
    echo "buildah is missing on the builder; run \`relupctl setup\`" >&2
    exit 1
}
cat >unpack.sh <<'SCRIPT'
# buildah takes a tag or a digest, but not both.
image=$(echo "$1" | sed 's,:[^:/@]*@,@,')
shift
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

# Outside this user namespace, the build user must own every file.
chown -hR 0:0 root
chmod 755 root
SCRIPT
STORAGE_DRIVER=vfs XDG_RUNTIME_DIR=/tmp buildah unshare sh -e unpack.sh "$@" </dev/null >&2
# Tools such as git and ssh refuse to run for a user who has no name.
echo "$(id -un):x:$(id -u):$(id -g)::/build:/bin/sh" >passwd
grep -v "^[^:]*:[^:]*:$(id -u):" root/etc/passwd >>passwd || true
mv -f passwd root/etc/passwd
