#!/bin/sh
# tunnel-account.sh ADDRESSES: lets the public keys on stdin log in as relupd-tunnel, only to forward to the addresses.
user=relupd-tunnel
rules=/etc/ssh/sshd_config.d/50-relupd-tunnel.conf
keys=/etc/relupd/tunnel-keys
umask 022
trap '' HUP PIPE
new_keys=$(cat)
[ -n "$new_keys" ] || exit 1

# Without PAM, sshd refuses a locked account, so it gets a password hash that nothing matches.
id "$user" >/dev/null 2>&1 ||
    useradd --system --no-create-home --home-dir / --shell /usr/sbin/nologin --password '*' "$user"

# Only these rules name the file of keys, so the keys open nothing unless the rules apply.
mkdir -p "${rules%/*}"
cat >"$rules.new" <<END
# Written by \`relupctl setup --ci-key\`.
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
sync "$rules.new"
mv "$rules.new" "$rules"

# For each setting, sshd takes the first value that it finds, which may be from another file.
effective=$(sshd -T -C "user=$user,host=,addr=") || effective=
for setting in "authorizedkeysfile $keys" 'maxsessions 0' 'allowtcpforwarding local' "permitopen $1" \
    'allowstreamlocalforwarding no' 'permittunnel no' 'disableforwarding no'; do
    printf '%s\n' "$effective" | grep -qxF "$setting" || {
        rm -f "$rules" "$keys"
        echo "sshd does not apply \"$setting\" to $user, so no key can log in as that user now" >&2
        exit 1
    }
done
printf '%s\n' "$new_keys" >"$keys.new"
sync "$keys.new"
mv "$keys.new" "$keys"
sync "${keys%/*}" "${rules%/*}"
