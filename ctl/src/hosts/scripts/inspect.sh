#!/bin/sh
# inspect.sh APP: prints facts about this host as NAME, NUL, VALUE, NUL. A missing fact is empty. Changes nothing.
# relupctl puts the functions `listeners` and `toolchain` in front of it.
fact() {
    printf '%s\0' "$1"
    shift
    "$@" 2>/dev/null || true
    printf '\0'
}
ctl() {
    relupctl --socket /run/relupd/relupd.sock --timeout 5s --output json "$@"
}
# Prints something if the parts that the app's setup record names are all in place. Older hosts have no record.
prepared() {
    [ -e "/etc/tmpfiles.d/relupd-app-$1.conf" ] || return
    record=/etc/relupd/apps/$1.setup
    if [ -e "$record" ]; then
        root=$(sed -n 's/^root = "\(.*\)"$/\1/p' "$record")
        user=$(sed -n 's/^user = "\(.*\)"$/\1/p' "$record")
        unit=$(sed -n 's/^unit = "\(.*\)"$/\1/p' "$record")
        [ "$(stat -c %U:%g "$root/versions")" = "relupd:$(id -g "$user")" ] || return
        [ "$(stat -c %U "$root")" = relupd ] || return
        [ -e "/etc/systemd/system/$unit.d/10-relupd.conf" ] || return
        systemctl is-enabled --quiet "$unit" || return
        [ "$unit" = "relupd-app@$1.service" ] || ! systemctl is-enabled --quiet "relupd-app@$1.service" || return
    fi
    echo yes
}
proxy_runs() {
    systemctl is-enabled --quiet relupd-proxy.service && systemctl is-active --quiet relupd-proxy.service && echo yes
}
may_build() {
    [ -x /usr/lib/relupd/builder ] && { [ "${SUDO_UID:-0}" = 0 ] || [ -e "/etc/sudoers.d/zz-relupd-build-$SUDO_UID" ]; } && echo yes
}
firewall() {
    if ufw status | grep -q '^Status: active'; then
        echo ufw
    elif systemctl is-active --quiet firewalld.service; then
        echo firewalld
    fi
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
fact apps ctl app list
fact tmpfiles ls /etc/tmpfiles.d
fact app-namesake id -u "$1"
fact app-prepared prepared "$1"
fact app-setup cat "/etc/relupd/apps/$1.setup"
fact app-low-ports ls "/etc/systemd/system/relupd-run@$1.service.d/20-listen.conf"
fact listeners listeners
fact proxy-runs proxy_runs
fact proxy-enrolled ls /var/lib/relupd-proxy/serves-every-app
fact closed-ports grep -r --include='*.nft' '' /etc/relupd/ports
fact ports-table /usr/sbin/nft list set inet relupd_ports closed
# shellcheck disable=SC2016 # dpkg expands these
fact packages dpkg-query --show --showformat '${db:Status-Status} ${Package},${Provides}\n'
fact glibc getconf GNU_LIBC_VERSION
fact memory sed -n 's/^MemTotal: *\([0-9]*\).*/\1/p' /proc/meminfo
fact build-user id -u relupd-build
fact may-build may_build
! id relupd-build >/dev/null 2>&1 || fact toolchain toolchain
# shellcheck disable=SC2016 # the inner shell expands these
fact distribution sh -c '. /etc/os-release && echo "$ID-$VERSION_CODENAME"'
fact firewall firewall
fact tunnel-keys cat /etc/relupd/tunnel-keys
fact tunnel-addresses sed -n 's/^ *PermitOpen //p' /etc/ssh/sshd_config.d/50-relupd-tunnel.conf
fact former-address sed -n 's/^ListenStream=//p' /etc/systemd/system/relupd-loopback.socket
fact forwarded-to sed -n 's/^ExecStart=.* //p' /etc/systemd/system/relupd-loopback.service
fact clock date +%s
