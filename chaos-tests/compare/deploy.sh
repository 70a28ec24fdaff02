#!/bin/sh
# deploy.sh SSH_CONFIG ARCHIVE VERSION HOST...: the script that a team writes first. One host after the other; it stops at
# the first that is not healthy within ten seconds.
set -eu
config=$1 archive=$2 version=$3
shift 3
for host in "$@"; do
    ssh -F "$config" "$host" "
        set -eu
        release=/opt/shop/releases/$version
        [ -d \$release ] || { mkdir -p \$release && tar -xzf - -C \$release; }
        ln -sfn \$release /opt/shop/current
        systemctl restart shop" <"$archive"
    tries=0
    until curl --noproxy '*' --fail --silent --max-time 2 --output /dev/null "http://$host:4000/health"; do
        tries=$((tries + 1))
        [ $tries -lt 50 ] || { echo "$host is not healthy" >&2; exit 1; }
        sleep 0.2
    done
done
