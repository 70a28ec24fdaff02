#!/bin/sh
# Runs before a project's own steps on the builder.

# Hex stores the token that it gets for a key. This directory is in memory, and ends with the build.
[ -z "$(env | sed -n '/^HEX_.*_KEY=/s/=.*//p')" ] || export HEX_HOME=/dev/shm/hex

# Images and distributions come without Hex and rebar3 for mix. If they are needed and missing, mix says so itself.
if grep -qs -e '{:hex,' -e '{:git,' -e '{:[a-z_0-9]*, *"' mix.lock mix.exs apps/*/mix.exs && command -v mix >/dev/null; then
    mix local.hex --force --if-missing && mix local.rebar --force --if-missing || echo 'cannot install Hex or rebar3' >&2
fi
