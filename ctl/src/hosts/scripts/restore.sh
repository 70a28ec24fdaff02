#!/bin/sh
# restore.sh STATE_DIR [--keep-operators=NAMES]: restores the output of backup.sh, on stdin, to a running daemon that is in no cluster.
umask 077
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT
trap '' HUP PIPE
tar -xzf - -C "$work"
tar -cf - -C "$work" store | setpriv --reuid relupd --regid relupd --clear-groups tar -xf - -C "$1"
# The rest of /etc/relupd describes users and units, which setup creates again.
cd "$work/etc/relupd" || exit
for kept in apps/*.env ports tunnel-keys upgrade-keys; do
    [ ! -e "$kept" ] || cp -a --parents "$kept" /etc/relupd
done
sync --file-system "$1" /etc/relupd
relupctl --socket /run/relupd/relupd.sock cluster restore "$work/state" ${2:+"$2"}
