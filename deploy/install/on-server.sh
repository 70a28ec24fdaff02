#!/bin/sh
# The part of build-on.sh that runs on the server. It reads the sources as a .tar.gz, and prints a tar archive of the
# package, as one line of base64.
#
# It builds in a temporary Debian 12, and deletes that however it ends. So nothing is installed on the server, and the
# package runs on Debian 12 even if the server is newer.
set -eu
exec 3>&1 >&2
fail() {
    echo "error: $1"
    exit 1
}

[ -e /etc/debian_version ] || fail "this server does not run Debian or Ubuntu"
[ "$(id -u)" = 0 ] || fail "the build needs root; pass BUILD_ON=root@HOST"
free=$(df --output=avail -BG /var/tmp | tail -n 1 | tr -dc 0-9)
[ "$free" -ge 6 ] || fail "the build needs 6 GB in /var/tmp, and this server has $free GB free"
memory=$(awk '/^(MemAvailable|SwapFree):/ { sum += $2 } END { print int(sum / 1024) }' /proc/meminfo)
[ "$memory" -ge 2500 ] || fail "the build needs 2500 MB of memory or swap, and this server has $memory MB free"
# Each compiler may need that much.
jobs=$((memory / 2500))
[ "$jobs" -le "$(nproc)" ] || jobs=$(nproc)

work=$(mktemp -d /var/tmp/relupd-build.XXXXXX)
builder=
clean_up() {
    trap '' HUP INT TERM PIPE
    # The build's processes end with the first process of their namespace, which takes a moment.
    [ -z "$builder" ] || kill -KILL "$builder" 2>/dev/null || true
    until rm -rf --one-file-system "$work" 2>/dev/null || [ $((attempts = ${attempts:-0} + 1)) -gt 30 ]; do sleep 1; done
    [ ! -e "$work" ] || echo "warning: cannot delete $work; delete it yourself"
}
trap clean_up EXIT
trap 'exit 130' HUP INT TERM PIPE
cd "$work"
cat >sources.tar.gz

cat >build.sh <<'SCRIPT'
# The server may be running apps, so the build gets what they leave, and is killed first if memory runs out.
echo 1000 >/proc/self/oom_score_adj

echo "preparing a temporary Debian 12"
mkdir -p apt/lists/partial apt/archives/partial tools
apt="apt-get -qq -o Dir::State::lists=$PWD/apt/lists -o Dir::Cache=$PWD/apt -o APT::Sandbox::User=root"
$apt update
$apt -o Dir::State::extended_states="$PWD/apt/states" install --download-only --reinstall --no-install-recommends \
    debootstrap debian-archive-keyring gpgv wget
for package in apt/archives/*.deb; do dpkg -x "$package" tools; done
PATH=$PATH:$PWD/tools/usr/bin LD_LIBRARY_PATH=$(echo "$PWD"/tools/usr/lib/*-linux-gnu) DEBOOTSTRAP_DIR=$PWD/tools/usr/share/debootstrap \
    tools/usr/sbin/debootstrap --variant=buildd --include=ca-certificates,curl \
    --keyring="$PWD/tools/usr/share/keyrings/debian-archive-keyring.gpg" bookworm root >debootstrap.log 2>&1 ||
    { tail debootstrap.log && exit 1; }

# The build reaches the network as the server does.
for file in /etc/hosts /etc/resolv.conf /etc/ssl/certs/ca-certificates.crt; do
    [ ! -e $file ] || cp -L --remove-destination $file root$file
done
mkdir root/sources root/rust
tar -xzf sources.tar.gz -C root/sources
mount -t proc proc root/proc
channel=$(sed -n 's/^channel = "\(.*\)"/\1/p' root/sources/rust-toolchain.toml)
for toolchain in "$HOME/.rustup/toolchains/$channel"-*; do
    [ ! -d "$toolchain" ] || mount --bind -o ro "$toolchain" root/rust
done

# The server's own settings for Rust name files outside the build root. Those for proxies and mirrors still apply.
unset TMPDIR CARGO_HOME CARGO_TARGET_DIR RUSTC_WRAPPER RUSTFLAGS RUSTUP_HOME RUSTUP_TOOLCHAIN
chroot root env HOME=/root PATH=/rust/bin:/root/.cargo/bin:/usr/bin:/bin LC_ALL=C.UTF-8 \
    CARGO_BUILD_JOBS="$1" sh -ec '
    if ! command -v cargo >/dev/null; then
        curl --proto =https --silent --show-error --fail --output /tmp/rustup.sh https://sh.rustup.rs
        sh /tmp/rustup.sh -y --no-modify-path --profile minimal --default-toolchain "$0"
    fi
    cd /sources
    cargo build --locked --profile dist -p relupd -p relupctl
    deploy/debian/build.sh target/dist target/deb' "$channel"
SCRIPT

# The mounts and the processes of the build exist only in these namespaces. A shell handles signals only while it waits.
nice -n 19 unshare --mount --pid --fork --kill-child --mount-proc sh -eu build.sh "$jobs" </dev/null 3>&- &
builder=$!
wait "$builder" || { builder= && exit 1; }
builder=
cd root/sources/target/deb
{ echo && tar -cf - ./*.deb | base64 -w 0 && echo; } >&3
