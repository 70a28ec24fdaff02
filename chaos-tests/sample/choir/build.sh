#!/bin/sh
# build.sh OUTDIR: builds two apps whose nodes count on each other's messages, each as 1.0.0 and 1.1.0: choir with rebar3, and
# radio with mix. Does nothing where neither the sources nor the tools changed since the last time.
set -eu
source_dir=$(cd "$(dirname "$0")" && pwd)
PATH=$PATH:$source_dir/../../../target/tools/usr/bin
mkdir -p "$1"
cd "$1"
exec 9>.lock
flock 9
export MIX_ENV=prod LC_ALL=C.UTF-8

now=$({ find "$source_dir" -type f | sort | xargs cat; stat -Lc "%s %Y" "$(command -v mix)" "$(command -v erl)"; } | sha256sum)
[ "$(cat stamp 2>/dev/null)" != "$now" ] || exit 0
for version in 1.0.0 1.1.0; do
    rm -rf .build
    cp -r "$source_dir" .build
    find .build -type f -exec sed -i "s/@VSN@/$version/g" {} +
    mkdir .build/radio/src
    cp .build/src/choir_ear.erl .build/src/choir_http.erl .build/radio/src
    (cd .build && rebar3 as prod tar && cd radio && mix release) >&2
    mv .build/_build/prod/rel/choir/*.tar.gz .build/radio/_build/prod/*.tar.gz .
done
for app in choir radio; do
    echo '{"1.1.0", [{"1.0.0", [{load_module, choir_ear}]}], [{"1.0.0", [{load_module, choir_ear}]}]}.' >$app.appup
done
echo "$now" >stamp
