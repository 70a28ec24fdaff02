#!/bin/sh
# Installs haproxy if it is missing, and enables and starts relupd-proxy.service. Prints a line for each change.
# relupctl puts apt.sh in front of it.
unit=relupd-proxy.service
fail() { # fail PROBLEM HINT
    printf '%s; hint: %s\n' "$(printf %s "$1" | tr '\n' ' ')" "$2" >&2
    exit 1
}

[ -e "/usr/lib/systemd/system/$unit" ] ||
    fail "the installed relupd has no proxy" "upgrade it with \`relupctl cluster upgrade PACKAGE\`"

if [ ! -e /usr/sbin/haproxy ]; then
    [ "$(systemctl show --property=LoadState --value haproxy.service 2>/dev/null)" != loaded ] ||
        fail "haproxy.service exists, but /usr/sbin/haproxy does not" "link your own haproxy to that path"
    # The package starts its own unit, also at every upgrade. Masking it first is safe against an interruption.
    log=$(systemctl mask haproxy.service 2>&1) || fail "$log" "run \`systemctl mask haproxy.service\` on that host"
    echo "haproxy.service is masked"
fi
if [ ! -e /usr/sbin/haproxy ] || dpkg --status haproxy 2>/dev/null | grep -Eq '^Status: .* (half-.*|unpacked)$'; then
    install_packages haproxy ||
        fail "cannot install haproxy: $(printf '%s\n' "$log" | tail -n 2)" \
            "check that \`apt-get install haproxy\` works on that host"
    echo "package haproxy"
fi

if ! systemctl is-enabled --quiet "$unit"; then
    systemctl enable --quiet "$unit"
    echo "$unit starts at boot"
fi
# systemd does not run in an image that is being built.
if [ -d /run/systemd/system ] && ! systemctl is-active --quiet "$unit"; then
    { systemctl start "$unit" 2>/dev/null && systemctl is-active --quiet "$unit"; } ||
        fail "$unit does not start" "see \`journalctl -u relupd-proxy\` on that host"
    echo "$unit is running"
fi
