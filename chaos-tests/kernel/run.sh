#!/usr/bin/env bash
# run.sh PROGRAMS [CHECK...]: boots Debian 13 on its own kernel under qemu, and checks what containers cannot: memory
# limits, denied ports and a real reboot. PROGRAMS is the directory with relupd and relupctl. Needs root.
set -euo pipefail
cd "$(dirname "$0")/../.."
programs=$(realpath "${1:?usage: run.sh PROGRAMS [CHECK...]}")
here=$PWD/chaos-tests/kernel
image=$PWD/target/kernel/trixie
work=$PWD/target/kernel/run
release=$PWD/target/samples/proxied/shop-1.0.0.tar.gz
address=10.77.0.1

# Downloads need this machine's network. Everything after them runs in namespaces that end with this script.
if [ $$ != 1 ]; then
    command -v qemu-system-x86_64 >/dev/null || { echo "qemu is missing; install qemu-system-x86" >&2 && exit 2; }
    mkdir -p target/kernel
    "$here/image.sh" trixie "$image"
    chaos-tests/sample/proxied/build.sh "$(dirname "$release")"
    exec unshare --net --pid --fork --kill-child --mount-proc "$here/run.sh" "$programs" "${@:2}"
fi
shift
trap 'exit 130' INT TERM

guest() { ssh -n "root@$address" "$@"; }

# visit PATH: prints the body, and fails unless the status is 200.
visit() { curl --silent --fail --noproxy '*' --max-time 300 "http://$address$1"; }

fail() {
    echo "FAILED: $*" >&2
    guest 'journalctl --no-pager --lines 60' >&2
    exit 1
}

# eventually COMMAND...: an emulated processor is slow, so this waits for ten minutes.
eventually() {
    local deadline=$((SECONDS + 600))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "gave up waiting for: $*"
        sleep 2
    done
}

# prints TEXT COMMAND...: whatever its exit code is.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    echo "$output"
    [[ $output == *"$1"* ]]
}

boot() {
    ssh-keygen -q -t ed25519 -N '' -f "$work/key"
    install -D -m 600 "$work/key.pub" "$image/root/.ssh/authorized_keys"
    # Starting a user manager for each login takes an emulated processor longer than relupctl waits.
    ln -sf /dev/null "$image/etc/systemd/system/user@.service"
    mke2fs -q -t ext4 -d "$image" "$work/disk" 8G
    printf '%s\n' "IdentityFile $work/key" "UserKnownHostsFile $work/known" 'StrictHostKeyChecking accept-new' \
        'BatchMode yes' >"$work/ssh_config"
    printf '#!/bin/sh\nexec %s -F %s -o ConnectTimeout=60 "$@"\n' "$(command -v ssh)" "$work/ssh_config" |
        install -D /dev/stdin "$work/bin/ssh"
    export PATH=$work/bin:$programs:$PATH:$PWD/target/tools/usr/bin XDG_CONFIG_HOME=$work/config
    ip link set lo up
    ip tuntap add tap0 mode tap
    ip address add 10.77.0.254/24 dev tap0
    ip link set tap0 up
    qemu-system-x86_64 -machine accel=kvm:tcg -m 1024 -nodefaults -display none -serial "file:$work/console" \
        -kernel "$image/vmlinuz" -initrd "$image/initrd.img" -append 'root=/dev/vda rw console=ttyS0 quiet' \
        -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci \
        -netdev tap,id=lan,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= &
    eventually guest true
}

# spec NAME [LINE]: `init`'s limit, with the patience that an emulated processor needs.
spec() {
    cat <<TOML
name = "$1"
release = "shop"
service.memory_max = "60%"
environment.PORT = "{{app.port}}"
environment.DATA = "/var/lib/relupd-app/$1"
health = { start_grace = "5m", check = [{ http = "http://127.0.0.1:{{app.port}}/health", timeout = "60s" }] }
upgrade = { restart = "overlap", bake = "1s" }
${2:-}
TOML
}

deploy() { relupctl deploy --yes "$release"; }

rm -rf "$work"
mkdir -p "$work"
package=$(COMPRESSION=none deploy/debian/build.sh "$programs" "$work")
cp -r chaos-tests/hello "$work/project"
boot
cd "$work/project"
git init -q
git -c user.name=Developer -c user.email=developer@example.com commit -q --allow-empty -m Begin
spec shop >relupd.app.toml
relupctl setup --yes --package "$package" --builder "root@$address" "root@$address"
deploy

# shellcheck source=chaos-tests/kernel/checks.sh
. "$here/checks.sh"
[ $# -gt 0 ] || set -- leak overlap fallback builder reboot neighbors
for check in "$@"; do
    "check_$check"
    echo "PASSED: $check, on Linux $(guest uname -r) after $SECONDS s"
done
