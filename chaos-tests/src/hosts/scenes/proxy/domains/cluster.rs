//! The scene's apps, and how it talks to them.

use super::dns_command;
use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::{self, BASE, PATIENCE, RESTARTED};
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol, Reply};
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::hosts::scenes::proxy::tls::Trust;
use crate::wait;
use anyhow::ensure;
use data_encoding::BASE64;
use hyper::Request;
use relupd_sys::clock::wall;
use serde::Deserialize;
use std::fs;
use std::net::Ipv4Addr;

/// The wildcard of `shop` covers it, but it belongs to `staging`.
pub(super) const STAGING: &str = "staging.shop.example.com";
pub(super) const TENANT: &str = "tenant.shop.example.com";
/// No app claims it, so it goes to `rest`.
pub(super) const UNCLAIMED: &str = "anything.example.net";

pub(super) const LIST_PATH: &str = "/internal/domains";
pub(super) const DNS_COMMAND: &str = "/usr/local/bin/dns-record";

/// The CA's limit leaves 50 orders for listed names.
pub(super) const ORDER_LIMIT: u32 = 60;

/// Each visit, and the app that must get it.
pub(super) const VISITS: [(Visit<'static>, &str); 7] = [
    (Visit::to(DOMAIN, "/page"), "shop"),
    (Visit::to(TENANT, "/page"), "shop"),
    (Visit::to(STAGING, "/page").with_password_of("staging"), "staging"),
    (Visit::to(DOMAIN, "/blog/post"), "blog"),
    (Visit::to(STAGING, "/blog").with_password_of("staging"), "blog"),
    (Visit::to(DOMAIN, "/admin").with_password_of("admin"), "admin"),
    (Visit::to(UNCLAIMED, "/page"), "rest"),
];

/// Each app, and the label that selects its hosts.
const APPS: [(&str, &str); 5] =
    [("shop", "prod"), ("staging", "test"), ("blog", "blog"), ("admin", "test"), ("rest", "rest")];
const LABELS: [&[&str]; 3] = [&["prod=yes", "rest=yes"], &["prod=yes", "blog=yes"], &["test=yes"]];

/// No certificate is renewed during the scene.
const LIFETIME_SECONDS: u32 = 90 * 24 * 3600;

pub(super) struct Sites {
    pub(super) ca: TestCa,
    pub(super) trust: Trust,
    pub(super) addresses: Vec<Ipv4Addr>,
}

/// A row of `relupctl domains`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct DomainJson {
    pub(super) name: String,
    pub(super) listed: bool,
    pub(super) state: String,
    pub(super) dns: String,
    pub(super) certificate: String,
    pub(super) text: String,
}

/// A request, and who sends it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Visit<'v> {
    pub(super) name: &'v str,
    pub(super) path: &'v str,
    /// The app whose password it has.
    pub(super) password_of: Option<&'v str>,
}

impl<'v> Visit<'v> {
    pub(super) const fn to(name: &'v str, path: &'v str) -> Self {
        Self { name, path, password_of: None }
    }

    pub(super) const fn with_password_of(self, app: &'v str) -> Self {
        Self { password_of: Some(app), ..self }
    }

    pub(super) fn authorization(self) -> Option<String> {
        let credentials = format!("visitor:{}", password(self.password_of?));
        Some(format!("Basic {}", BASE64.encode(credentials.as_bytes())))
    }
}

fn password(app: &str) -> String {
    format!("open-{app}")
}

fn ports(app: &str) -> String {
    let first = 4000 + 2 * APPS.iter().position(|(name, _)| *name == app).unwrap_or_default();
    format!("{first},{}", first + 1)
}

pub(super) fn spec(app: &str, order_limit: u32) -> String {
    let https = format!("accept_terms = true, directory = {:?}", TestCa::url());
    let private = r#"password = "{{secret.DOOR}}""#;
    let proxy = match app {
        "shop" => format!(
            "domains = [{DOMAIN:?}, \"*.{DOMAIN}\"]\ndomains_from = {LIST_PATH:?}\nrequest_log = true\n\
             https = {{ {https}, dns_command = [{DNS_COMMAND:?}], dns_secrets = [\"DNS_TOKEN\"], order_limit = {order_limit} }}"
        ),
        "staging" => format!("domains = [{STAGING:?}]\nhttps = {{ {https} }}\n{private}"),
        "blog" => format!("domains = [{DOMAIN:?}, {STAGING:?}]\npaths = [\"/blog\", \"/admin/help\"]"),
        "admin" => format!("domains = [{DOMAIN:?}, {STAGING:?}]\npaths = [\"/admin\"]\n{private}"),
        _ => String::new(),
    };
    let ports = ports(app);
    let label = APPS.iter().find(|(name, _)| *name == app).map_or("", |(_, label)| label);
    format!(
        r#"name = "{app}"
release = "shop"
root = "/opt/{app}"
user = "{app}"
nodes.labels.{label} = "yes"
service = {{ kind = "systemd", stop_grace = "5s" }}
environment = {{ PORT = "{{{{app.port}}}}", DATA = "/var/lib/relupd-app/{app}", SITE_NAME = "{app}" }}
health.check = [{{ name = "ready", http = "http://127.0.0.1:{{{{app.port}}}}/health", timeout = "10s" }}]
upgrade = {{ bake = "500ms" }}

[proxy]
ports = [{ports}]
{proxy}
"#
    )
}

