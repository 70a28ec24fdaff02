#!/bin/sh
# Reloads sshd, and returns when it accepts connections with the new configuration. systemctl returns once it has sent
# SIGHUP. Only then does sshd close its sockets and execute itself again, and it refuses connections in the meantime.

# Prints the inodes of the TCP sockets that sshd's main process listens on.
listeners() {
    pid=$(systemctl show --property=MainPID --value ssh.service)
    sockets=$(readlink "/proc/$pid/fd/"* 2>/dev/null | tr '\n' ' ')
    cat "/proc/$pid/net/tcp" "/proc/$pid/net/tcp6" 2>/dev/null |
        awk -v sockets="$sockets" '$4 == "0A" && index(sockets, "socket:[" $10 "]") { print $10 }'
}

before=$(listeners)
systemctl try-reload-or-restart ssh.service
# With socket activation, systemd keeps the sockets open and connections wait.
if [ -n "$before" ] && ! systemctl --quiet is-active ssh.socket; then
    tries=300
    until now=$(listeners) && [ -n "$now" ] && ! printf '%s\n' "$now" | grep -qxF "$before"; do
        tries=$((tries - 1))
        [ "$tries" -gt 0 ] || {
            echo "sshd has not reopened its ports after a reload; hint: see \`journalctl -u ssh\` on that host" >&2
            exit 1
        }
        sleep 0.1
    done
fi
