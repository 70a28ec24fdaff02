#!/bin/sh
# build.sh VERSION: builds the project in the current directory, a copy of erlang/ or elixir/, into _build/prod/rel/shop.
# VERSION is the version of the release, not of any application.
# Prints the command that starts the release in the foreground, to be run in the same directory.
set -eu

[ $# = 1 ] || { echo "usage: $0 VERSION" >&2; exit 2; }
export SHOP_RELEASE_VERSION="$1" MIX_ENV=prod LC_ALL=C.UTF-8
# Where deploy/setup.sh has unpacked rebar3.
PATH=$PATH:$(cd "$(dirname "$0")" && pwd)/../../target/tools/usr/bin
# The compiler's VM must not pick up the flags of a VM that runs this script.
unset ERL_AFLAGS ERL_ZFLAGS ERL_LIBS
# Many builds run at once, so none may spin while it waits.
export ERL_FLAGS="+S 1 +sbwt none +sbwtdcpu none +sbwtdio none"

release=_build/prod/rel/shop
sums=_build/sources.sha256
mkdir -p _build

checksums() {
    find . -path ./_build -prune -o -type f -exec sha256sum {} + | sort
}

quietly() {
    "$@" >_build/build.log 2>&1 || { cat _build/build.log >&2; exit 1; }
}

# Both tools compare times in whole seconds, and would miss an edit made in the second in which the last build ended.
if [ -f $sums ]; then
    [ "$(date +%s)" -gt "$(stat -c %Y $sums)" ] || sleep 1
    checksums | comm -13 $sums - | cut -c 67- | xargs -r -d '\n' touch
fi

# An old rebar3 does not load on a new OTP. It then leaves a crash dump in its working directory.
if [ ! -f _build/tool ]; then
    if [ -f rebar.config ] && (cd _build && rebar3 version) >/dev/null 2>&1; then echo rebar3; else echo mix; fi >_build/tool
fi

# Forget deleted Erlang modules, and have the .app files written again.
if [ -f rebar.config ]; then
    sources=$(find src apps -name '*.erl')
    for beam in _build/prod/lib/*/ebin/*.beam; do
        module=${beam##*/}
        case $sources in *"/${module%.beam}.erl"*) ;; *) rm -f "$beam" ;; esac
    done
    rm -f _build/prod/lib/*/ebin/*.app
fi

rm -rf _build/prod/rel
if [ "$(cat _build/tool)" = rebar3 ]; then
    quietly rebar3 as prod release
    # relx's start script refuses to start a VM without a node name.
    erts=$(basename $release/erts-*)
    root="\"\$PWD\"/$release"
    start="env ROOTDIR=$root BINDIR=$root/$erts/bin EMU=beam PROGNAME=erl $root/$erts/bin/erlexec -noinput -mode embedded"
    start="$start -boot $root/releases/$1/start -boot_var SYSTEM_LIB_DIR $root/lib"
    start="$start -config $root/releases/$1/sys.config -args_file $root/releases/$1/vm.args"
else
    quietly mix release
    start="$release/bin/shop start"
fi

checksums >$sums
echo "$start"
