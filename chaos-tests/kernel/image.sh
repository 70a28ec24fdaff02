#!/usr/bin/env bash
# image.sh SUITE DIRECTORY: installs a Debian server with Debian's own kernel, unless the directory exists.
# The guest has no route out, so it gets everything that `relupctl setup` would install.
set -euo pipefail
suite=$1
root=$2
[ ! -d "$root" ] || exit 0

# shellcheck disable=SC2016 # apt expands this.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
rm -rf "$root.new"
debootstrap --variant=minbase "$suite" "$root.new" ${mirror:+"$mirror"}
printf '#!/bin/sh\nexit 101\n' | install -m 755 /dev/stdin "$root.new/usr/sbin/policy-rc.d"
DEBIAN_FRONTEND=noninteractive unshare --mount chroot "$root.new" sh -e <<'SCRIPT'
mount -t proc proc /proc
apt-get -q update
apt-get -qy -o Dpkg::Options::=--force-unsafe-io install --no-install-recommends \
    linux-image-cloud-amd64 systemd systemd-sysv udev dbus polkitd libpam-systemd apparmor openssh-server sudo \
    iproute2 nftables procps zstd libtinfo6 ca-certificates tzdata haproxy \
    build-essential elixir erlang-dev erlang-nox git </dev/null
apt-get clean
systemctl enable systemd-networkd
systemctl disable haproxy epmd.socket epmd.service apt-daily.timer apt-daily-upgrade.timer
echo n1 >/etc/hostname
echo '127.0.0.1 localhost n1' >/etc/hosts
echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
printf '[Match]\nName=e*\n[Network]\nAddress=10.77.0.1/24\nLinkLocalAddressing=no\n' >/etc/systemd/network/lan.network
: >/etc/resolv.conf
rm /usr/sbin/policy-rc.d
SCRIPT
mv "$root.new" "$root"
