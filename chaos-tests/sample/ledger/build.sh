#!/bin/sh
# build.sh OUTDIR: unpacks the SQLite driver from Debian's package erlang-p1-sqlite3 into OUTDIR/vendor, unless it is there.
set -eu
mkdir -p "$1"
cd "$1"
exec 9>.lock
flock 9
[ ! -d vendor ] || exit 0

rm -rf .build
mkdir -p .build/vendor
cd .build
{ apt-get download erlang-p1-sqlite3 || { apt-get update && apt-get download erlang-p1-sqlite3; }; } >&2
dpkg -x erlang-p1-sqlite3_*.deb package
library=$(basename package/usr/lib/erlang/lib/*sqlite3-*)
cp -r "package/usr/lib/erlang/lib/$library" "vendor/${library#p1_}"
mv vendor ..
cd ..
rm -r .build
