//! Checks which Debian a host runs, and where its packages come from.

use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::image::Suite;
use anyhow::ensure;

/// Debian lists more than 60,000 packages, and a repository made for a test lists a few hundred at most.
const MIN_PACKAGES: usize = 50_000;

/// Returns the version of HAProxy, which relupctl must have installed.
pub(super) async fn check(host: &ContainerHost, suite: Suite) -> anyhow::Result<String> {
    let suite = suite.name();
    let system = host.run(&["cat", "/etc/os-release"]).await?;
    ensure!(
        system.contains(&format!("VERSION_CODENAME={suite}\n")),
        "the host does not run {suite}:\n{system}"
    );

    let sources =
        host.run(&["apt-get", "indextargets", "--format", "$(ORIGIN) $(CODENAME) $(TRUSTED)"]).await?;
    ensure!(
        sources.trim() == format!("Debian {suite} yes"),
        "apt does not use only Debian's signed list: {sources:?}"
    );
    let listed = host.run(&["apt-cache", "pkgnames"]).await?.lines().count();
    ensure!(listed >= MIN_PACKAGES, "apt knows only {listed} packages, so its list is not Debian's");

    // Downloading shows that the mirror has the files that apt chooses for a builder, without the time to unpack them.
    host.run(&["apt-get", "-qq", "install", "--download-only", "--no-install-recommends", "buildah"]).await?;
    host.run(&["dpkg-query", "--show", "--showformat=${Version}", "haproxy"]).await
}
