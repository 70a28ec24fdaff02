//! A generated web app of the size of a Phoenix app, in a developer's checkout with `init`'s spec.

use super::over_ssh::FILES;
use crate::artifacts::Samples;
use crate::checkout::{Checkout, GREETING, SPEC};
use crate::hosts::rig::{ContainerHosts, ssh_access};
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use std::fs;
use std::path::Path;

/// Makes relupd wait for health as the playbook does: it polls without a pause, and continues at the first success.
const WITHOUT_WAITS: &str =
    "upgrade.bake = '0s'\nhealth = { interval = '200ms', healthy_after = 1, unhealthy_after = 20 }";

/// Where `relupctl deploy` builds it.
pub(super) const RELEASE: &str = "_build/relupd/rel/hello";

pub(super) struct LargeApp {
    pub(super) checkout: Checkout,
    /// As `init` wrote it, with an HTTP check.
    pub(super) default_spec: String,
}

impl LargeApp {
    /// Its committed spec has no bakes.
    pub(super) async fn generate(home: &Path, relupctl: &Path) -> anyhow::Result<Self> {
        let checkout = Checkout::empty(home, &std::path::absolute(relupctl)?)?;
        let with_cowboy = std::path::absolute(Samples::proxied().await?.archive("1.0.0"))?;
        let generate = format!(
            "cp -r '{FILES}'/app/. .; git init -q; elixir generate.exs
             tar -xf '{}' -C vendor --strip-components=1 --wildcards 'lib/cow*' 'lib/ranch*'",
            with_cowboy.display()
        );
        checkout.shell(&generate).await?;
        checkout.expect(0, "init").await?;
        checkout.set_keys("health.check = [{ http = 'http://127.0.0.1:{{app.port}}/health' }]")?;
        checkout.set_keys("build.ships = ['priv/static']")?;
        let default_spec = fs::read_to_string(checkout.directory.join(SPEC))?;
        ensure!(default_spec.contains("[[task]]") && default_spec.contains("[proxy]"), "{default_spec}");
        checkout.set_keys(WITHOUT_WAITS)?;
        checkout.commit("Greet visitors").await?;
        Ok(Self { checkout, default_spec })
    }

    /// Sets up the hosts over ssh, and deploys the first release.
    pub(super) async fn deploy_to(hosts: &ContainerHosts) -> anyhow::Result<Self> {
        let mut app = Self::generate(&hosts.directory().join("developer"), hosts.relupctl()).await?;
        let setup = ssh_access::grant(hosts, &mut app.checkout).await?;
        app.checkout.expect(0, &setup).await?;
        app.checkout.expect(0, "deploy --yes").await?;
        Ok(app)
    }

    pub(super) async fn size(&self) -> anyhow::Result<[Figure; 2]> {
        let modules = self.checkout.shell(&format!("find {RELEASE} -name '*.beam' | wc -l")).await?;
        let bytes: f64 = self.checkout.shell(&format!("du -sb {RELEASE} | cut -f1")).await?.parse()?;
        Ok([
            Figure::some("large_app_modules", modules.parse()?),
            Figure::measured("large_app_mb", bytes / 1e6, "MB"),
        ])
    }

    /// Changes one line, and returns the new greeting. The edits are numbered from 1.
    pub(super) async fn edit(&self, number: usize) -> anyhow::Result<String> {
        let greeting = format!("Hello {number}");
        self.checkout.edit(GREETING, &format!("Hello {}", number - 1), &greeting)?;
        self.checkout.commit("Change the greeting").await?;
        Ok(greeting)
    }

    /// Runs a deploy, which must be hot, and returns its output.
    pub(super) async fn deploy_hot(&self, command: &str) -> anyhow::Result<String> {
        let output = self.checkout.expect(0, command).await?;
        ensure!(output.contains("1 file changed") && output.contains("(hot)"), "{output}");
        Ok(output)
    }
}

/// Reads the time of the build from a deploy's output.
pub(super) fn build_seconds(output: &str) -> anyhow::Result<f64> {
    let seconds = output.lines().find_map(|line| line.split_once("... ")?.1.strip_suffix('s')?.parse().ok());
    seconds.with_context(|| format!("no build time in {output}"))
}
