#!/usr/bin/env bash
# Cross-builds relupd and relupctl for arm64, and has them deploy and hot-upgrade an arm64 release under emulation.
set -euo pipefail
cd "$(dirname "$0")/.."
triple=aarch64-unknown-linux-gnu
work=$PWD/target/arm64
root=$work/root

build() {
    local cargo=("${CARGO:-cargo}" build) toolchain=$PWD/target/tools/conda/rust version
    if ! rustup target add "$triple" 2>/dev/null; then
        # Without rustup's downloads, the standard library is compiled too.
        version=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
        [ -x "$toolchain/bin/cargo" ] || micromamba create --quiet --yes --override-channels --channel conda-forge \
            --prefix "$toolchain" "rust=$version" "rust-src=$version" >/dev/null
        cargo=(env RUSTC_BOOTSTRAP=1 RUSTC="$toolchain/bin/rustc" "$toolchain/bin/cargo" build -Zbuild-std
            --config 'target.x86_64-unknown-linux-gnu.linker="cc"')
    fi
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
        "${cargo[@]}" --target "$triple" --target-dir "$work/build" -p relupd -p relupctl
}

# extract DIRECTORY SUITE ARCHITECTURE PACKAGES
extract() {
    [ ! -d "$1" ] || return 0
    rm -rf "$1.new"
    mmdebstrap --quiet --variant=extract --skip=check/qemu --arch="$3" --include="$4" "$2" "$1.new"
    mv "$1.new" "$1"
}

# Runs in new namespaces, so the emulator is registered for these processes only, and none of them outlives the script.
emulate() {
    local magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
    local mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    echo ":arm64:M::$magic:$mask:$work/qemu/usr/bin/qemu-aarch64:PF" >/proc/sys/fs/binfmt_misc/register
    ip link set lo up
    mkdir -p "$root"/{proc,dev,tmp}
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    mount -t tmpfs tmpfs "$root/tmp"
    echo 'root:x:0:0:root:/tmp:/bin/sh' >"$root/etc/passwd"
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    cp "$work/build/$triple"/debug/{relupd,relupctl} "$root/usr/bin"
    cp -r chaos-tests/hello "$root/tmp"
    hello() {
        env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp LANG=C.UTF-8 chroot "$root" env --chdir=/tmp/hello "$@"
    }
    # expect TEXT: sends a line over the open connection
    expect() {
        local reply
        echo >&3
        read -r -t 60 reply <&3
        [ "$reply" = "$1" ] || { echo "expected \"$1\", but the app replied \"$reply\"" >&2 && return 1; }
    }
    [ "$(hello uname -m)" = aarch64 ]
    hello relupctl init
    printf '\n[env.local]\nenvironment.PORT = "7000"\n' >>"$root/tmp/hello/relupd.app.toml"
    hello relupctl deploy --local --yes
    exec 3<>/dev/tcp/127.0.0.1/7000
    expect 'Hello, visitor 1'
    sed -i 's/Hello, /Welcome, /' "$root/tmp/hello/lib/greeting.ex"
    hello relupctl deploy --local --yes --hot
    expect 'Welcome, visitor 2'
    hello relupctl rollback --local
    expect 'Hello, visitor 3'
    echo "arm64: a hot upgrade and its rollback kept the connection and the app's state"
}

if [ "${1:-}" = emulate ]; then
    emulate
    exit
fi
mkdir -p "$work"
build
extract "$root" bookworm arm64 elixir,erlang-base,dash,coreutils,findutils,grep,sed,libc-bin
# Erlang's JIT crashes under the qemu of Debian 12.
extract "$work/qemu" trixie amd64 qemu-user
unshare --map-root-user --mount --net --pid --fork --kill-child "$0" emulate
