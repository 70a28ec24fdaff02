#!/bin/sh
# tunnel-account.sh ADDRESSES [BYTES [RELOAD]]: lets the public keys on stdin log in as relupd-tunnel, only to forward
# to the addresses. BYTES is their length, and RELOAD is a script that reloads sshd.
# The keys are replaced last, by one rename. Until then, any failure puts the earlier rules back.
set -e
user=relupd-tunnel
rules=/etc/ssh/sshd_config.d/50-relupd-tunnel.conf
keys=/etc/relupd/tunnel-keys
umask 022

fail() {
    echo "$1" >&2
    exit 1
}
undo=
clean_up() {
    set +e
    # Once the new keys are in place, their rules stay too.
    [ -e "$keys.new" ] || undo=
    case $undo in
    restore) mv "$rules.old" "$rules" ;;
    remove) rm -f "$rules" ;;
    esac
    rm -f "$rules.old" "$rules.new" "$keys.new"
}
trap clean_up EXIT
trap 'exit 1' INT TERM
trap '' HUP PIPE

# A lost connection looks like the end of the input.
cat >"$keys.new"
{ grep -q . "$keys.new" && { [ -z "${2-}" ] || [ "$(wc -c <"$keys.new")" -eq "$2" ]; }; } ||
    fail "the upload of the keys was cut off; hint: run this command again"

# settings ADDRESS PORT: prints sshd's settings for a login there. Versions differ in the case of their names.
# sshd fails if a Match block tests something that is not given. The client's address is only an example.
settings() {
    sshd -T -C "user=$user,host=192.0.2.1,addr=192.0.2.1,laddr=$1,lport=$2,rdomain=" ||
        fail "cannot read sshd's configuration; hint: run \`sshd -t\` there, and correct what it reports"
}
general=$(settings 127.0.0.1 22)
# ssh may have arrived on a port that only systemd's socket names.
ports=$({
    printf '%s\n' "$general" | awk 'tolower($1) == "listenaddress" { sub(/.*:/, "", $2); print $2 }'
    echo "${SSH_CONNECTION-}" | awk '{ print $4 }'
} | sort -u)
own_addresses=$(ip -oneline address show | awk '{ sub(/\/.*/, "", $4); print $4 }')

# Without PAM, sshd refuses a locked account, so it gets a password hash that nothing matches.
id "$user" >/dev/null 2>&1 ||
    useradd --system --no-create-home --home-dir / --shell /usr/sbin/nologin --password '*' "$user"

# Only these rules name the file of keys, so the keys open nothing unless the rules apply.
mkdir -p "${rules%/*}"
cat >"$rules.new" <<END
# Written by \`relupctl setup\`.
Match User $user
    AuthorizedKeysFile $keys
    AuthenticationMethods publickey
    MaxSessions 0
    ForceCommand /usr/sbin/nologin
    PermitTTY no
    DisableForwarding no
    AllowTcpForwarding local
    PermitOpen $1
    AllowStreamLocalForwarding no
    AllowAgentForwarding no
    X11Forwarding no
    PermitTunnel no
END
if [ -e "$rules" ]; then
    cp -p "$rules" "$rules.old"
    sync "$rules.old"
    undo=restore
else
    undo=remove
fi
sync "$rules.new" "$keys.new"
mv "$rules.new" "$rules"

has() {
    printf '%s\n' "$effective" | grep -qixF "$1"
}
refuse() {
    fail "sshd does not apply $1; hint: /etc/ssh/sshd_config must include sshd_config.d/*.conf, before any Match block that applies to this account"
}
# For each setting, sshd takes the first value that it finds, which may be from another file, and may depend on where
# a client connects. The keys must work in one such place, and allow no more than the rules in any.
works=
problem="its rules to $user"
for port in ${ports:-22}; do
    for address in ${own_addresses:-127.0.0.1}; do
        effective=$(settings "$address" "$port")
        applies=yes
        for setting in "authorizedkeysfile $keys" 'maxsessions 0' 'allowtcpforwarding local' "permitopen $1" \
            'allowstreamlocalforwarding no' 'permittunnel no' 'disableforwarding no'; do
            ! has "$setting" || continue
            applies=
            problem="\"$setting\" to $user on port $port of $address"
            case $setting in
            authorizedkeysfile*) break ;;
            allowtcpforwarding* | permitopen* | disableforwarding*)
                has 'allowtcpforwarding no' || has 'disableforwarding yes' || refuse "$problem"
                ;;
            *) refuse "$problem" ;;
            esac
        done
        works=$works$applies
    done
done
[ -n "$works" ] || refuse "$problem"

sh -ec "${3-}"
mv "$keys.new" "$keys"
sync "${keys%/*}" "${rules%/*}"
