#!/bin/sh
# build.sh OUTDIR: builds the sample app with Mnesia and SQLite, in two versions that upgrade hot, into
# OUTDIR/shop-VSN.tar.gz. Does nothing where neither the sources nor the tools changed since the last time.
#
# Both libraries come from Debian's packages, which are unpacked and not installed.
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
mkdir -p "$work/package" "$work/libraries"

(
    cd "$work/package"
    set -- erlang-mnesia erlang-p1-sqlite3
    apt-get download "$@" || { apt-get update && apt-get download "$@"; }
    for package in ./*.deb; do dpkg -x "$package" .; done
) >"$out/download.log" 2>&1 || { cat "$out/download.log" >&2; exit 1; }
for library in mnesia sqlite3; do
    found=$(find "$work/package" -type d -path "*/lib/*" -name "*$library-*" | head -n 1)
    # Debian has renamed the directory, and not the application in it.
    cp -r "$found" "$work/libraries/$library-${found##*-}"
done

build() { # build VERSION [FROM]
    rm -rf "$work/app/src" "$work/app/config" "$work/app/_build/prod/lib"
    mkdir -p "$work/app"
    cp -r "$here/../base/." "$work/app/"
    cp "$here"/src/* "$work/app/src/"
    find "$work/app/src" "$work/app/config" "$work/app/rebar.config" -type f -exec sed -i "s/@VSN@/$1/g" {} +
    sed -i 's/shop_traits:begin_life(),/&\n    shop_rows:start(),/' "$work/app/src/shop_app.erl"
    sed -i 's|^respond(<<"/quit">>)|respond(<<"/row">>) ->\n    {200, json(shop_rows:add())};\n&|' "$work/app/src/shop_routes.erl"
    sed -i 's/\[shop, sasl\]/[shop, sasl, {mnesia, load}, {sqlite3, load}]/' "$work/app/rebar.config"
    (
        cd "$work/app"
        export ERL_LIBS="$work/libraries"
        rebar3 as prod release
        [ $# = 1 ] || rebar3 as prod relup -n shop -v "$1" -u "$2"
        rebar3 as prod tar -n shop -v "$1"
    ) >"$out/build-$1.log" 2>&1 || { cat "$out/build-$1.log" >&2; exit 1; }
    mv "$work/app/_build/prod/rel/shop/shop-$1.tar.gz" "$out/"
}
build 1.0.0
build 1.1.0 1.0.0
echo "$now" >"$out/stamp"
