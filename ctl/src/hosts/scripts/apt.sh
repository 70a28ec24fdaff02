#!/bin/sh
# Functions for the scripts that install packages. They leave apt's output in $log.

# Once dpkg has started, it must finish even if the connection is lost.
trap '' HUP PIPE

# A new server often still runs apt itself. apt can wait for dpkg's lock, but neither for its other locks nor visibly.
apt() {
    waited=0
    until log=$(LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get --quiet=2 --yes --option APT::Cmd::Pattern-Only=true \
        --option DPkg::Options::=--force-confold "$@" 2>&1 </dev/null); do
        case $log in *'Could not get lock'*) ;; *) return 1 ;; esac
        [ $waited -lt 1200 ] || return 1
        if [ $((waited % 60)) = 0 ]; then
            holder=$(printf '%s\n' "$log" | sed -n 's/.*It is held by //p' | head -n 1)
            echo "progress: waiting for apt, which ${holder:-another process} is using" >&2 || true
        fi
        sleep 2
        waited=$((waited + 2))
    done
}

# install_packages [OPTION...] PACKAGE...: removes none.
install_packages() {
    apt install --no-remove --no-install-recommends "$@" && return
    # A new host may have stale package lists, and one that lost power may have half-configured packages.
    DEBIAN_FRONTEND=noninteractive dpkg --configure --pending >/dev/null 2>&1 </dev/null || true
    apt update || true
    update_problem=$(printf '%s\n' "$log" | sed -n '/^[EW]: /{p;q;}')
    apt install --no-remove --no-install-recommends "$@" && return
    log=$(printf '%s\n' "$log" "$update_problem")
    return 1
}
