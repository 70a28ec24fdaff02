#!/bin/sh
# ports.sh APP [PORT...]: closes exactly these ports of an app to other hosts. Prints a line for each change.
# All its files are in /etc, so the ports stay closed with any version of relupd.
app=$1
shift
table=/etc/relupd/ports.nft
record=/etc/relupd/ports/$app.nft
units=/etc/systemd/system
load="/usr/sbin/nft -f $table"
fail() { # fail PROBLEM HINT
    printf '%s; hint: %s\n' "$(printf %s "$1" | tr '\n' ' ')" "$2" >&2
    exit 1
}
put() { # put FILE TEXT
    text="# Written by \`relupctl setup\`, which overwrites changes.
$2"
    [ "$(cat "$1" 2>/dev/null)" != "$text" ] || return 0
    mkdir -p "${1%/*}"
    printf '%s\n' "$text" >"$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
    echo "$1"
}
umask 022

if [ $# = 0 ]; then
    put "$record" "# The ports of this app stay open."
    [ ! -e "$table" ] || $load
    exit 0
fi

[ -x /usr/sbin/nft ] || fail "nftables is not installed" "run \`apt-get install nftables\` on that host"
# The audit's address is also in node/otp/src/audit/ports.rs.
rules='table inet relupd_ports
delete table inet relupd_ports
table inet relupd_ports {
    set closed { type inet_service; }
    chain input {
        type filter hook input priority filter - 10; policy accept;
        iif != "lo" tcp dport @closed tcp flags & (syn | ack) == syn reject with tcp reset
    }
    # The daemon may not list rules. This one lets the audit find out which ports are in the set.
    chain audit {
        type filter hook output priority filter - 10; policy accept;
        ip daddr 127.116.74.1 udp dport @closed drop
    }
}
include "/etc/relupd/ports/*.nft"'
# systemd does not run in an image that is being built.
if [ -d /run/systemd/system ]; then
    log=$(printf '%s\n' "$rules" | /usr/sbin/nft --check -f - 2>&1) ||
        fail "nftables rejects the table: $log" "use another firewall, and run \`relupctl setup --open-ports\`"
fi
put "$table" "$rules"
put "$record" "add element inet relupd_ports closed { $(echo "$*" | tr ' ' ,) }"
put "$units/relupd-ports.service" "[Unit]
Description=Close the ports of apps behind the proxy
DefaultDependencies=no
After=local-fs.target nftables.service
Wants=network-pre.target
Before=network-pre.target

[Service]
Type=oneshot
ExecStart=$load
CapabilityBoundingSet=CAP_NET_ADMIN

[Install]
WantedBy=multi-user.target"
put "$units/nftables.service.d/relupd-ports.conf" "# Starting, reloading and stopping this unit usually flush all rules.
[Service]
ExecStartPost=-$load
ExecReload=-$load
ExecStopPost=-$load"
systemctl enable --quiet relupd-ports.service
[ ! -d /run/systemd/system ] || $load
