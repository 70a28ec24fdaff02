#!/bin/sh
# mirror.sh SUITE: runs in a new image, and makes a partial copy of the Debian mirror its only apt source.
#
# Hosts cannot reach the internet. The copy has Debian's complete, signed package list, so apt chooses the same packages
# as on a real server. It has only the package files that the commands below need.
set -eu
suite=$1
copy=/srv/debian

# Each call is resolved separately, because apt's choice between alternatives depends on what else it installs.
download() {
    apt-get -qq install --no-install-recommends --print-uris "$@" >>/tmp/downloads
    apt-get -qq install --no-install-recommends --download-only -o Acquire::Retries=3 "$@"
}

apt-get -qq update --error-on=any

download ca-certificates tzdata
download haproxy
download ufw
download curl
download buildah
download buildah netavark
download build-essential elixir erlang-dev erlang-nox git
download libyaml-0-2

# apt quotes each address, and escapes the "+" and "~" in versions.
sed "s/'//g; s/%2b/+/g; s/%7e/~/g" /tmp/downloads | while read -r address file _; do
    install -D -m 644 "/var/cache/apt/archives/$file" "$copy/pool/${address##*/pool/}"
done
rm /tmp/downloads

lists=/var/lib/apt/lists
install -D -m 644 "$lists"/*_InRelease "$copy/dists/$suite/InRelease"

# apt keeps the list unpacked, but Debian 12's apt accepts only the compressed file from a local mirror.
read -r _ mirror _ </etc/apt/sources.list
list=dists/$suite/main/binary-$(dpkg --print-architecture)/Packages.xz
/usr/lib/apt/apt-helper download-file "$mirror/$list" /tmp/Packages.xz
install -D -m 644 /tmp/Packages.xz "$copy/$list"
rm /tmp/Packages.xz

# The image is kept for longer than some lists are valid.
echo "deb [check-valid-until=no target=Packages] file:$copy $suite main" >/etc/apt/sources.list
# A damaged copy must fail here, before the image is kept.
apt-get -qq update --error-on=any

# A new server has no lists until somebody runs `apt-get update`.
find "$lists" -type f,l -delete
