//! The sample app, deployed with `init`, `setup` and `deploy`.

use crate::artifacts::Samples;
use crate::checkout::Checkout;
use crate::cluster::APP;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, ssh_access};
use crate::hosts::scenes::proxy::app::{self, BASE, VMS_LOG};
use crate::hosts::scenes::proxy::client::{DOMAIN, get};
use crate::report::Show;
use crate::wait;
use anyhow::{bail, ensure};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

/// Longer than the back-off after a crash loop, and than a replacement.
pub(super) const PATIENCE: Duration = Duration::from_secs(240);

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/sample/proxied");

pub(super) struct DeployedSite<'h> {
    pub(super) hosts: &'h mut ContainerHosts,
    pub(super) checkout: Checkout,
    samples: &'h Samples,
    pub(super) show: Show,
}

impl<'h> DeployedSite<'h> {
    pub(super) async fn deploy(
        hosts: &'h mut ContainerHosts,
        samples: &'h Samples,
        show: Show,
    ) -> anyhow::Result<Self> {
        let mut checkout =
            Checkout::empty(&hosts.directory().join("developer"), &std::path::absolute(hosts.relupctl())?)?;
        checkout.shell(&format!("cp -r '{SOURCES}'/. .")).await?;
        let setup = ssh_access::grant(hosts, &mut checkout).await?;
        let site = Self { hosts, checkout, samples, show };
        site.run(0, "init").await?;
        // init cannot know the sample's data directory and health path.
        site.checkout.set_keys(&format!(
            "environment.DATA = '/var/lib/relupd-app/{APP}'\n\
             health.check = [{{ http = 'http://127.0.0.1:{{{{app.port}}}}/health' }}]"
        ))?;
        site.run(0, &setup).await?;
        site.deploy_version(0, BASE).await?;
        Ok(site)
    }

    /// Runs relupctl, which must exit with `code`.
    pub(super) async fn run(&self, code: i32, arguments: &str) -> anyhow::Result<String> {
        self.show.prompt("developer", &[arguments]);
        self.checkout.expect(code, arguments).await.inspect(|output| self.show.block(output))
    }

    pub(super) async fn deploy_version(&self, code: i32, version: &str) -> anyhow::Result<String> {
        self.run(
            code,
            &format!("deploy --yes {}", std::path::absolute(self.samples.archive(version))?.display()),
        )
        .await
    }

    pub(super) fn host(&self, index: usize) -> &ContainerHost {
        &self.hosts.all()[index]
    }

    /// Where visitors reach the host.
    pub(super) fn address(&self, index: usize) -> SocketAddr {
        self.addresses()[index]
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.hosts.apps().into_iter().map(|(_, address)| address).collect()
    }

    pub(super) async fn get(&self, index: usize, path: &str) -> anyhow::Result<String> {
        Ok(get(self.hosts.apps()[index].1, DOMAIN, path).await?.body)
    }

    /// The unit that runs the app, and the VM's pid on its host.
    pub(super) async fn vm(&self, index: usize) -> anyhow::Result<(String, String)> {
        for unit in [format!("relupd-app@{APP}"), format!("relupd-app-b@{APP}")] {
            let pid = self.host(index).unit(&unit, "MainPID").await?;
            if pid != "0" {
                return Ok((unit, pid));
            }
        }
        bail!("no VM runs on {}", self.host(index).name())
    }

    pub(super) async fn signal(&self, index: usize, signal: &str) -> anyhow::Result<()> {
        let (_, pid) = self.vm(index).await?;
        self.host(index).run(&["kill", "-s", signal, &pid]).await.map(drop)
    }

    /// A log that the app writes, from all hosts.
    pub(super) fn log(&self, name: &str) -> anyhow::Result<String> {
        self.hosts
            .all()
            .iter()
            .map(|host| Ok(app::read_log(&app::data(host)?, name).unwrap_or_default()))
            .collect()
    }

    /// The number of VMs that have started so far.
    pub(super) fn starts(&self) -> anyhow::Result<u64> {
        Ok(self.log(VMS_LOG)?.matches("start ").count() as u64)
    }

    /// Without its database, the app fails its health checks, but still serves its other pages.
    pub(super) fn set_database(&self, index: usize, is_up: bool) -> anyhow::Result<()> {
        for version in [BASE, app::HOT] {
            let file = app::data(self.host(index))?.join(format!("unhealthy-{version}"));
            if is_up { relupd_sys::durable::remove_if_exists(&file) } else { fs::write(file, "") }?;
        }
        Ok(())
    }

    pub(super) async fn wait_for_note(&self, part: &str) -> anyhow::Result<()> {
        wait::until(&format!("status says {part:?}"), PATIENCE, async || {
            let notes = self.hosts.ctl(0)?.status().await?.cluster.notes;
            ensure!(notes.iter().any(|note| note.contains(part)), "{notes:#?}");
            Ok(Some(()))
        })
        .await
    }

    /// Waits until the host's own instance gets its requests, or until it does not.
    pub(super) async fn wait_until_local(&self, index: usize, is_local: bool) -> anyhow::Result<()> {
        let name = self.host(index).name();
        let what = format!("{name} {}", if is_local { "serves" } else { "forwards" });
        wait::until(&what, PATIENCE, async || {
            let served_by = tokio::time::timeout(Duration::from_secs(2), self.get(index, "/host")).await??;
            Ok(((served_by == name) == is_local).then_some(()))
        })
        .await
    }

    pub(super) async fn wait_until_recovered(&self) -> anyhow::Result<()> {
        for index in 0..self.hosts.all().len() {
            self.set_database(index, true)?;
            self.wait_until_local(index, true).await?;
        }
        app::wait_until_healthy(self.hosts).await?;
        wait::until("all proxies reach each other", PATIENCE, async || {
            let notes = self.hosts.ctl(0)?.status().await?.cluster.notes.join("\n");
            ensure!(!notes.contains("fail over") && !notes.contains("forwards"), "{notes}");
            Ok(Some(()))
        })
        .await
    }
}
