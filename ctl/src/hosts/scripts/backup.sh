#!/bin/sh
# backup.sh STATE_DIR CLUSTER: prints an archive of the cluster's state, this host's releases, and /etc/relupd.
umask 077
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT PIPE TERM
# The state comes first: a release is in the store before the state names it, and its files never change.
# The whole archive is encrypted on the user's computer. A relupctl before 0.7.0 neither needs nor knows this flag.
clear=
if relupctl cluster backup --help | grep -q -e --unencrypted; then clear=--unencrypted; fi
relupctl --socket /run/relupd/relupd.sock cluster backup "$work/state" ${clear:+"$clear"} >/dev/null
uname -n >"$work/hostname"
echo "$2" >"$work/cluster"
# tar exits with 1 if a directory has changed meanwhile. relupctl checks that each release is complete.
tar -czf - -C "$work" cluster hostname state -C / etc/relupd -C "$1" store/manifests store/blobs || [ $? = 1 ]
