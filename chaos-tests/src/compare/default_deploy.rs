//! What a developer waits for with the spec that `init` writes: one line of a large app changes, and is deployed to three
//! distant hosts that have visitors.

use super::large_app::{LargeApp, build_seconds};
use crate::checkout::SPEC;
use crate::hosts::rig::{ContainerHosts, PUBLIC_PORT};
use crate::http;
use crate::report::{Figure, RunReport, Show};
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use relupd_sys::clock::monotonic;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const TARGET_S: f64 = 30.0;

/// Fifty requests a second for each host.
const REQUEST_EVERY: Duration = Duration::from_millis(20);

/// The oldest OTP that tells which functions have run. Newer ones cannot load the app's Cowboy.
const TOOLCHAIN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/conda/otp-27");

pub(super) async fn play(hosts: &ContainerHosts) -> anyhow::Result<RunReport> {
    let home = hosts.directory().join("developer");
    let programs =
        Path::new(TOOLCHAIN).join("bin").canonicalize().context("run `deploy/setup.sh compare`")?;
    std::fs::create_dir_all(home.join("bin"))?;
    for program in ["elixir", "erl", "erlc", "escript", "mix"] {
        std::os::unix::fs::symlink(programs.join(program), home.join("bin").join(program))?;
    }
    let app = LargeApp::deploy_to(hosts).await?;
    app.checkout.write(SPEC, &app.default_spec)?;
    let output = app.checkout.expect(0, "deploy --yes").await?;
    ensure!(output.contains("not built again"), "{output}");
    app.edit(1).await?;

    let visitors =
        try_join_all(hosts.all().iter().map(|host| visit((host.cluster_address(), PUBLIC_PORT).into())));
    let began = monotonic();
    let output = tokio::select! {
        output = app.deploy_hot("deploy --yes") => output?,
        Err(error) = visitors => return Err(error),
    };
    let seconds = monotonic().since(began).as_secs_f64() - build_seconds(&output)?;
    Show::Stdout.block(&output);
    ensure!(output.contains("the canary ran 1 of 1 changed function"), "{output}");
    let mut report = RunReport::default();
    report.push(Figure::cost("default_deploy_three_hosts_s", seconds, "s").with_target(TARGET_S));
    Ok(report)
}

/// Returns only if a request fails.
async fn visit(address: SocketAddr) -> anyhow::Result<()> {
    let mut turns = tokio::time::interval(REQUEST_EVERY);
    loop {
        turns.tick().await;
        let response = http::get(address, "/").await?;
        ensure!(response.status == 200, "{address} has responded with {response:?}");
    }
}
