//! The packages that the hosts are upgraded to, and the key that signs them.

use crate::artifacts::Binaries;
use crate::hosts::rig::{ContainerHosts, packages};
use crate::report::Show;
use anyhow::ensure;
use std::fs;
use std::path::PathBuf;

/// Labels of the packages. `OLD` contains whichever released version the hosts began with.
pub(super) const OLD: &str = "0.1.0-2";
pub(super) const NEXT: &str = "0.1.0-3";
pub(super) const BROKEN: &str = "0.1.0-4";

pub(super) struct Packages {
    directory: PathBuf,
    pub(super) old: PathBuf,
    pub(super) next: PathBuf,
    broken: PathBuf,
    pub(super) key: String,
}

impl Packages {
    pub(super) fn make(hosts: &ContainerHosts, next: &Binaries) -> anyhow::Result<Self> {
        let directory = hosts.directory().join("packages");
        fs::create_dir_all(&directory)?;
        let old = packages::build_package_as(hosts.binaries(), OLD, &directory)?;
        let next = packages::build_package_as(next, NEXT, &directory)?;
        let broken = packages::build_broken_package(&old, BROKEN, &directory)?;
        let key = directory.join("key.pem").to_string_lossy().into_owned();
        Ok(Self { directory, old, next, broken, key })
    }

    pub(super) fn path(&self, version: &str) -> String {
        let path = match version {
            OLD => &self.old,
            NEXT => &self.next,
            _ => &self.broken,
        };
        path.to_string_lossy().into_owned()
    }
}

/// Hosts that trust no key must refuse, and name the remedy.
pub(super) async fn refuse_without_trust(
    hosts: &ContainerHosts,
    packages: &Packages,
    show: Show,
) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    ctl.run(&["upgrade", "new-key", &packages.key]).await?;
    let refused =
        ctl.expect_refusal(&["cluster", "upgrade", &packages.path(OLD), "--key", &packages.key]).await?;
    ensure!(refused.contains("relupctl upgrade trust"), "the refusal names no remedy: {refused}");
    show.confirmed("hosts without a trusted key refuse, and name the command to run");
    Ok(())
}

pub(super) async fn trust(hosts: &ContainerHosts, packages: &Packages) -> anyhow::Result<()> {
    let public = hosts.ctl(0)?.run(&["upgrade", "key", "--key", &packages.key]).await?.stdout;
    for host in hosts.all() {
        host.write("/root/ada.pem", &public)?;
        host.run(&["relupctl", "upgrade", "trust", "/root/ada.pem"]).await?;
    }
    let ctl = hosts.ctl(0)?;
    let other = packages.directory.join("other.pem").to_string_lossy().into_owned();
    ctl.run(&["upgrade", "new-key", &other]).await?;
    let refused = ctl.expect_refusal(&["cluster", "upgrade", &packages.path(OLD), "--key", &other]).await?;
    ensure!(
        refused.contains("does not trust the signing key"),
        "unexpected answer to a foreign key: {refused}"
    );
    Ok(())
}
