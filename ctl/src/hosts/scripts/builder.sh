#!/bin/sh
# Creates the user that builds run as, and lets this login start builds.
program=/usr/lib/relupd/builder
[ -x $program ] || {
    echo "the installed relupd cannot build; hint: upgrade it with \`relupctl cluster upgrade PACKAGE\`" >&2
    exit 1
}
# Rootless buildah needs the subordinate IDs.
id relupd-build >/dev/null 2>&1 || useradd --system --add-subids-for-system --user-group --no-create-home \
    --home-dir /build --shell /usr/sbin/nologin --comment 'relupd builds' relupd-build

# Debian's Erlang would start epmd on all addresses as soon as it is installed.
[ -e /usr/bin/epmd ] || systemctl mask --quiet epmd.socket epmd.service

if [ "${SUDO_UID:-0}" != 0 ]; then
    # The last rule that matches decides whether sudo asks for a password.
    rule=/etc/sudoers.d/zz-relupd-build-$SUDO_UID
    # sudo ignores a file whose name has a dot, so it never reads a partial one.
    (umask 337 && echo "#$SUDO_UID ALL=(root) NOPASSWD: $program" >"$rule.new")
    visudo --check --quiet --file "$rule.new"
    mv "$rule.new" "$rule"
fi
