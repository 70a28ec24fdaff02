#!/bin/sh
# Runs the commands of a build as the user relupd-build, one at a time, in a unit that sees only the system's programs or
# an image, and its own directory. `relupctl deploy` runs this as root, over ssh, on the host that setup made the builder.
#
#   status TOOLCHAIN PROJECT         prints `busy` while a build runs, and `ready` if the toolchain is there
#   pull TOOLCHAIN PROJECT COMMAND   COMMAND leaves an image's files in ./root, which become that toolchain
#   run TOOLCHAIN PROJECT COMMAND    runs COMMAND with that toolchain; `host` stands for this host's own programs
#
# Whoever may run this through sudo chooses the arguments, so root never interprets COMMAND, nor a file that it wrote.
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
umask 022
user=relupd-build unit=relupd-build.service base=/var/cache/relupd-build

CPU_PERCENT=75 MEMORY_PERCENT=50 DISK_MB=20000 KEEP_FREE_MB=2000
settings=/etc/default/relupd-build
# shellcheck disable=SC1090 # only an administrator creates it
[ ! -e $settings ] || . $settings

fail() {
    echo "$1" >&2
    exit 1
}

usage="usage: $0 status|pull|run TOOLCHAIN PROJECT [COMMAND]"
action=${1:-} toolchain=${2:-} project=${3:-} command=${4:-}
for name in "$toolchain" "$project"; do
    case $name in '' | *[!a-z0-9]*) fail "$usage" ;; esac
done
id $user >/dev/null 2>&1 || fail "this host is not a builder"
# Each project has its own home, so that its dependencies cannot read or change the build of another.
image=$base/images/$toolchain home=$base/homes/$toolchain-$project

