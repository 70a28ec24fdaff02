#!/bin/sh
# set-aside.sh STATE_DIR: stops the daemon, moves its state into a subdirectory, and prints that directory's path.
# The state stays on its disk, so this needs no free space, and purging the package deletes it with its secrets.
aside=$1/removed-$(date -u +%Y%m%dT%H%M%SZ)
trap '' HUP PIPE
as_daemon() {
    setpriv --reuid relupd --regid relupd --clear-groups "$@"
}
cd /
systemctl stop relupd.service
as_daemon mkdir -m 700 "$aside"
as_daemon find "$1/" -mindepth 1 -maxdepth 1 ! -name 'removed-*' ! -name lost+found -exec mv -t "$aside" {} +
sync "$aside" "$1"
echo "$aside"
