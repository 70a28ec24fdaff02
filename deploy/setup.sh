#!/bin/sh
# setup.sh [demo|compare]: installs what is missing on Debian: a C compiler and linker for the crates that need one; Erlang, rebar3,
# Elixir and SQLite for the sample releases; for the tests libfaketime, too. Does nothing where all of it is there.
#
# Debian's rebar3 depends on all of Erlang, and so on GTK. It is a single file that needs a tenth of it, so its package is
# unpacked into target/tools, and the libraries that it does need are installed. So are etcd and serf for `make compare`,
# because etcd's package would start a server.
set -eu
cd "$(dirname "$0")/.."
tools=target/tools/usr/bin
PATH=$PWD/$tools:$PATH

missing=
need() { # need COMMAND PACKAGE...
    command=$1
    shift
    command -v "$command" >/dev/null 2>&1 || missing="$missing $*"
}
need cc gcc libc6-dev
need erlc erlang-base
command -v rebar3 >/dev/null 2>&1 ||
    missing="$missing erlang-crypto erlang-eunit erlang-inets erlang-parsetools erlang-ssl erlang-syntax-tools erlang-tools"
need mix elixir
need sqlite3 sqlite3
[ "${1:-}" = demo ] || need faketime faketime
[ "${1:-}" = demo ] || need tmux tmux
if [ "${1:-}" = compare ]; then
    need ansible-playbook ansible-core
    need ssh openssh-client
    need curl curl
    need debootstrap debootstrap
    need systemd-nspawn systemd-container
    need nft nftables
    need ip iproute2
    need dpkg-shlibdeps dpkg-dev
fi
if [ -n "$missing" ]; then
    command -v apt-get >/dev/null 2>&1 || {
        echo "these Debian packages are missing, and there is no apt-get here:$missing" >&2
        exit 1
    }
    run=
    [ "$(id -u)" = 0 ] || run=sudo
    echo "installing with apt:$missing"
    $run apt-get update -qq
    # shellcheck disable=SC2086 # a list of words
    $run env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends $missing >/dev/null
fi
unpack() { # unpack COMMAND PACKAGE
    command -v "$1" >/dev/null 2>&1 && return
    echo "unpacking $2 into target/tools"
    mkdir -p target/tools
    (cd target/tools && apt-get download -qq -o APT::Sandbox::User=root "$2" && dpkg -x "$2"_*.deb . && rm "$2"_*.deb)
}
unpack rebar3 rebar3
if [ "${1:-}" = compare ]; then
    unpack etcd etcd-server
    unpack serf serf
fi
