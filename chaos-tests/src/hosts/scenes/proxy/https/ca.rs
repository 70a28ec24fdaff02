//! Pebble, its DNS server, and an HAProxy in front of it for what pebble cannot do: fail, limit the rate, and offer
//! renewal information. All of them run in the harness's network namespace.

use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{network, sandbox};
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::wait;
use anyhow::{Context as _, ensure};
use jiff::{SignedDuration, Timestamp};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use relupd_sys::program::haproxy;
use serde_json::json;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// The harness's address on the public network.
pub(crate) const ADDRESS: Ipv4Addr = network::public_address(254);

/// relupd renews a certificate after a twentieth of this at the earliest.
const LIFETIME_SECONDS: u32 = 1200;

pub(super) const RETRY_AFTER: SignedDuration = SignedDuration::from_hours(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behaviour {
    Normal,
    Down,
    LimitsOrders,
    /// Issues certificates, but never responds to their download.
    Stalls,
    WantsRenewals,
}

pub(crate) struct TestCa {
    directory: PathBuf,
    /// Signs the certificate of the CA's API, and those that an operator brings.
    own_root: CertifiedIssuer<'static, KeyPair>,
    /// The time that the CA normally suggests for all renewals.
    pub(super) suggested: Timestamp,
    front: Option<Child>,
    _servers: [Child; 2],
}

impl TestCa {
    pub(crate) async fn start(directory: &Path, now: Timestamp) -> anyhow::Result<Self> {
        Self::with_lifetime(directory, now, LIFETIME_SECONDS).await
    }

    /// Its certificates are valid for this many seconds.
    pub(crate) async fn with_lifetime(
        directory: &Path,
        now: Timestamp,
        lifetime: u32,
    ) -> anyhow::Result<Self> {
        let directory = directory.join("ca");
        fs::create_dir(&directory)?;
        let mut root = CertificateParams::default();
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        root.distinguished_name.push(DnType::CommonName, "Test root");
        let own_root = CertifiedIssuer::self_signed(root, KeyPair::generate()?)?;
        fs::write(directory.join("api.pem"), sign(&own_root, &ADDRESS.to_string(), 4000)?)?;
        let config = json!({ "pebble": {
            "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80, "tlsPort": 443,
            "certificate": "api.pem", "privateKey": "api.pem", "certificateValidityPeriod": lifetime,
        }});
        fs::write(directory.join("pebble.json"), config.to_string())?;
        let dns = format!(
            "-dns01={ADDRESS}:53 -management=127.0.0.1:8055 -http01= -https01= -tlsalpn01= -defaultIPv4= -defaultIPv6="
        );
        // Three bad nonces in a row would fail an attempt by chance.
        let pebble = format!(
            "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -strict -config pebble.json -dnsserver {ADDRESS}:53"
        );
        let servers = [
            spawn(&directory, "dns", "pebble-challtestsrv", &dns)?,
            spawn(&directory, "pebble", "env", &pebble)?,
        ];
        for port in [8055, 14000, 15000] {
            wait_for_port(Ipv4Addr::LOCALHOST, port).await?;
        }
        let suggested = Timestamp::from_second(now.as_second() + i64::from(lifetime) * 3 / 4)?;
        let mut ca = Self { directory, own_root, suggested, front: None, _servers: servers };
        ca.behave(Behaviour::Normal).await?;
        Ok(ca)
    }

    pub(crate) fn url() -> String {
        format!("https://{ADDRESS}/dir")
    }

    /// Makes a host use this DNS server, and trust only this CA.
    pub(crate) async fn serve(&self, host: &ContainerHost) -> anyhow::Result<()> {
        host.run(&["sh", "-ec", "rm -f /etc/resolv.conf; mkdir -p /etc/ssl/certs"]).await?;
        host.write("/etc/resolv.conf", &format!("nameserver {ADDRESS}\n"))?;
        host.write("/etc/ssl/certs/ca-certificates.crt", &self.own_root.pem())
    }

    /// What clients have to trust, as PEM.
    pub(crate) fn roots(&self) -> anyhow::Result<String> {
        Ok(curl(&["--insecure", "https://127.0.0.1:15000/roots/0"])? + &self.own_root.pem())
    }

    pub(crate) fn point(domain: &str, addresses: &[Ipv4Addr]) -> anyhow::Result<()> {
        let record = json!({ "host": domain, "addresses": addresses }).to_string();
        curl(&["--data", &record, "http://127.0.0.1:8055/add-a"]).map(drop)
    }

    /// Gives this address to every name that has no other.
    pub(crate) fn point_all_others(address: Ipv4Addr) -> anyhow::Result<()> {
        curl(&["--data", &json!({ "ip": address }).to_string(), "http://127.0.0.1:8055/set-default-ipv4"])
            .map(drop)
    }

    pub(crate) fn set_text(name: &str, value: &str) -> anyhow::Result<()> {
        let record = json!({ "host": name, "value": value }).to_string();
        curl(&["--data", &record, "http://127.0.0.1:8055/set-txt"]).map(drop)
    }

    /// A certificate and its key, as an operator would bring them.
    pub(super) fn sign(&self, name: &str, until_year: i32) -> anyhow::Result<String> {
        sign(&self.own_root, name, until_year)
    }

    /// How many orders pebble has accepted, and how many certificates it has issued.
    pub(crate) fn counts(&self) -> anyhow::Result<[usize; 2]> {
        let log = fs::read_to_string(self.directory.join("pebble.log"))?;
        Ok(["Added order", "Issued certificate serial"].map(|line| log.matches(line).count()))
    }

    pub(super) async fn behave(&mut self, behaviour: Behaviour) -> anyhow::Result<()> {
        if let Some(mut front) = self.front.take() {
            front.kill().await?;
        }
        let rule = match behaviour {
            Behaviour::Down => return Ok(()),
            Behaviour::Normal | Behaviour::WantsRenewals => String::new(),
            Behaviour::Stalls => "http-request tarpit if { path_beg /certZ/ }".to_owned(),
            Behaviour::LimitsOrders => {
                let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many new orders" });
                respond(429, &problem, RETRY_AFTER, "/order-plz")
            }
        };
        let start =
            if behaviour == Behaviour::WantsRenewals { Timestamp::UNIX_EPOCH } else { self.suggested };
        let window =
            json!({ "suggestedWindow": { "start": start, "end": start + SignedDuration::from_secs(1) } });
        let at = |path: &str| format!("https://{ADDRESS}/{path}");
        let urls = json!({
            "newNonce": at("nonce-plz"), "newAccount": at("sign-me-up"), "newOrder": at("order-plz"), "renewalInfo": at("ari"),
        });
        let [urls, window] =
            [(urls, "/dir"), (window, "/ari/")].map(|(body, path)| respond(200, &body, RETRY_AFTER, path));
        // Pebble can deadlock if it handles two requests at once.
        let config = format!(
            "listen ca\n mode http\n bind {ADDRESS}:443 ssl crt api.pem\n timeout tarpit 10m\n {rule}\n {urls}\n {window}\n \
             server pebble 127.0.0.1:14000 ssl verify none maxconn 1\n"
        );
        fs::write(self.directory.join("front.cfg"), config)?;
        let program = haproxy().context("haproxy is not installed; run `deploy/setup.sh integration`")?;
        self.front = Some(spawn(
            &self.directory,
            "front",
            &std::path::absolute(program)?.to_string_lossy(),
            "-f front.cfg",
        )?);
        wait_for_port(ADDRESS, 443).await
    }
}

fn respond(status: u16, body: &serde_json::Value, retry_after: SignedDuration, path: &str) -> String {
    let seconds = retry_after.as_secs();
    format!(
        "http-request return status {status} content-type application/json string '{body}' hdr retry-after {seconds} \
         if {{ path_beg {path} }}"
    )
}

fn sign(root: &CertifiedIssuer<'static, KeyPair>, name: &str, until_year: i32) -> anyhow::Result<String> {
    let (mut params, key) = (CertificateParams::new([name.to_owned()])?, KeyPair::generate()?);
    params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
    Ok(params.signed_by(&key, root)?.pem() + &key.serialize_pem())
}

fn spawn(directory: &Path, name: &str, program: &str, arguments: &str) -> anyhow::Result<Child> {
    ensure!(sandbox::has_tool("pebble"), "pebble is not installed; run `deploy/setup.sh integration`");
    let log = File::create(directory.join(format!("{name}.log")))?;
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(directory).stdout(log.try_clone()?).stderr(log);
    command.kill_on_drop(true).spawn().with_context(|| format!("cannot start {program}"))
}

async fn wait_for_port(address: Ipv4Addr, port: u16) -> anyhow::Result<()> {
    let connects = async || Ok(TcpStream::connect((address, port)).await.ok().map(drop));
    wait::until(&format!("the CA listens on port {port}"), PATIENCE, connects).await
}

fn curl(arguments: &[&str]) -> anyhow::Result<String> {
    sandbox::run_tool(
        "curl",
        &[&["--silent", "--show-error", "--fail", "--noproxy", "*"], arguments].concat(),
    )
}
