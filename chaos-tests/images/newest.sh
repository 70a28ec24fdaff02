#!/bin/sh
# newest.sh: prints the Hex team's newest Elixir image for Debian 12 of each series of OTP that relupd supports, oldest
# series first. A new series is listed as soon as it has a stable image.
set -eu
index=${RELUPCTL_IMAGE_INDEX:-https://bob.hex.pm/api/docker}
tested=$(sed -n '/^\[tested\]/,/^$/s/^otp = //p' "$(dirname "$0")/../../node/analysis/libraries.toml")
filters="repo=hexpm/elixir&os=debian&os_version=bookworm-&arch=$(dpkg --print-architecture)"

series=25
while :; do
    page=$(curl --silent --show-error --fail --location --max-time 60 --retry 3 \
        "$index?$filters&erlang_version=$series.&sort=erlang_version,elixir_version")
    tag=$(printf %s "$page" | jq -r --arg stable "^[0-9.]+-erlang-${series}[0-9.]+-debian-[a-z0-9-]+-slim$" \
        'first(.tags[].tag | select(test($stable)))')
    [ -n "$tag" ] || break
    echo "hexpm/elixir:$tag"
    series=$((series + 1))
done
[ "$series" -gt "$tested" ] || { echo "$index has no image for OTP $series" >&2 && exit 1; }
