#!/bin/sh
# move.sh BYTES: restarts the daemon with the relupd.toml on stdin, which moves it to another address.
file=/etc/relupd/relupd.toml
umask 022
trap '' HUP PIPE
cp -p $file $file.new
cat >$file.new
[ "$(wc -c <$file.new)" -eq "$1" ] || { echo "the upload was cut off" >&2 && exit 1; }
cp -p $file $file.old
sync $file.new
mv $file.new $file
sync /etc/relupd
systemctl restart relupd.service 2>/dev/null || {
    journalctl --unit relupd.service --identifier relupd --lines 1 --output cat --no-pager >&2
    mv $file.old $file
    systemctl restart relupd.service
    exit 1
}
rm $file.old
