//! The hosts of a run, from their boot to their removal.

use super::conditions::HostConditions;
use super::delay_relay::DelayRelay;
use super::host::{ContainerHost, Disks};
use super::image::Image;
use super::network::{self, PUBLIC_PORT};
use super::sandbox::Sandbox;
use super::ufw;
use crate::artifacts::Binaries;
use crate::calls::{Call, History, Recorder};
use crate::ctl::{Ctl, StatusJson};
use crate::wait;
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Longer than an election on a busy machine.
const SETTLE_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct ContainerHosts {
    sandbox: Sandbox,
    binaries: Binaries,
    package: PathBuf,
    hosts: Vec<ContainerHost>,
    recorder: Recorder,
    history: History,
    /// Relays that delay what a host sends, by host.
    pub(super) delayed: BTreeMap<usize, DelayRelay>,
    conditions: HostConditions,
    pub(crate) has_debian_lists: bool,
}

impl ContainerHosts {
    /// Boots this many hosts. The package is not installed yet.
    pub async fn boot(
        sandbox: Sandbox,
        image: &Image,
        package: &Path,
        binaries: Binaries,
        size: u8,
        disks: Disks,
    ) -> anyhow::Result<Self> {
        network::make_networks()?;
        let hosts = boot_new(image, sandbox.directory(), size, disks).await?;
        let (recorder, history) = Recorder::new();
        Ok(Self {
            sandbox,
            binaries,
            package: package.to_owned(),
            hosts,
            recorder,
            history,
            delayed: BTreeMap::new(),
            conditions: HostConditions::default(),
            has_debian_lists: image.has_debian_lists(),
        })
    }

    /// Call this once, before a scene starts. The conditions also apply to hosts that reboot or are replaced.
    pub async fn set_conditions(&mut self, conditions: HostConditions) -> anyhow::Result<()> {
        if let Some(round_trip) = conditions.round_trip {
            network::delay_clients(round_trip)?;
        }
        self.conditions = conditions;
        self.enable_ufw().await
    }

    #[must_use]
    pub const fn conditions(&self) -> &HostConditions {
        &self.conditions
    }

    async fn enable_ufw(&self) -> anyhow::Result<()> {
        if let Some(scope) = self.conditions.ufw {
            try_join_all(self.hosts.iter().map(|host| ufw::enable(host, scope))).await?;
        }
        Ok(())
    }

    /// Destroys every host with all its files, and boots bare ones with the same names and addresses.
    pub(crate) async fn replace_all(&mut self, image: &Image) -> anyhow::Result<()> {
        let size = u8::try_from(self.hosts.len())?;
        let directories: Vec<PathBuf> =
            self.hosts.iter().map(|host| self.directory().join(host.name())).collect();
        self.hosts.iter_mut().for_each(ContainerHost::cut_power);
        self.hosts.clear();
        directories.iter().try_for_each(std::fs::remove_dir_all)?;
        self.hosts = boot_new(image, self.sandbox.directory(), size, Disks::Small).await?;
        self.enable_ufw().await
    }

    /// Destroys one host with all its files, and boots a bare one with the same name and addresses.
    pub(crate) async fn reinstall(&mut self, index: usize, image: &Image) -> anyhow::Result<()> {
        let old = self.hosts.remove(index);
        let number = old.number();
        let directory = self.directory().join(old.name());
        drop(old);
        std::fs::remove_dir_all(directory)?;
        let mut host = ContainerHost::prepare(image, self.directory(), number, Disks::Small)?;
        host.power_on()?;
        host.wait_until_booted().await?;
        self.hosts.insert(index, host);
        Ok(())
    }

    #[must_use]
    pub fn all(&self) -> &[ContainerHost] {
        &self.hosts
    }

    pub fn host_mut(&mut self, index: usize) -> &mut ContainerHost {
        &mut self.hosts[index]
    }

    pub fn index_of(&self, name: &str) -> anyhow::Result<usize> {
        let found = self.hosts.iter().position(|host| host.name() == name);
        found.with_context(|| format!("there is no host {name:?}"))
    }

    #[must_use]
    pub fn package(&self) -> &Path {
        &self.package
    }

    #[must_use]
    pub fn relupctl(&self) -> &Path {
        &self.binaries.relupctl
    }

    #[must_use]
    pub const fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    #[must_use]
    pub fn directory(&self) -> &Path {
        self.sandbox.directory()
    }

    /// relupctl of this build, on the host's own socket.
    pub fn ctl(&self, index: usize) -> anyhow::Result<Ctl> {
        let socket = self.hosts[index].path("/run/relupd/relupd.sock")?;
        Ok(Ctl::new(&self.binaries.relupctl, &socket).recorded(self.recorder.clone()))
    }

    /// Calls of relupctl that have ended since the last time.
    pub fn take_history(&mut self) -> Vec<Call> {
        self.history.take()
    }

    /// Public addresses of the app, host by host.
    #[must_use]
    pub fn apps(&self) -> Vec<(String, SocketAddr)> {
        let at = |host: &ContainerHost| SocketAddr::from((host.public_address(), PUBLIC_PORT));
        self.hosts.iter().map(|host| (host.name().to_owned(), at(host))).collect()
    }

    /// Waits until every host sees all of them alive, and a leader.
    pub async fn wait_until_settled(&self) -> anyhow::Result<StatusJson> {
        let size = self.hosts.len();
        wait::until(&format!("every host sees {size} nodes alive"), SETTLE_PATIENCE, async || {
            let mut seen = None;
            for index in 0..size {
                let status = self.ctl(index)?.status().await?;
                let alive = status.cluster.nodes.iter().filter(|node| node.liveness == "alive").count();
                ensure!(alive == size, "{} sees {alive} alive", self.hosts[index].name());
                ensure!(!status.cluster.leader.is_empty(), "{} sees no leader", self.hosts[index].name());
                seen = Some(status);
            }
            Ok(seen)
        })
        .await
    }

    /// The last journal lines of relupd, the proxy and the app, for hosts that are on.
    pub async fn journals(&self) -> String {
        let mut text = String::new();
        for host in self.hosts.iter().filter(|host| host.is_on()) {
            for unit in ["relupd", "relupd-proxy", "relupd-app@shop", "relupd-app-b@shop", "relupd-app@hello"]
            {
                text += &format!("-- {} {unit}\n{}\n", host.name(), host.journal(unit).await);
            }
        }
        text
    }

    /// The last lines of every host's console.
    #[must_use]
    pub fn consoles(&self) -> String {
        let last = |host: &ContainerHost| {
            let text = std::fs::read_to_string(host.console()).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            format!("-- console of {}\n{}\n", host.name(), lines[lines.len().saturating_sub(8)..].join("\n"))
        };
        self.hosts.iter().map(last).collect()
    }

    /// Stops every host and removes its files.
    pub fn end(mut self) -> anyhow::Result<()> {
        for host in &mut self.hosts {
            host.cut_power();
        }
        drop(self.hosts);
        self.sandbox.remove_run()
    }
}

async fn boot_new(image: &Image, run: &Path, size: u8, disks: Disks) -> anyhow::Result<Vec<ContainerHost>> {
    let mut hosts = Vec::new();
    for number in 1..=size {
        let mut host = ContainerHost::prepare(image, run, number, disks)?;
        host.power_on()?;
        hosts.push(host);
    }
    for host in &mut hosts {
        host.wait_until_booted().await?;
    }
    Ok(hosts)
}