# Adds the host's programs and settings, without relupd's own and without any release root among them.
with_system() {
    roots=$(sed -n 's,^root = "\(/\(usr\|etc\)/[^ ]*\)"$,-+\1,p' /etc/relupd/apps/*.setup 2>/dev/null | tr '\n' ' ')
    mkdir -p $base/system
    sandbox -p RootDirectory=$base/system -p "InaccessiblePaths=-+/etc/relupd $roots" \
        -p "BindReadOnlyPaths=/usr /etc -/bin -/sbin -/lib -/lib64 -$(readlink -m /etc/resolv.conf)" "$@"
}

with_image() {
    [ -d "$image" ] || fail "the image is gone from this host; deploy again"
    sandbox -p "RootDirectory=$image" -p 'BindReadOnlyPaths=-/etc/resolv.conf -/etc/hosts' "$@"
}

# watch SECONDS CHECK REASON: stops the build once the check fails, and prints the reason.
watch() {
    while sleep "$1" && kill -0 $$; do
        $2 || { echo "$3" && systemctl kill --signal=KILL $unit && return; }
    done
}
leaves_space() {
    # A disk that cannot be measured does not count as full.
    df -Pk $base | awk -v "keep=$KEEP_FREE_MB" 'NR == 2 && $4 / 1024 < keep { exit 1 }'
}
is_small() {
    [ "$(nice ionice -t -c 3 du -smx $base | cut -f 1)" -le "$DISK_MB" ]
}

# sshd does not signal a command whose client has left. tail ends when its output has no reader.
watch_client() {
    tail --follow --sleep-interval=0.1 --pid=$$ /dev/null || true
    # The unit may not exist yet.
    while kill -0 $$; do
        systemctl stop $unit || true
        sleep 1
    done
}

memory_mb() {
    awk -v "key=$1:" '$1 == key { print int($2 / 1024) }' /proc/meminfo
}

# Sets the build's memory limit, and what to do if that is too little. A host that is nearly full freezes long before
# the kernel kills anything, so the build must leave room for the code of the running programs.
choose_memory() {
    spare_mb=$(($(memory_mb MemAvailable) - 128))
    [ $spare_mb -gt 0 ] || fail "the builder has no memory to spare; build on another host, or with --local"
    if [ $spare_mb -lt $(($(memory_mb MemTotal) * ${MEMORY_PERCENT%.*} / 100)) ]; then
        memory_max=${spare_mb}M
        memory_hint="the builder has only $spare_mb MB to spare; add a swap file there, or build on another host"
    else
        memory_max=$MEMORY_PERCENT%
        memory_hint="add a swap file on the builder, or raise MEMORY_PERCENT, which is $MEMORY_PERCENT, in $settings there"
    fi
}

# Runs the command in $home. The arguments are more options for systemd-run.
sandbox() {
    { systemctl stop $unit; systemctl reset-failed $unit; } 2>/dev/null || true
    rm -rf $base/tmp
    install -d -m 700 -o $user "$home" $base/tmp
    choose_memory
    : >$base/stopped
    watch 1 leaves_space "it left less than $KEEP_FREE_MB MB of disk free; free some space, or lower KEEP_FREE_MB" \
        >>$base/stopped 2>/dev/null 9>&- &
    space_watcher=$!
    watch 10 is_small "builds took more than $DISK_MB MB of disk; raise DISK_MB" >>$base/stopped 2>/dev/null 9>&- &
    size_watcher=$!
    watch_client 2>/dev/null 9>&- &
    status=0
    # shellcheck disable=SC2016 # systemd turns $$ into $, and would expand any other variable in the command
    systemd-run --quiet --wait --pipe --unit=$unit --description='Build for relupctl deploy' \
        -p User=$user -p "BindPaths=$home:/build $base/tmp:/tmp $base/tmp:/var/tmp" -p WorkingDirectory=/build \
        -p MountAPIVFS=yes -p ProtectSystem=strict -p TimeoutStopSec=2 \
        -p "CPUQuota=$(($(nproc) * CPU_PERCENT))%" -p CPUWeight=10 -p IOWeight=10 -p Nice=19 -p TasksMax=4096 \
        -p "MemoryMax=$memory_max" -p "MemorySwapMax=$(($(memory_mb SwapFree) * 3 / 4))M" -p OOMScoreAdjust=1000 -p LimitCORE=0 \
        -E HOME=/build -E LANG=C.UTF-8 -E "COMMAND=$command" "$@" /bin/sh -c 'eval "$$COMMAND"' 9>&- || status=$?
    kill $space_watcher $size_watcher 2>/dev/null || true
    rm -rf $base/tmp
    result=$(systemctl show --property=Result --value $unit)
    # A failed build must not mark the host as degraded.
    systemctl reset-failed $unit 2>/dev/null || true
    if [ -s $base/stopped ]; then
        rm -rf $base/homes $base/images
        fail "the build was stopped, and all builds and images were deleted: $(head -n 1 $base/stopped) in $settings on the builder"
    fi
    [ "$result" != oom-kill ] || fail "the build ran out of memory; $memory_hint"
    return $status
}

take_turn() {
    install -d -m 700 $base
    mkdir -p $base/images $base/homes
    exec 9>$base/lock
    flock 9
    touch -c "$image" "$home"
    find $base/images $base/homes -mindepth 1 -maxdepth 1 -mtime +30 -exec rm -rf {} +
}

case $action in
status)
    ! systemctl is-active --quiet $unit || echo busy
    [ "$toolchain" != host ] && [ ! -d "$image" ] || echo ready
    ;;
pull)
    take_turn
    [ ! -d "$image" ] || exit 0
    home=$base/pull
    rm -rf $home
    trap 'rm -rf $base/pull' EXIT
    # Rootless buildah maps user IDs with setuid programs, which the options for builds forbid. No project's code runs here.
    with_system -p 'CapabilityBoundingSet=CAP_SETUID CAP_SETGID CAP_DAC_OVERRIDE CAP_SYS_ADMIN'
    if [ ! -d $home/root ] || [ -L $home/root ]; then fail "the image has no files"; fi
    sync --file-system $home/root
    mv $home/root "$image"
    ;;
run)
    take_turn
    # RestrictSUIDSGID would also block openat2, which tar needs. No other user can reach what a build writes.
    set -- -p NoNewPrivileges=yes -p CapabilityBoundingSet= -p PrivateDevices=yes -p RestrictNamespaces=yes \
        -p ProtectKernelTunables=yes -p ProtectKernelModules=yes -p ProtectKernelLogs=yes \
        -p ProtectControlGroups=yes -p LockPersonality=yes -p RemoveIPC=yes -p ProtectProc=invisible \
        -p 'TemporaryFileSystem=/dev/shm:mode=1777'
    if [ "$toolchain" = host ]; then with_system "$@"; else with_image "$@"; fi
    ;;
*) fail "$usage" ;;
esac
