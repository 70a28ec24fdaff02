#!/bin/sh
# start.sh RELEASE: becomes the VM. The release's own script insists on a node name, which the sample app does not have.
set -eu
cd -P "$1"
erts=$(cut -d ' ' -f 1 releases/start_erl.data) version=$(cut -d ' ' -f 2 releases/start_erl.data)
export ROOTDIR="$PWD" BINDIR="$PWD/erts-$erts/bin" EMU=beam PROGNAME=erl
own=releases/$version
exec "$BINDIR/erlexec" -noinput -mode embedded -boot "$own/start" -boot_var SYSTEM_LIB_DIR "$PWD/lib" \
    -config "$own/sys.config" -args_file "$own/vm.args"
