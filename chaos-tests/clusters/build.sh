#!/bin/sh
# build.sh OUTDIR: unpacks Cowboy and Ra from Debian's package rabbitmq-server into OUTDIR/vendor, unless they are there.
set -eu
mkdir -p "$1"
cd "$1"
exec 9>.lock
flock 9
[ ! -d vendor ] || exit 0

rm -rf .build
mkdir -p .build/vendor
cd .build
{ apt-get download rabbitmq-server || { apt-get update && apt-get download rabbitmq-server; }; } >&2
dpkg -x rabbitmq-server_*.deb package
for library in cowlib cowboy ranch ra aten gen_batch_server seshat; do
    cp -r package/usr/lib/rabbitmq/lib/*/plugins/"$library"-[0-9]* vendor/
done
mv vendor ..
cd ..
rm -r .build
