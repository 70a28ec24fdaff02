#!/bin/sh
# fake-version.sh erts|APPLICATION: makes the built release claim another patch version of a part of its runtime.
# The code stays the same, so the release still boots and the tests need no second toolchain.
set -eu
cd _build/prod/rel/shop

if [ "$1" = erts ]; then old=$(echo erts-*); else old=$(echo lib/"$1"-[0-9]*); fi
old=${old##*-}
# The same length, because the boot files are binary.
case $old in *9) new=${old%?}8 ;; *) new=${old%?}9 ;; esac

# Elixir's applications share one version, and move together.
for directory in erts-"$old" lib/*-"$old"; do
    if [ -d "$directory" ]; then mv "$directory" "${directory%-*}-$new"; fi
done
find releases lib/*/ebin erts-*/bin/erl erts-*/bin/beam.smp erts-*/bin/erlexec -type f ! -name '*.beam' \
    -exec env LC_ALL=C sed -i "s/$(echo "$old" | sed 's/\./\\./g')/$new/g" {} +
