#!/bin/sh
# packages.sh PACKAGE...: installs these packages, and removes none.
# Once dpkg has started, it must finish even if the connection is lost.
trap '' HUP PIPE
apt() {
    log=$(DEBIAN_FRONTEND=noninteractive apt-get --quiet=2 --yes --option DPkg::Lock::Timeout=300 \
        --option DPkg::Options::=--force-confold --option APT::Cmd::Pattern-Only=true "$@" 2>&1 </dev/null)
}
install() {
    apt install --no-remove --no-install-recommends "$@"
}
# A new host may have stale package lists, and one that lost power may have half-configured packages.
install "$@" || { dpkg --configure --pending >/dev/null 2>&1 || true; apt update || true; install "$@"; } || {
    printf '%s\n' "$log" >&2
    exit 1
}
