#!/bin/sh
# install.sh BYTES: installs the package on stdin, its dependencies, time zones and public CAs.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Once dpkg has started, it must finish even if the connection is lost.
trap '' HUP PIPE
cat >"$work/relupd.deb"
[ "$(wc -c <"$work/relupd.deb")" -eq "$1" ] || { echo "the upload was cut off" >&2 && exit 1; }
export DEBIAN_FRONTEND=noninteractive
apt() {
    apt-get --quiet=2 --yes --option DPkg::Lock::Timeout=300 --option APT::Sandbox::User=root "$@" >"$work/log" 2>&1
}
install() {
    apt install --no-remove --no-install-recommends "$work/relupd.deb"
}
# A new host may have stale package lists, and one that lost power may have half-configured packages.
install || { dpkg --configure --pending >/dev/null 2>&1 || true; apt update || true; install; } || {
    cat "$work/log" >&2
    exit 1
}

# The package only recommends these, so that a host without a mirror can install it. Prints those that stay missing.
missing() {
    for package in ca-certificates tzdata; do
        dpkg --status "$package" 2>/dev/null | grep -q '^Status: .* installed$' || printf '%s ' "$package"
    done
}
briefly() {
    apt --option Acquire::Retries=0 --option Acquire::http::Timeout=10 "$@"
}
add_missing() {
    # shellcheck disable=SC2046 # one word for each package
    briefly install --no-remove --no-install-recommends $(missing)
}
[ -z "$(missing)" ] || add_missing || { briefly update && add_missing; } || true
missing
