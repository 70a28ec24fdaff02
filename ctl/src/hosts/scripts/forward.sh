#!/bin/sh
# forward.sh FROM TO: forwards an address on loopback to the daemon.
unit=/etc/systemd/system/relupd-loopback
umask 022
trap '' HUP PIPE
cat >$unit.socket <<END
# Written by \`relupctl setup\`.
[Unit]
Description=The address that relupd had on a single server

[Socket]
ListenStream=$1

[Install]
WantedBy=sockets.target
END
cat >$unit.service <<END
# Written by \`relupctl setup\`.
[Unit]
Description=Forward connections from the address that relupd had on a single server

[Service]
ExecStart=/lib/systemd/systemd-socket-proxyd --exit-idle-time=1min $2
DynamicUser=yes
END
sync $unit.socket $unit.service
systemctl enable --quiet --now relupd-loopback.socket
systemctl try-restart relupd-loopback.service
