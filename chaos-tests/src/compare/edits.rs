//! What a developer waits for: one line of a large app changes, and is deployed to three distant hosts.

use super::large_app::{LargeApp, RELEASE, build_seconds};
use super::over_ssh::{Deployer, OverSsh};
use super::percentile::percentile;
use crate::hosts::rig::{APP_PORT, ContainerHosts, PUBLIC_PORT};
use crate::report::{Figure, RunReport, Show};
use crate::{http, wait};
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::time::Duration;

const EDITS: usize = 5;
const RATIO_TARGET: f64 = 0.18;

const PATIENCE: Duration = Duration::from_secs(300);

const ENVIRONMENT: &str = "RELEASE_DISTRIBUTION=none\nRELEASE_TMP=/var/lib/shop\nLANG=C.UTF-8\n";
const START: &str = "#!/bin/sh\nexec \"$1/bin/hello\" start\n";

/// The tools take turns on the same hosts, each with its own copy of the app.
pub(super) async fn play(hosts: &ContainerHosts) -> anyhow::Result<RunReport> {
    let ansible = OverSsh::set_up(hosts, Deployer::Ansible).await?;
    for host in hosts.all() {
        host.write("/etc/shop.env", ENVIRONMENT)?;
        host.write("/usr/local/bin/start-shop", START)?;
    }
    let app = LargeApp::deploy_to(hosts).await?;
    by_ansible(hosts, &app, &ansible, "Hello 0").await?;

    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for number in 1..=EDITS {
        let greeting = app.edit(number).await?;
        let (served, output) =
            tokio::try_join!(until_served(hosts, PUBLIC_PORT, &greeting), app.deploy_hot("deploy --yes"))?;
        Show::Stdout.block(&output);
        ours.push(served - build_seconds(&output)?);
        theirs.push(by_ansible(hosts, &app, &ansible, &greeting).await?);
    }
    let mut report = RunReport::default();
    report.note(format!("edits: relupd took {ours:.1?} s, and Ansible {theirs:.1?} s"));
    let ours = percentile(&ours, 50);
    let theirs = percentile(&theirs, 50);
    report.extend(app.size().await?);
    report.extend([
        Figure::cost("edit_relupd_s", ours, "s"),
        Figure::measured("edit_ansible_s", theirs, "s"),
        Figure::cost("edit_ratio_to_ansible", ours / theirs, "times").with_target(RATIO_TARGET),
    ]);
    Ok(report)
}

/// Deploys the last build. Making its archive counts as a part of that build.
async fn by_ansible(
    hosts: &ContainerHosts,
    app: &LargeApp,
    ansible: &OverSsh<'_>,
    greeting: &str,
) -> anyhow::Result<f64> {
    app.checkout.shell(&format!("tar -czf ../hello.tar.gz -C {RELEASE} .")).await?;
    let deploying = async {
        let deployed =
            ansible.run(&app.checkout.home.join("hello.tar.gz"), &greeting.replace(' ', "-")).await?;
        ensure!(deployed.status.success(), "cannot deploy: {deployed:?}");
        Ok(())
    };
    Ok(tokio::try_join!(until_served(hosts, APP_PORT, greeting), deploying)?.0)
}

/// Returns the seconds that it has waited. It asks on the private network, which adds no delay.
async fn until_served(hosts: &ContainerHosts, port: u16, greeting: &str) -> anyhow::Result<f64> {
    let began = monotonic();
    for host in hosts.all() {
        let address = (host.cluster_address(), port).into();
        let serves = async || Ok((http::get(address, "/").await?.body == greeting).then_some(()));
        wait::steadily(&format!("{address} says {greeting:?}"), PATIENCE, serves).await?;
    }
    Ok(monotonic().since(began).as_secs_f64())
}
