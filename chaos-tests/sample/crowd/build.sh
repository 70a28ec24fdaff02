#!/bin/sh
# build.sh OUTDIR: builds the app crowd as 1.0.0 and, with a relup, as 2.0.0. Does nothing if neither the sources nor
# Erlang have changed.
set -eu
source_dir=$(cd "$(dirname "$0")" && pwd)
PATH=$PATH:$source_dir/../../../target/tools/usr/bin
mkdir -p "$1"
cd "$1"
exec 9>.lock
flock 9

now=$({ find "$source_dir" -type f | sort | xargs cat; stat -Lc "%s %Y" "$(command -v erl)"; } | sha256sum)
[ "$(cat stamp 2>/dev/null)" != "$now" ] || exit 0
rm -rf .build
mkdir .build
cd .build
release() {
    rm -rf _build/default/lib
    cp -r "$source_dir"/. .
    find rebar.config config src -type f -exec sed -i "s/@VSN@/$1/g" {} +
    rebar3 release
}
{
    release 1.0.0
    rebar3 tar
    release 2.0.0
    step='[{"1.0.0", [{update, crowd_session, {advanced, []}}]}]'
    echo "{\"2.0.0\", $step, $step}." |
        tee _build/default/lib/crowd/ebin/crowd.appup >_build/default/rel/crowd/lib/crowd-2.0.0/ebin/crowd.appup
    rebar3 relup --relname crowd --relvsn 2.0.0 --upfrom 1.0.0
    rebar3 tar
} >&2
mv _build/default/rel/crowd/*.tar.gz ..
echo "$now" >../stamp
