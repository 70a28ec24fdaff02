#!/bin/sh
# install.sh BYTES: installs the package on stdin, its dependencies, time zones and public CAs.
# relupctl puts apt.sh in front of it.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cat >"$work/relupd.deb"
[ "$(wc -c <"$work/relupd.deb")" -eq "$1" ] || { echo "the upload was cut off" >&2 && exit 1; }
install_packages --option APT::Sandbox::User=root "$work/relupd.deb" || {
    printf '%s\n' "${log-}" >&2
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
