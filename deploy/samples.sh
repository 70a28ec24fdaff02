#!/bin/sh
# samples.sh [NAME ...]: builds the sample app and the named ones of chaos-tests/sample into target/samples, where the
# tests look for them. Building them first keeps tests from waiting for each other.
set -eu
cd "$(dirname "$0")/.."
mkdir -p target/samples
log=target/samples/build.log
build() {
    ./chaos-tests/sample/"$1"/build.sh "target/samples/$1" >"$log" 2>&1 || {
        cat "$log" >&2
        exit 1
    }
}
for name in . "$@"; do build "$name"; done
