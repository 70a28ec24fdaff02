#!/bin/sh
# Compiles the modules that relupd brings into each VM, into DIR, by default beside their sources. The same compiler gives
# the same bytes. OTP 29 refuses most of what OTP 25 makes of a binary pattern, so the sources do without them.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
out=$(cd "${1:-$here}" && pwd)
# The file names that the compiler is given end up in the modules.
cd "$here"
exec erlc -Werror +deterministic +no_debug_info -o "$out" relupd_*.erl
