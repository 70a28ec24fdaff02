#!/bin/sh
# setup.sh [compiler|demo|test|integration|test-all|compare|lint|dialyzer|newest-otp|images|arm64|fuzz|sim-bugs|kernel|package]: installs what is missing on Debian for that purpose; the default is test.
# Does nothing where all of it is there. `compiler` installs only what cargo needs, so that the rest can be installed while it runs.
#
# Debian's rebar3 depends on all of Erlang, and so on GTK. It is a single file that needs a tenth of it, so its package is
# unpacked into target/tools, and the libraries that it does need are installed. So is devscripts, for hardening-check, and so are
# pebble, Prometheus, sshd, HAProxy, etcd and serf, because their packages would start a server. What Debian lacks goes to
# target/tools, too.
set -eu
cd "$(dirname "$0")/.."
tools=target/tools/usr/bin
PATH=$PWD/target/tools/conda/nodejs/bin:$PWD/$tools:$PATH

# Steps of the release check overlap, and apt fails if another one is running.
if command -v flock >/dev/null 2>&1; then
    mkdir -p target
    exec 8>target/setup.lock
    flock 8
fi

run=
[ "$(id -u)" = 0 ] || run=sudo
missing=
need() { # need COMMAND PACKAGE...
    command=$1
    shift
    command -v "$command" >/dev/null 2>&1 || missing="$missing $*"
}
need cc gcc libc6-dev
purpose=${1:-test}
is_for() { # is_for PURPOSE...
    case " $* " in *" $purpose "*) ;; *) return 1 ;; esac
}
is_for compiler demo test integration test-all compare lint dialyzer newest-otp images arm64 fuzz sim-bugs kernel package || { echo "usage: $0 [compiler|demo|test|integration|test-all|compare|lint|dialyzer|newest-otp|images|arm64|fuzz|sim-bugs|kernel|package]" >&2; exit 2; }
if ! is_for compiler lint fuzz sim-bugs package; then
    need erlc erlang-base
    need mix elixir
    need git git
fi
if ! is_for compiler demo lint fuzz sim-bugs package; then
    command -v rebar3 >/dev/null 2>&1 ||
        missing="$missing erlang-crypto erlang-eunit erlang-inets erlang-parsetools erlang-ssl erlang-syntax-tools erlang-tools"
    need sqlite3 sqlite3
fi
# Asks for the password now, because the compiler's output would hide the prompt.
if is_for compiler && [ -n "$run" ] && command -v apt-get >/dev/null 2>&1; then
    { command -v erlc && command -v mix && command -v git; } >/dev/null 2>&1 || sudo true
fi
! is_for package || need dpkg-shlibdeps dpkg-dev
! is_for lint || need shellcheck shellcheck
! is_for lint || need perlcritic libperl-critic-perl
! is_for dialyzer || need dialyzer erlang-dialyzer
! is_for fuzz || need escript erlang-base
! is_for fuzz test-all || need c++ g++
! is_for kernel || need qemu-system-x86_64 qemu-system-x86
if is_for images; then
    need curl curl
    need jq jq
    need skopeo skopeo
fi
if is_for sim-bugs; then
    need patch patch
    need rsync rsync
fi
if is_for arm64; then
    need aarch64-linux-gnu-gcc gcc-aarch64-linux-gnu libc6-dev-arm64-cross
    need mmdebstrap mmdebstrap
    need ip iproute2
fi
if is_for test integration test-all compare; then
    need faketime faketime
    need patch patch
    need readelf binutils
    need xz xz-utils
    need curl curl
    need jq jq
    need pgrep procps
    need age age
    need ssh-keygen openssh-client
    need script bsdutils
fi
if is_for integration test-all compare; then
    need tmux tmux
    need chromium chromium
    need chromedriver chromium-driver
    command -v sshd >/dev/null 2>&1 || missing="$missing libwrap0"
    # Only root can boot hosts and mount disks. For others, `make test LEVEL=ci` lists those tests as skipped.
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null 2>&1; then
        need debootstrap debootstrap
        need systemd-nspawn systemd-container
        need nft nftables
        need ip iproute2
        need dpkg-shlibdeps dpkg-dev
        need mkfs.ext4 e2fsprogs
    fi
fi
! is_for test-all || need mkfs.xfs xfsprogs
! is_for test-all || need lintian lintian
# Its package starts a server on loopback, which the tests do not use.
! is_for integration test-all || ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || missing="$missing postgresql"
if is_for test-all compare; then
    need ansible-playbook ansible-core
fi
if [ -n "$missing" ]; then
    command -v apt-get >/dev/null 2>&1 || {
        echo "these Debian packages are missing, and there is no apt-get here:$missing" >&2
        exit 1
    }
    echo "installing with apt:$missing"
    $run apt-get update -qq
    # Ubuntu's needrestart would restart the services that use a replaced library.
    # shellcheck disable=SC2086 # a list of words
    $run env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -qq -y --no-install-recommends $missing >/dev/null
