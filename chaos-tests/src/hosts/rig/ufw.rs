//! Sets up ufw as most guides for a new server do: deny by default, limit ssh, and allow the web.

use super::host::{CLUSTER_INTERFACE, ContainerHost};
use anyhow::Context as _;
use clap::ValueEnum;

/// Sample apps without the proxy listen on these ports, and so do the proxies that ours is compared with.
const SAMPLE_PORTS: &str = "4000:4299,7000,8080,8081/tcp";

/// The networks that ufw filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UfwScope {
    /// Also allow the cluster network and the sample apps' ports
    Public,
    /// Allow only ssh, HTTP and HTTPS, even between hosts
    All,
}

/// Installs and enables ufw. Its rules survive a reboot.
pub(crate) async fn enable(host: &ContainerHost, scope: UfwScope) -> anyhow::Result<()> {
    install(host).await.context("cannot install ufw; boot an image with Debian's package lists")?;
    host.run(&["ufw", "default", "deny", "incoming"]).await?;
    host.run(&["ufw", "limit", "ssh"]).await?;
    host.run(&["ufw", "allow", "80,443/tcp"]).await?;
    match scope {
        UfwScope::Public => {
            host.run(&["ufw", "allow", "in", "on", CLUSTER_INTERFACE]).await?;
            host.run(&["ufw", "allow", SAMPLE_PORTS]).await?;
        }
        UfwScope::All => {}
    }
    host.run(&["ufw", "--force", "enable"]).await.map(drop)
}

async fn install(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&["apt-get", "-qq", "update"]).await?;
    host.run(&["apt-get", "-qq", "install", "--no-install-recommends", "ufw"]).await?;
    // relupctl must still find the empty lists of a new server.
    host.run(&["find", "/var/lib/apt/lists", "-type", "f,l", "-delete"]).await.map(drop)
}
