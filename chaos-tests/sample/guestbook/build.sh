#!/bin/sh
# build.sh OUTDIR: builds the sample app with a database, guestbook-VSN.tar.gz, with mix, offline. Version 2.0.0 has a migration
# more than 1.0.0, and that of 3.0.0 fails. Does nothing where neither the sources nor the tools changed since the last time.
set -eu

[ $# = 1 ] || { echo "usage: $0 OUTDIR" >&2; exit 2; }
source_dir=$(cd "$(dirname "$0")" && pwd)
PATH=$source_dir/../../../target/tools/usr/bin:$PATH
command -v mix >/dev/null || { echo "$0: mix is missing: run ./deploy/setup.sh" >&2; exit 1; }
mkdir -p "$1"
out=$(cd "$1" && pwd)
work=$out/.build

# Tests that run side by side share what is built.
exec 9>"$out/.lock"
flock 9
unset ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS ERL_LIBS
export MIX_ENV=prod LC_ALL=C.UTF-8

now=$({ find "$source_dir" -type f | LC_ALL=C sort | xargs sha256sum; stat -Lc "%s %Y" "$(command -v mix)" "$(command -v erl)"; } | sed "s|$source_dir/||" | sha256sum)
if [ -f "$out/stamp" ] && [ "$(cat "$out/stamp")" = "$now" ]; then exit 0; fi
rm -f "$out/stamp"
for number in 1 2 3; do
    rm -rf "$work"
    cp -r "$source_dir" "$work"
    sed -i "s/@VSN@/$number.0.0/" "$work/mix.exs"
    for migration in "$work"/priv/migrations/*.sql; do
        [ "$(basename "$migration" .sql)" -le "$number" ] || rm "$migration"
    done
    (cd "$work" && mix release --overwrite) >"$out/build-$number.log" 2>&1 || { cat "$out/build-$number.log" >&2; exit 1; }
    mv "$work/_build/prod/guestbook-$number.0.0.tar.gz" "$out/"
done
echo "$now" >"$out/stamp"
