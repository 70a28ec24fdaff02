#!/bin/sh
# unpack.sh IMAGE DIRECTORY: replaces DIRECTORY with the Erlang and Elixir in /usr/local of an image from Docker Hub.
set -eu
[ $# = 2 ] || { echo "usage: $0 IMAGE DIRECTORY" >&2 && exit 2; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

skopeo copy --quiet --retry-times 3 "docker://docker.io/$1" "dir:$work/image"
mkdir "$work/root"
for layer in $(jq -r '.layers[].digest | ltrimstr("sha256:")' "$work/image/manifest.json"); do
    tar -xf "$work/image/$layer" -C "$work/root"
done
rm -rf "$2"
mv "$work/root/usr/local" "$2"
# Erlang's scripts contain the directory that it was installed in.
cd "$2/lib/erlang"
./Install -minimal "$PWD"
