#!/bin/sh
# make-installer.sh DIRECTORY ADDRESS: adds install.sh to the files of a release, which will be published at ADDRESS.
set -eu
[ $# = 2 ] || { echo "usage: $0 DIRECTORY ADDRESS" >&2 && exit 2; }
case $2 in *[!A-Za-z0-9:/._~%+-]*) echo "$0: $2 is not a plain URL" >&2 && exit 2 ;; esac
here=$(cd "$(dirname "$0")" && pwd)
version=$("$here/version.sh")
cd "$1"
sha256sum --check --quiet --strict SHA256SUMS
sed -e "s|@VERSION@|$version|" -e "s|@ADDRESS@|${2%/}|" -e '/^@CHECKSUMS@$/{r SHA256SUMS' -e 'd;}' \
    "$here/installer.sh" >install.sh
