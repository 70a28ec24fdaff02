//! The app with automatic certificates, as its clients and its operator see it.

use super::ca::TestCa;
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::{self, PATIENCE};
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol, Reply};
use crate::hosts::scenes::proxy::tls::Trust;
use crate::wait;
use hyper::Request;
use jiff::Timestamp;
use serde::Deserialize;
use std::net::SocketAddr;

/// The first points to all hosts, and each of the others to one.
pub(super) const REACHABLE: [&str; 4] = [DOMAIN, "n1.example.com", "n2.example.com", "n3.example.com"];
pub(super) const WITHOUT_ADDRESS: &str = "new.example.com";
pub(super) const ELSEWHERE: &str = "elsewhere.example.com";

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct CertificateJson {
    pub(super) domain: String,
    pub(super) state: String,
    pub(super) renews_at: Option<Timestamp>,
    pub(super) retry_at: Option<Timestamp>,
    pub(super) text: String,
}

/// The harness has two addresses, and connects from the trusted one only to the hosts' cluster addresses.
pub(super) fn spec() -> String {
    let domains = [&REACHABLE[..], &[WITHOUT_ADDRESS, ELSEWHERE]].concat();
    let (trusted, ca) = (crate::hosts::rig::network::harness_address(), TestCa::url());
    let spec = app::spec("overlap", "");
    let others = spec.lines().filter(|line| !line.starts_with("proxy"));
    format!(
        "{}\n[proxy]\ndomains = {domains:?}\ntrusted = [\"{trusted}\"]\nhttps = {{ accept_terms = true, directory = {ca:?} }}\n",
        Vec::from_iter(others).join("\n")
    )
}

pub(super) async fn wait_for_certificate(
    ctl: &Ctl,
    domain: &str,
    is_expected: impl Fn(&CertificateJson) -> bool,
) -> anyhow::Result<CertificateJson> {
    wait::until(&format!("the certificate for {domain} is as expected"), PATIENCE, async || {
        let all: Vec<CertificateJson> = ctl.json(&["app", "certificate", "list", APP]).await?;
        let found = all.into_iter().find(|certificate| certificate.domain == domain);
        anyhow::ensure!(found.as_ref().is_some_and(&is_expected), "it is {found:?}");
        Ok(found)
    })
    .await
}

pub(super) async fn renew(ctl: &Ctl) -> anyhow::Result<()> {
    ctl.run(&["app", "certificate", "renew", APP]).await.map(drop)
}

/// The certificate for each domain, which all hosts must agree on.
pub(super) async fn served(
    hosts: &ContainerHosts,
    trust: &Trust,
    domains: &[&str],
) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut all = Vec::new();
    for domain in domains {
        let mut found = Vec::new();
        for host in hosts.all() {
            found.push(trust.certificate(host.public_address(), domain).await?);
        }
        found.dedup();
        anyhow::ensure!(found.len() == 1, "the hosts serve different certificates for {domain}");
        all.extend(found);
    }
    Ok(all)
}

pub(super) async fn wait_until_served(
    hosts: &ContainerHosts,
    trust: &Trust,
    domains: &[&str],
    instead_of: &[Vec<u8>],
) -> anyhow::Result<Vec<Vec<u8>>> {
    wait::until(&format!("every host serves a new certificate for {domains:?}"), PATIENCE * 2, async || {
        let found = served(hosts, trust, domains).await?;
        Ok(found.iter().all(|certificate| !instead_of.contains(certificate)).then_some(found))
    })
    .await
}

/// A request over plain HTTP, which claims to have come over HTTPS.
pub(super) async fn forwarded(address: SocketAddr, domain: &str, path: &str) -> anyhow::Result<Reply> {
    let request = Request::get(path).header("host", domain).header("x-forwarded-proto", "https");
    Client::new(address, None).send(Protocol::NewConnection, request.body(Body::default())?).await
}

/// The pids of each host's proxy and VM. A reload replaces the proxy's worker.
pub(super) async fn processes(hosts: &ContainerHosts) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    for host in hosts.all() {
        all.push(host.run(&["sh", "-ec", "pgrep --newest haproxy; pgrep beam.smp"]).await?);
    }
    Ok(all)
}
