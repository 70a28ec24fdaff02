//! Certificates behind a CDN. An HAProxy stands in for Cloudflare, with the behaviour that its documentation describes.

use super::ca::{self, TestCa};
use super::site::{self, wait_for_certificate, wait_until_served};
use crate::hosts::rig::{ContainerHosts, network};
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::hosts::scenes::proxy::client::{Body, Client, Protocol};
use crate::hosts::scenes::proxy::tls::Trust;
use crate::wait;
use anyhow::{Context as _, ensure};
use hyper::Request;
use relupd_sys::program::haproxy;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

const FLEXIBLE: &str = "flexible.example.com";
const FULL: &str = "full.example.com";

/// The stand-in listens here. It connects to a host's public address, and so comes from [`ca::ADDRESS`].
const EDGE: Ipv4Addr = network::harness_address();

#[derive(Clone, Copy)]
enum EncryptionMode {
    Flexible,
    FullStrict,
    FullStrictAlwaysHttps,
}

struct StandInCdn {
    directory: PathBuf,
    origin: Ipv4Addr,
    process: Option<Child>,
}

impl StandInCdn {
    fn new(hosts: &ContainerHosts, ca: &TestCa) -> anyhow::Result<Self> {
        let directory = hosts.directory().join("cdn");
        fs::create_dir(&directory)?;
        fs::write(directory.join("edge.pem"), ca.sign("*.example.com", 4000)?)?;
        fs::write(directory.join("roots.pem"), ca.roots()?)?;
        Ok(Self { directory, origin: hosts.all()[0].public_address(), process: None })
    }

    async fn run(&mut self, mode: EncryptionMode) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill().await?;
        }
        fs::write(self.directory.join("cdn.cfg"), configuration(mode, self.origin))?;
        let program = haproxy().context("haproxy is not installed; run `deploy/setup.sh integration`")?;
        let mut command = Command::new(program);
        command.args(["-f", "cdn.cfg"]).current_dir(&self.directory).kill_on_drop(true);
        command.stderr(File::create(self.directory.join("cdn.log"))?);
        self.process = Some(command.spawn().context("cannot start the CDN")?);
        let connects = async || Ok(TcpStream::connect((EDGE, 443)).await.ok().map(drop));
        wait::until("the CDN listens", PATIENCE, connects).await
    }
}

fn configuration(mode: EncryptionMode, origin: Ipv4Addr) -> String {
    let rules = match mode {
        EncryptionMode::Flexible => "",
        EncryptionMode::FullStrict => "use_backend encrypted if { ssl_fc }",
        EncryptionMode::FullStrictAlwaysHttps => {
            "http-request redirect scheme https code 301 unless { ssl_fc }\n use_backend encrypted"
        }
    };
    format!(
        "defaults
             mode http
             retries 0
             timeout connect 2s
             timeout client 30s
             timeout server 30s
         frontend edge
             bind {EDGE}:80
             bind {EDGE}:443 ssl crt edge.pem
             http-request set-header x-forwarded-for %[src]
             http-request set-header x-forwarded-proto %[ssl_fc,iif(https,http)]
             http-after-response set-header cf-ray 0123456789abcdef-TST
             {rules}
             default_backend plain
         backend plain
             server origin {origin}:80
         backend encrypted
             server origin {origin}:443 ssl verify required ca-file roots.pem sni req.hdr(host),field(1,:) no-ssl-reuse\n"
    )
}

/// Restores the usual spec afterwards.
pub(super) async fn play(hosts: &ContainerHosts, ca: &TestCa, trust: &Trust) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    let mut cdn = StandInCdn::new(hosts, ca)?;
    TestCa::point(FLEXIBLE, &[EDGE])?;
    TestCa::point(FULL, &[EDGE])?;

    // The certificate waits, so the site keeps working.
    cdn.run(EncryptionMode::Flexible).await?;
    hosts.apply(&spec(&[FLEXIBLE], false)).await?;
    let held = wait_for_certificate(&ctl, FLEXIBLE, |found| found.text.contains("redirect loop")).await?;
    ensure!(held.state == "pending" && held.text.contains("Full (strict)"), "{held:?}");
    wait_for_status(trust, FLEXIBLE, 200).await?;

    // The guide's spec gets the certificate without a loop.
    hosts.apply(&spec(&[FLEXIBLE], true)).await?;
    wait_until_served(hosts, trust, &[FLEXIBLE], &[]).await?;
    wait_for_status(trust, FLEXIBLE, 200).await?;

    // A loop that starts later is reported, and the guide's mode ends it.
    hosts.apply(&spec(&[FLEXIBLE], false)).await?;
    wait_for_status(trust, FLEXIBLE, 308).await?;
    let reports_loop = async || {
        let status = ctl.run(&["status"]).await?.stdout;
        Ok(status.contains("visitors get a redirect loop: Cloudflare").then_some(()))
    };
    wait::until("status reports the loop", PATIENCE * 2, reports_loop).await?;
    cdn.run(EncryptionMode::FullStrictAlwaysHttps).await?;
    wait_for_status(trust, FLEXIBLE, 200).await?;

    // A new domain's challenge is redirected to a port that has no certificate for it.
    hosts.apply(&spec(&[FLEXIBLE, FULL], true)).await?;
    let failed = wait_for_certificate(&ctl, FULL, |found| found.retry_at.is_some()).await?;
    ensure!(
        failed.text.contains("Always Use HTTPS") && !failed.text.contains("point the domain"),
        "{failed:?}"
    );
    cdn.run(EncryptionMode::FullStrict).await?;
    wait_until_served(hosts, trust, &[FULL], &[]).await?;
    wait_for_status(trust, FULL, 200).await?;
    hosts.apply(&site::spec()).await
}

fn spec(domains: &[&str], trusts_cdn: bool) -> String {
    let mut spec = site::spec();
    for domain in domains {
        spec = spec.replace("domains = [", &format!("domains = [{domain:?}, "));
    }
    if trusts_cdn {
        spec = spec.replace("trusted = [", &format!("trusted = [\"{}\", ", ca::ADDRESS));
    }
    spec
}

/// Visits the site through the CDN, over HTTPS.
async fn wait_for_status(trust: &Trust, domain: &str, status: u16) -> anyhow::Result<()> {
    let client = Client::new((EDGE, 443).into(), Some(trust));
    wait::until(&format!("a visitor of {domain} gets {status}"), PATIENCE, async || {
        let request = Request::get("/hello").header("host", domain).body(Body::default())?;
        let reply = client.send(Protocol::NewConnection, request).await?;
        ensure!(reply.status == status, "{reply:?}");
        Ok(Some(()))
    })
    .await
}
