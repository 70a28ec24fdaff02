//! Three apps with a wildcard certificate on one host, and curl to visit them.

use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::scenes::proxy::app::{self, BASE, PATIENCE};
use crate::wait;
use anyhow::ensure;
use std::fs;
use std::path::PathBuf;
use tokio::process::Command;

/// Each app, and its only port.
pub(super) const APPS: [(&str, u16); 3] = [(APP, 4000), ("blog", 4001), ("wiki", 4002)];

pub(super) struct TestSite<'h> {
    pub(super) hosts: &'h ContainerHosts,
    pub(super) host: &'h ContainerHost,
    pub(super) ctl: Ctl,
    certificate: PathBuf,
}

/// The app always has the domain `APP.example.com`. `lines` are added to `[proxy]`.
pub(super) fn spec((app, port): (&str, u16), domains: &[String], lines: &str) -> String {
    let domains = [&[format!("{app}.example.com")], domains].concat();
    format!(
        r#"name = "{app}"
release = "{APP}"
environment = {{ IP = "0.0.0.0", PORT = "{port}", DATA = "/var/lib/relupd-app/{app}" }}
health = {{ interval = "500ms", check = [{{ http = "http://127.0.0.1:{port}/health", timeout = "10s" }}] }}
upgrade = {{ bake = "500ms", hold_drain = "1s" }}

[proxy]
domains = {domains:?}
request_log = {}
{lines}
"#,
        app == APP
    )
}

impl<'h> TestSite<'h> {
    pub(super) async fn deploy(hosts: &'h ContainerHosts, samples: &Samples) -> anyhow::Result<Self> {
        app::prepare(hosts, samples, &[BASE]).await?;
        let certificate = hosts.directory().join("certificate.pem");
        let signed = rcgen::generate_simple_self_signed(["*.example.com".to_owned()])?;
        fs::write(&certificate, signed.cert.pem() + &signed.signing_key.serialize_pem())?;
        let site = Self { hosts, host: &hosts.all()[0], ctl: hosts.ctl(0)?, certificate };
        for (app, port) in APPS {
            site.host.run(&["relupctl", "app", "setup", app]).await?;
            hosts.apply(&spec((app, port), &[], "")).await?;
            let rolled = site.ctl.roll(app, BASE).await?.summary;
            ensure!(
                rolled.phase == "completed",
                "the rollout of {app} is {}: {}",
                rolled.phase,
                rolled.reason
            );
            let file = site.certificate.to_string_lossy();
            site.ctl.run(&["app", "certificate", "set", app, "--certificate", &file]).await?;
            site.wait_for(&[&format!("https://{app}.example.com/port")], &format!("{port} 200")).await?;
        }
        Ok(site)
    }

    /// Prints each response as its body, a space and its status, followed by the target of a redirect. The requests
    /// share a connection. Without `--retry`, curl repeats only what the server claims not to have processed.
    pub(super) async fn curl_all(&self, requests: &[&[&str]]) -> anyhow::Result<String> {
        let mut curl = Command::new("curl");
        curl.arg("--disable");
        for (index, arguments) in requests.iter().enumerate() {
            if index > 0 {
                curl.arg("--next");
            }
            curl.args(["--silent", "--noproxy", "*", "--max-time", "120"]);
            curl.args(["--write-out", " %{http_code} %{redirect_url}"]);
            curl.arg("--cacert").arg(&self.certificate).args(*arguments);
            // This applies unless the arguments name another address.
            curl.arg("--connect-to").arg(format!("::{}:", self.host.public_address()));
        }
        let output = curl.kill_on_drop(true).output().await?;
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    pub(super) async fn expect(&self, arguments: &[&str], end: &str) -> anyhow::Result<()> {
        let printed = self.curl_all(&[arguments]).await?;
        let url = arguments.last().unwrap_or(&"");
        ensure!(
            printed.ends_with(end),
            "for {url}, curl prints `{printed:.300}`, which should end in `{end:.300}`"
        );
        Ok(())
    }

    pub(super) async fn wait_for(&self, arguments: &[&str], end: &str) -> anyhow::Result<()> {
        wait::until("the site responds as expected", PATIENCE, async || {
            self.expect(arguments, end).await.map(Some)
        })
        .await
    }

    /// The argument with which curl uploads these bytes.
    pub(super) fn upload_of(&self, body: &[u8]) -> anyhow::Result<String> {
        let file = self.hosts.directory().join("upload");
        fs::write(&file, body)?;
        Ok(format!("@{}", file.display()))
    }
}