fi
extract() { # extract PACKAGE DIRECTORY: the directory is relative to target/tools
    mkdir -p target/tools
    download="apt-get download -qq -o APT::Sandbox::User=root $1"
    (cd target/tools && { $download || { $run apt-get update -qq && $download; }; } && dpkg -x "$1"_*.deb "$2" && rm "$1"_*.deb)
}
unpack() { # unpack COMMAND PACKAGE
    command -v "$1" >/dev/null 2>&1 && return
    echo "unpacking $2 into target/tools"
    extract "$2" .
}
from_conda() { # from_conda COMMAND: succeeds if the command is there afterwards
    command -v "$1" >/dev/null 2>&1 && return
    command -v micromamba >/dev/null 2>&1 || return 1
    echo "installing $1 from conda-forge into target/tools"
    mkdir -p "$tools"
    micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$PWD/target/tools/conda/$1" "$1" >/dev/null &&
        ln -sf "../../conda/$1/bin/$1" "$tools/$1"
}
cargo_tool() { # cargo_tool COMMAND: a binary takes seconds, a build several minutes
    from_conda "$1" || "${CARGO:-cargo}" install --locked --root target/tools/usr "$1"
}
unpack_haproxy() { # Unpacks its missing libraries too, so that it needs no root.
    command -v haproxy >/dev/null 2>&1 && return
    mkdir -p "$tools"
    if [ -x /usr/sbin/haproxy ]; then
        ln -sf /usr/sbin/haproxy "$tools/haproxy"
        return
    fi
    command -v apt-get >/dev/null 2>&1 || {
        echo "haproxy is missing, and there is no apt-get here: install it with your package manager" >&2
        exit 1
    }
    unpack haproxy haproxy
    # The libraries differ between Debian releases.
    plan=$(apt-get install --simulate --no-install-recommends --no-upgrade haproxy)
    libraries=$(echo "$plan" | awk '$1 == "Inst" && $2 ~ /^lib/ { print $2 }')
    for library in $libraries; do extract "$library" haproxy; done
    cat >"$tools/haproxy.new" <<'EOF'
#!/bin/sh
usr=${0%/*}/..
for directory in "$usr"/../haproxy/lib/*-linux-* "$usr"/../haproxy/usr/lib/*-linux-* "$usr"/../haproxy/usr/lib; do
    LD_LIBRARY_PATH=$directory${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
done
export LD_LIBRARY_PATH
exec "$usr/sbin/haproxy" "$@"
EOF
    chmod +x "$tools/haproxy.new"
    mv "$tools/haproxy.new" "$tools/haproxy"
}
is_for compiler demo lint fuzz sim-bugs package || unpack rebar3 rebar3
! is_for demo test integration test-all || unpack_haproxy
if is_for test integration test-all; then
    unpack hardening-check devscripts
    cargo_tool cargo-nextest
fi
if is_for integration test-all; then
    unpack prometheus prometheus
    unpack pebble pebble
    unpack sshd openssh-server
    command -v sshd >/dev/null 2>&1 || ln -s ../sbin/sshd "$tools/sshd"
    # As root, sshd refuses to start without the user that its package would have added.
    [ "$(id -u)" != 0 ] || id sshd >/dev/null 2>&1 || useradd --system --home-dir /run/sshd --shell /usr/sbin/nologin sshd
fi
if is_for lint; then
    # Outside CI, the checks list it as skipped.
    from_conda actionlint || [ "${CI:-}" != true ] || {
        echo "actionlint is missing, and with CI=true no lint may be skipped: install it, or micromamba" >&2
        exit 1
    }
    cargo_tool cargo-deny
    cargo_tool cargo-nextest
fi
has_current_node() {
    command -v npm >/dev/null 2>&1 && node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)'
}
# Debian's Node.js is too old.
if is_for lint integration test-all && ! has_current_node; then
    command -v micromamba >/dev/null 2>&1 || {
        echo "the dashboard's checkers need Node.js 26 or newer, with npm: install it, or micromamba" >&2
        exit 1
    }
    echo "installing Node.js from conda-forge into target/tools"
    micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$PWD/target/tools/conda/nodejs" \
        'nodejs>=26' >/dev/null
fi
if is_for lint integration test-all && ! cmp -s ctl/web/package.json target/tools/web/installed.json; then
    echo "installing the dashboard's checkers from npm into target/tools"
    mkdir -p target/tools/web
    cp ctl/web/package.json target/tools/web
    npm install --prefix target/tools/web --engine-strict --ignore-scripts --no-audit --no-fund --loglevel=error >/dev/null
    cp ctl/web/package.json target/tools/web/installed.json
fi
if is_for compare; then
    unpack etcd etcd-server
    unpack serf serf
fi
if is_for integration test-all newest-otp && [ ! -x target/tools/conda/elixir/bin/mix ] && command -v micromamba >/dev/null 2>&1; then
    echo "installing Erlang and Elixir from conda-forge into target/tools"
    micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$PWD/target/tools/conda/elixir" \
        'erlang>=28' elixir >/dev/null
fi
if is_for compare && [ ! -x target/tools/conda/otp-27/bin/mix ] && command -v micromamba >/dev/null 2>&1; then
    echo "installing Erlang 27 and Elixir from conda-forge into target/tools"
    micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$PWD/target/tools/conda/otp-27" \
        erlang=27 elixir >/dev/null
fi
