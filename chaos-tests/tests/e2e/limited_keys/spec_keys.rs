//! What a limited key can change in its own app's spec.

use super::shared_cluster::{SharedCluster, write_spec};
use crate::support::assert_says;

/// Each with the key that the refusal names.
const REFUSED: &[(&str, &str)] = &[
    ("release", "release = 'blog'"),
    ("root", "root = '/opt/elsewhere'"),
    ("user", "user = 'root'"),
    ("driver", "driver = 'erlang'"),
    ("keep", "keep = 2"),
    ("packages", "packages = ['curl']"),
    ("nodes.data", "nodes.data = 'per-host'"),
    ("nodes.labels.role", "nodes.labels.role = 'database'"),
    ("service.kind", "service.kind = 'systemd'"),
    ("service.unit", "service = { kind = 'systemd', unit = 'relupd-app@blog.service' }"),
    ("service.memory_max", "service.memory_max = '90%'"),
    ("health.min_healthy", "health.min_healthy = 1"),
    ("upgrade.window", "upgrade.window = ['Mon-Thu 09:00-16:00 UTC']"),
    ("upgrade.checks.", "upgrade.checks.packages = 'warn'"),
    ("upgrade.require_hardening", "upgrade.require_hardening = ['pie']"),
    (
        "upgrade.gates.prometheus",
        "upgrade.gates.prometheus = [{ name = 'a', url = 'http://127.0.0.1:9', query = 'up', min = 1.0 }]",
    ),
    ("restart.command", "driver = 'restart'\nrestart.command = 'bin/shop'"),
    ("restart.arguments", "driver = 'restart'\nrestart = { command = 'bin/shop', arguments = ['a'] }"),
    ("distribution.mode", "driver = 'erlang'\ndistribution.mode = 'off'"),
    (
        "distribution.name",
        "driver = 'erlang'\ndistribution = { mode = 'tls', name = 'shop@{{node.address}}' }",
    ),
    ("distribution.port", "driver = 'erlang'\ndistribution = { mode = 'tls', port = 7410 }"),
    (
        "distribution.certificate_lifetime",
        "driver = 'erlang'\ndistribution = { mode = 'tls', certificate_lifetime = '9days' }",
    ),
    ("listen.address", LISTEN),
    ("listen.by", LISTEN),
    ("listen.ports", LISTEN),
    ("proxy.ports", "proxy.ports = [4000]"),
    ("proxy.domains", "proxy = { ports = [4000], domains = ['a.example'] }"),
    ("proxy.trusted", "proxy = { ports = [4000], trusted = ['10.0.0.0/8'] }"),
    (
        "proxy.https.",
        "proxy = { ports = [4000], domains = ['example.com'], https = { accept_terms = true } }",
    ),
    (
        "proxy.redirects.",
        "proxy = { ports = [4000], domains = ['a.example'], redirects = { 'b.example' = 'a.example' } }",
    ),
    (
        "proxy.default_certificate",
        "proxy = { ports = [4000], domains = ['a.example'], default_certificate = true }",
    ),
    ("only an admin", "proxy = { ports = [4000], domains = ['a.example'], domains_from = '/domains' }"),
    ("only an admin", "proxy = { ports = [4000], domains = ['a.example'], paths = ['/blog'] }"),
    ("proxy.request_log", "proxy = { ports = [4000], request_log = true }"),
    ("proxy.failover", "proxy = { ports = [4000], failover = true }"),
    ("proxy.allow", "proxy = { ports = [4000], allow = ['10.0.0.0/8'] }"),
    ("proxy.password", "proxy = { ports = [4000], password = '{{secret.PASSWORD}}' }"),
    (
        "only an admin",
        "proxy = { ports = [4000], domains = ['a.example'], services = { 'b.example' = '127.0.0.1:3000' } }",
    ),
];

const LISTEN: &str =
    "driver = 'erlang'\nlisten = { address = '0.0.0.0:8080', by = 'socket', ports = [8081, 8082] }";

const ALLOWED: &str = "
environment.GREETING = 'hello'
service.stop_grace = '10s'
health.check = [{ tcp = '127.0.0.1:9' }]
task = [{ name = 'migrate', run = ['bin/shop'] }]
hooks.before_stop = ['/bin/true']
upgrade.bake = '1s'
upgrade.promote = 'manual'
upgrade.gates.errors = 'fail'";

#[tokio::test(flavor = "multi_thread")]
async fn only_the_listed_keys_of_its_own_app_can_change() {
    let shared = SharedCluster::start().await;
    let ctl = shared.test.ctl();
    let apply = async |app: &str, changes: &str| {
        let spec = write_spec(&shared.test, app, changes);
        ctl.try_run(&["--identity", &shared.key, "app", "apply", &spec]).await.unwrap().stderr
    };
    let mut escapes = Vec::new();
    for (key, changes) in REFUSED {
        let refusal = apply("staging", changes).await;
        if !(refusal.contains(key)
            && (refusal.contains("cannot change") || refusal.contains("only an admin")))
        {
            escapes.push(format!("{changes}: {refusal}"));
        }
    }
    super::escapes::expect_none(&escapes, REFUSED.len(), "spec_keys");
    for app in ["production", "new"] {
        assert_says(&apply(app, "").await, &["is limited to staging"]);
    }

    let trail = ctl.run(&["events", "--access"]).await.unwrap().stdout;
    assert_says(&trail, &["production n1: request refused: ApplyApp", "(ci)"]);

    let spec = write_spec(&shared.test, "staging", ALLOWED.trim());
    ctl.run(&["--identity", &shared.key, "app", "apply", &spec]).await.unwrap();
    let removal = ctl.expect_refusal(&["--identity", &shared.key, "app", "remove", "staging", "--yes"]).await;
    assert_says(&removal.unwrap(), &["cannot remove apps"]);
}
