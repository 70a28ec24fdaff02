#!/bin/sh
# build.sh OUTDIR: builds a Cowboy app with no code for relupd into OUTDIR/shop-VSN.tar.gz. Each version has its own
# stylesheet. 1.1.0 has a relup from 1.0.0; 2.0.0 and 3.0.0 have none, so they need a restart. Does nothing if neither the
# sources nor Erlang have changed.
#
# Cowboy comes from Debian's package rabbitmq-server, which is unpacked and not installed.
set -eu
source_dir=$(cd "$(dirname "$0")" && pwd)
PATH=$PATH:$source_dir/../../../target/tools/usr/bin
mkdir -p "$1"
cd "$1"
exec 9>.lock
flock 9
unset ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS

now=$({ find "$source_dir" -type f | sort | xargs cat; stat -Lc "%s %Y" "$(command -v erl)"; } | sha256sum)
[ "$(cat stamp 2>/dev/null)" != "$now" ] || exit 0
rm -rf .build
mkdir -p .build/libraries
cd .build
export ERL_LIBS="$PWD/libraries"

# Writes a stylesheet and its manifest as `mix phx.digest` does.
digest() {
    mkdir -p priv/static/assets
    css=priv/static/assets/app.css
    echo "body::after { content: \"$1\" }" >$css
    md5=$(md5sum <$css | cut -c1-32)
    cp $css "priv/static/assets/app-$md5.css"
    cat >priv/static/cache_manifest.json <<EOF
{"version": 1, "release": "$1",
 "latest": {"assets/app.css": "assets/app-$md5.css"},
 "digests": {"assets/app-$md5.css":
   {"logical_path": "assets/app.css", "digest": "$md5", "size": $(wc -c <$css), "mtime": 63900000000}}}
EOF
}

release() {
    rm -rf _build/default/lib priv
    cp -r "$source_dir"/. .
    find rebar.config config src -type f -exec sed -i "s/@VSN@/$1/g" {} +
    digest "$1"
    rebar3 release
}

{
    apt-get download rabbitmq-server || { apt-get update && apt-get download rabbitmq-server; }
    dpkg -x rabbitmq-server_*.deb package
    for library in cowlib cowboy ranch; do
        cp -r package/usr/lib/rabbitmq/lib/*/plugins/"$library"-* libraries/
    done
    for version in 2.0.0 3.0.0 1.0.0; do
        release $version
        rebar3 tar
    done
    release 1.1.0
    # A relup that changes the manifest is hot only with an `apply`. This app reads it for each request, so any will do.
    echo '{"1.1.0", [{"1.0.0", [{apply, {erlang, node, []}}]}], [{"1.0.0", [{apply, {erlang, node, []}}]}]}.' |
        tee _build/default/lib/shop/ebin/shop.appup >_build/default/rel/shop/lib/shop-1.1.0/ebin/shop.appup
    rebar3 relup --relname shop --relvsn 1.1.0 --upfrom 1.0.0
    rebar3 tar
} >&2
mv _build/default/rel/shop/*.tar.gz ..
echo "$now" >../stamp
