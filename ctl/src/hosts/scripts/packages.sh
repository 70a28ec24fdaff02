#!/bin/sh
# packages.sh PACKAGE...: installs these packages. relupctl puts apt.sh in front of it.
install_packages "$@" || {
    printf '%s\n' "${log-}" >&2
    exit 1
}
