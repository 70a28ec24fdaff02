#!/bin/sh
# inspect.sh APP: prints facts about this host as NAME, NUL, VALUE, NUL. A missing fact is empty. Changes nothing.
fact() {
    printf '%s\0' "$1"
    shift
    "$@" 2>/dev/null || true
    printf '\0'
}
ctl() {
    relupctl --socket /run/relupd/relupd.sock --timeout 5s --output json "$@"
}
fact hostname uname -n
fact system sed -n 's/^PRETTY_NAME="\{0,1\}\([^"]*\).*/\1/p' /etc/os-release
fact architecture dpkg --print-architecture
[ ! -d /run/systemd/system ] || fact systemd systemctl --version
fact interfaces ip -json address show up scope global
# shellcheck disable=SC2016 # dpkg expands these
fact package dpkg-query --show --showformat '${db:Status-Status} ${Version}' relupd
fact configuration cat /etc/relupd/relupd.toml
fact identity ls /var/lib/relupd/identity.json
fact status ctl cluster status
fact operators ctl operator list
fact app-files ls "/etc/tmpfiles.d/relupd-app-$1.conf"
fact app-setup cat "/etc/relupd/apps/$1.setup"
fact app-low-ports ls "/etc/systemd/system/relupd-run@$1.service.d/20-listen.conf"
fact clock date +%s
