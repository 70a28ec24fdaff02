#!/bin/sh
# run.sh --disposable-machine PACKAGE: makes this machine a host, and deploys an app behind the proxy. Run it as root, on
# a machine that is deleted afterwards: it lets root log in over ssh, and undoes nothing.
set -eu
[ "${1-}" = --disposable-machine ] || { echo "usage: $0 --disposable-machine PACKAGE" >&2 && exit 2; }
package=$(realpath "$2")
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8

fail() {
    echo "failed: $1" >&2
    exit 1
}
visit() { # visit PATH [OPTION...]
    path=$1
    shift
    curl --silent --max-time 30 --noproxy '*' --header 'Host: hello.test' "$@" "http://127.0.0.1$path"
}
expect_greeting() {
    visit / | grep "^$1, visitor" || fail "the site does not say $1"
}
vm() {
    pgrep --uid hello beam.smp
}
database() {
    systemctl show --property=MainPID --value stand-in-database.service
}

NEEDRESTART_SUSPEND=1 apt-get -qq install --no-install-recommends curl elixir erlang-dev git jq needrestart openssh-server
systemctl start ssh.service
[ -e ~/.ssh/id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
cat ~/.ssh/id_ed25519.pub >>~/.ssh/authorized_keys
echo "127.0.0.1 $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >>~/.ssh/known_hosts

# A service whose program has been replaced, which needrestart restarts after the next apt run.
printf '#!/bin/sh\nwhile sleep 1; do :; done\n' >"$work/loop"
cp /bin/sh /usr/local/bin/stand-in-database
printf '[Service]\nType=exec\nExecStart=/usr/local/bin/stand-in-database %s\n' "$work/loop" \
    >/etc/systemd/system/stand-in-database.service
systemctl start stand-in-database.service
cp --remove-destination /bin/sh /usr/local/bin/stand-in-database
first_database=$(database)

dpkg -x "$package" "$work/package"
PATH=$work/package/usr/bin:$PATH
cp -R "$here/../hello" "$work/hello"
cp "$here/server.ex" "$work/hello/lib"
cd "$work/hello"
cat >relupd.app.toml <<'END'
name = "hello"
environment.PORT = "{{app.port}}"
proxy.domains = ["hello.test"]
upgrade.restart = "overlap"

[[health.check]]
http = "http://127.0.0.1:{{app.port}}/"
END

relupctl setup --yes --no-builder --package "$package" root@127.0.0.1
[ "$(database)" = "$first_database" ] || fail "setup restarted another service"
/usr/sbin/haproxy -v

relupctl deploy --yes
expect_greeting Hello
[ "$(visit /drop --output /dev/null --write-out '%{http_code}')" = 502 ] || fail "a dropped request got no 502"

first_vm=$(vm)
sed -i 's/"Hello,/"Welcome,/' lib/greeting.ex
relupctl deploy --yes --hot
expect_greeting Welcome
relupctl rollback --yes --watch
expect_greeting Hello
[ "$(vm)" = "$first_vm" ] || fail "the hot upgrade or its rollback restarted the app"

sed -i 's/"Welcome,/"Goodbye,/' lib/greeting.ex
for _ in $(seq 3000); do
    [ ! -e "$work/restarted" ] || break
    visit / --output /dev/null --write-out '%{http_code}\n' || true
    sleep 0.1
done >"$work/statuses" &
relupctl deploy --yes --restart
touch "$work/restarted"
wait
expect_greeting Goodbye
[ "$(sort -u "$work/statuses")" = 200 ] || fail "the restart lost requests: $(sort "$work/statuses" | uniq -c)"
relupctl status

# The builder unpacks an image in a user namespace, which AppArmor restricts on Ubuntu.
image=$("$here/../images/newest.sh")
printf '\n[build]\nimage = "%s"\n' "$(echo "$image" | tail -n 1)" >>relupd.app.toml
sed -i 's/"Goodbye,/"Greetings,/' lib/greeting.ex
git init -q
relupctl setup --yes --builder root@127.0.0.1 --package "$package"
git add .
git -c user.name=Developer -c user.email=developer@example.com commit -qm 'Build in an image'
relupctl deploy --yes
expect_greeting Greetings

# Otherwise the check after setup would pass without relupd's help.
apt-get -qq install --reinstall --no-install-recommends hostname
[ "$(database)" != "$first_database" ] || fail "needrestart does not restart services on this machine"
echo passed
