# shellcheck shell=bash
# The checks of run.sh. The host has about 1 GB of memory, so the app's limit is about 600 MB.

services() { guest 'systemctl show --property MainPID --value relupd relupd-proxy ssh'; }

vms() { guest 'pgrep -u shop beam'; }

is_healthy() { prints '"state": "healthy"' relupctl status --output json; }

# Asks the kernel, and not systemd.
has_whole_limit() {
    local limit
    limit=$(guest "cat /sys/fs/cgroup\$(cut -d: -f3 /proc/$(vms)/cgroup)/memory.max") || return
    [ "$limit" -gt 590000000 ] && [ "$limit" -lt 650000000 ]
}

check_leak() {
    local before
    before=$(services)
    has_whole_limit || fail "the first instance has no limit"
    ! visit /leak/2000 || fail "the app got 2 GB"
    eventually prints 'out of memory' relupctl status
    eventually visit /hello
    [ "$(services)" = "$before" ] || fail "the leak took down another service"
    guest dmesg | grep 'constraint=CONSTRAINT_MEMCG' || fail "the limit did not end the VM"
    ! guest 'runuser -u relupd -- systemctl --no-ask-password set-property --runtime relupd-app@shop CPUWeight=1' ||
        fail "the daemon may change units"
}

check_overlap() {
    local serving
    eventually is_healthy
    serving=$(vms)
    visit /leak/150
    # Alone, the new instance would fit.
    spec shop 'environment.LEAK_MB = "450"' >relupd.app.toml
    ! deploy || fail "two instances got more than the limit"
    [ "$(vms)" = "$serving" ] || fail "the serving instance was killed"
    spec shop >relupd.app.toml
    deploy

    eventually is_healthy
    prints overlap relupctl restart --watch || fail "a second instance fits, but did not start"
    eventually has_whole_limit
}

check_fallback() {
    visit /leak/330
    eventually is_healthy
    spec shop 'environment.LEAK_MB = "1"' >relupd.app.toml
    prints 'an overlap is not safe' deploy || fail "the overlap does not fall back"
    guest "grep -qz '^LEAK_MB=1$' /proc/$(vms)/environ" || fail "the restart was rolled back"
    spec shop >relupd.app.toml
    eventually has_whole_limit
}

check_builder() {
    local before
    before="$(services) $(vms)"
    # The app and the builder's share now add up to more than the host has.
    visit /leak/330
    spec shop "build = { archive = 'none', command = 'tail /dev/zero' }" >relupd.app.toml
    prints 'ran out of memory' relupctl deploy --yes || fail "the build was not stopped by its limit"
    spec shop >relupd.app.toml
    [ "$(services) $(vms)" = "$before" ] || fail "the build took down another service"
    visit /hello || fail "the site does not serve"
}

# as_blog EXPRESSION: evaluates Erlang in the VM of the second app.
as_blog() { guest "relupctl app rpc blog '$1'"; }

check_neighbors() {
    local free_port
    # The two ports of an app differ in their last bit.
    free_port=$(($(visit /port) ^ 1))
    guest 'relupctl app setup blog'
    spec blog 'proxy.domains = ["blog.example.com"]' >relupd.app.toml
    prints 'may use 120%' deploy || fail "nothing warns of limits that add up to too much"
    spec shop >relupd.app.toml
    prints '{ok,' as_blog 'gen_tcp:listen(4999, []).' || fail "the app cannot bind a free port"
    prints eperm as_blog "gen_tcp:listen($free_port, [])." || fail "an app can bind the port of another"
    prints enoent as_blog "file:read_file(\"/proc/$(vms)/cmdline\")." || fail "an app sees the processes of another"
    guest 'relupctl app stop blog --allow-downtime'
}

check_reboot() {
    local request
    guest 'touch /boot/vmlinuz-*'
    eventually prints 'need a reboot' relupctl status
    # It starts when the health URL fails, and ends after the proxy has stopped accepting connections.
    { while visit /.relupd/health/shop >/dev/null; do sleep 1; done && visit /sleep/25; } &
    request=$!
    relupctl node reboot --all --allow-downtime
    wait "$request" || fail "the reboot cut off a request"
    visit /hello || fail "the host does not serve"
    has_whole_limit || fail "the limit did not survive the reboot"
    ! prints 'need a reboot' relupctl status || fail "status still asks for a reboot"
}
