#!/bin/sh
# build.sh OUTDIR: builds the sample app behind Cowboy, in two versions between which Cowboy and Ranch change, into
# OUTDIR/shop-VSN.tar.gz. Ranch goes by its own appup. Does nothing where neither the sources nor the tools changed since
# the last time.
#
# Both come from Debian's package rabbitmq-server, which is unpacked and not installed. There is one version of each in it, so
# the older one is made of the same code with one function more in every module.
set -eu
# Where deploy/setup.sh has unpacked rebar3.
PATH=$PATH:$(cd "$(dirname "$0")" && pwd)/../../../target/tools/usr/bin

[ $# = 1 ] || { echo "usage: $0 OUTDIR" >&2; exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
out=$(cd "$1" && pwd)
work=$out/.build
exec 9>"$out/.lock"
flock 9
unset ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS ERL_LIBS

now=$({ find "$here" "$here/../base" -type f | LC_ALL=C sort | xargs sha256sum; stat -Lc "%s %Y" "$(command -v rebar3)" "$(command -v erl)"; } | sed "s|$here/||" | sha256sum)
if [ -f "$out/stamp" ] && [ "$(cat "$out/stamp")" = "$now" ]; then exit 0; fi
rm -rf "$work" "$out/stamp"
mkdir -p "$work/package" "$work/old" "$work/new"

(
    cd "$work/package"
    apt-get download rabbitmq-server || { apt-get update && apt-get download rabbitmq-server; }
    dpkg -x rabbitmq-server_*.deb .
) >"$out/download.log" 2>&1 || { cat "$out/download.log" >&2; exit 1; }
for library in cowlib cowboy ranch; do
    cp -r "$work"/package/usr/lib/rabbitmq/lib/*/plugins/$library-* "$work/new/"
done
cp -r "$work"/new/cowlib-* "$work/old/"
escript "$here/older.escript" "$work"/new/ranch-* "$work/old/ranch-2.0.0" 2.0.0
escript "$here/older.escript" "$work"/new/cowboy-* "$work/old/cowboy-2.7.0" 2.7.0

# build VERSION LIBRARIES [FROM]
build() {
    rm -rf "$work/app/src" "$work/app/config" "$work/app/_build/prod/lib"
    mkdir -p "$work/app"
    cp -r "$here/../base/." "$work/app/"
    cp "$here"/src/* "$work/app/src/"
    find "$work/app/src" "$work/app/config" "$work/app/rebar.config" -type f -exec sed -i "s/@VSN@/$1/g" {} +
    sed -i 's/\[kernel, stdlib, sasl\]/[kernel, stdlib, sasl, cowboy]/' "$work/app/src/shop.app.src"
    (
        cd "$work/app"
        export ERL_LIBS="$work/$2"
        rebar3 as prod release
        [ $# = 2 ] || rebar3 as prod relup -n shop -v "$1" -u "$3"
        rebar3 as prod tar -n shop -v "$1"
    ) >"$out/build-$1.log" 2>&1 || { cat "$out/build-$1.log" >&2; exit 1; }
    mv "$work/app/_build/prod/rel/shop/shop-$1.tar.gz" "$out/"
}
build 1.0.0 old
build 1.1.0 new 1.0.0
echo "$now" >"$out/stamp"
