#!/bin/sh
# Functions for the scripts that install packages. They leave apt's output in $log.

# Once dpkg has started, it must finish even if the connection is lost.
trap '' HUP PIPE

# After each apt run, Ubuntu's needrestart restarts every service that uses a replaced library, such as a database.
export NEEDRESTART_SUSPEND=1

# Prints the services that use replaced files, if needrestart is installed. Batch mode restarts nothing. The units of
# apps and of the proxy are left out, because relupd watches their libraries itself.
outdated_services() {
    timeout 60 needrestart -b -l -r l 2>/dev/null </dev/null |
        sed -n '/^NEEDRESTART-SVC: relupd-/d; s/^NEEDRESTART-SVC: \(.*\.service\)$/\1/p'
}

# Names the services that are not in $outdated yet, so that a setup with several apt runs names each service once.
report_outdated_services() {
    known=$outdated
    outdated=$(outdated_services)
    added=$(printf '%s\n' "$outdated" | grep -vxF -e "$known" | paste -s -d ' ' -)
    [ -z "$added" ] ||
        echo "progress: warning: apt replaced files that these services use, so they await a restart: $added" >&2 || true
}

# A new server often still runs apt itself. apt can wait for dpkg's lock, but neither for its other locks nor visibly.
apt() {
    outdated=${outdated-$(outdated_services)}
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
    report_outdated_services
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