impl Sites {
    pub(super) async fn deploy(hosts: &ContainerHosts, samples: &Samples) -> anyhow::Result<Self> {
        let ca = TestCa::with_lifetime(hosts.directory(), wall(), LIFETIME_SECONDS).await?;
        let addresses = Vec::from_iter(hosts.all().iter().map(|host| host.public_address()));
        // Each name points only to a host that does not run its app.
        TestCa::point(DOMAIN, &addresses[2..])?;
        TestCa::point(STAGING, &addresses[..1])?;
        for host in hosts.all() {
            ca.serve(host).await?;
        }
        app::prepare(hosts, samples, &[BASE, RESTARTED]).await?;
        let ctl = hosts.ctl(0)?;
        for (host, labels) in hosts.all().iter().zip(LABELS) {
            ctl.run(&[&["node", "label", host.name()], labels].concat()).await?;
            for (app, _) in APPS {
                host.run(&["relupctl", "app", "setup", app, "--proxy", "--close-ports", &ports(app)]).await?;
            }
            host.write(DNS_COMMAND, dns_command::SCRIPT)?;
            host.run(&["chmod", "755", DNS_COMMAND]).await?;
        }
        ctl.run_with_input(&["secrets", "set", "shop", "DNS_TOKEN"], dns_command::FAILS).await?;
        for app in ["staging", "admin"] {
            ctl.run_with_input(&["secrets", "set", app, "DOOR"], &password(app)).await?;
        }
        for (app, _) in APPS {
            hosts.apply(&spec(app, ORDER_LIMIT)).await?;
        }
        let first = APPS.map(async |(app, _)| {
            let rolled = ctl.roll(app, BASE).await?.summary;
            ensure!(
                rolled.phase == "completed",
                "the rollout of {app} is {}: {}",
                rolled.phase,
                rolled.reason
            );
            Ok(())
        });
        futures::future::try_join_all(first).await?;
        let sites = Self { trust: Trust::new(&ca.roots()?)?, ca, addresses };
        sites.list(hosts, "[]")?;
        for (visit, app) in VISITS.into_iter().filter(|(visit, _)| visit.name != TENANT) {
            sites.wait_for(visit, &format!("{app} {}", visit.path)).await?;
        }
        Ok(sites)
    }

    /// A client for this host, which uses HTTPS unless the name has no certificate.
    pub(super) fn client(&self, host: Ipv4Addr, name: &str) -> Client {
        Client::new((host, 80).into(), (name != UNCLAIMED).then_some(&self.trust)).for_domain(name)
    }

    pub(super) async fn send(&self, host: Ipv4Addr, visit: Visit<'_>) -> anyhow::Result<Reply> {
        let mut request = Request::get(visit.path).header("host", visit.name);
        if let Some(authorization) = visit.authorization() {
            request = request.header("authorization", authorization);
        }
        self.client(host, visit.name).send(Protocol::NewConnection, request.body(Body::default())?).await
    }

    /// Expects this body, or this status, from every host.
    pub(super) async fn expect(&self, visit: Visit<'_>, expected: &str) -> anyhow::Result<()> {
        for &host in &self.addresses {
            let reply = self.send(host, visit).await?;
            let is_expected =
                reply.status.to_string() == expected || (reply.status == 200 && reply.body == expected);
            ensure!(is_expected, "{visit:?} at {host} gets {reply:?} instead of {expected:?}");
        }
        Ok(())
    }

    pub(super) async fn wait_for(&self, visit: Visit<'_>, expected: &str) -> anyhow::Result<()> {
        let what = format!("every host responds to {visit:?} with {expected:?}");
        wait::until(&what, PATIENCE * 2, async || self.expect(visit, expected).await.map(Some)).await
    }

    /// Sets what `shop` replies at [`LIST_PATH`].
    pub(super) fn list(&self, hosts: &ContainerHosts, reply: &str) -> anyhow::Result<()> {
        for host in hosts.all().iter().filter(|host| host.is_on()) {
            let data = app::data(host)?;
            if data.exists() {
                fs::write(data.join("domains.new"), reply)?;
                fs::rename(data.join("domains.new"), data.join("domains.json"))?;
            }
        }
        Ok(())
    }
}

pub(super) async fn domains(hosts: &ContainerHosts, options: &[&str]) -> anyhow::Result<Vec<DomainJson>> {
    hosts.ctl(0)?.json(&[&["domains", "shop"], options].concat()).await
}

pub(super) async fn wait_for_domain(
    hosts: &ContainerHosts,
    name: &str,
    is_expected: impl Fn(&DomainJson) -> bool,
) -> anyhow::Result<DomainJson> {
    wait::until(&format!("{name} is as expected"), PATIENCE * 3, async || {
        let found = domains(hosts, &[]).await?.into_iter().find(|domain| domain.name == name);
        ensure!(found.as_ref().is_some_and(&is_expected), "it is {found:?}");
        Ok(found)
    })
    .await
}

/// The pid of each host's current worker, which a reload replaces.
pub(super) async fn workers(hosts: &ContainerHosts) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    for host in hosts.all() {
        all.push(
            host.run(&["pgrep", "--newest", "--uid", "relupd-proxy", "haproxy"]).await?.trim().to_owned(),
        );
    }
    Ok(all)
}
