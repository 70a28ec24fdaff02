//! How long a hot deploy to three hosts takes with the spec that `relupctl init` writes.

use super::Benchmarks;
use crate::checkout::{Checkout, GREETING, SPEC};
use crate::cluster::LocalCluster;
use crate::report::{Figure, RunReport};
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;

pub(super) const THREE_HOSTS: &str = "default_deploy_three_hosts_s";
pub(super) const BASELINE: &str = "default_deploy_three_hosts_baseline_s";

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let directory = bench.directory.join("default-deploy");
    let mut cluster = LocalCluster::prepare(&directory, bench.binaries.clone(), 3)?;
    cluster.form().await?;
    let mut checkout = Checkout::of_hello(&directory.join("developer"), &bench.binaries.relupctl).await?;
    cluster.ctl(0).socket().clone_into(&mut checkout.socket);
    checkout.expect(0, "init").await?;

    // The three daemons share a machine, so each needs its own root and address. `init` finds no port in this project,
    // and asks for a health check. Its rounds are part of what users wait for.
    let (root, port) = (directory.display(), cluster.another_app_port()?);
    let spec = format!(
        r#"root = "{root}/{{{{node.name}}}}/opt/hello"
environment = {{ ADDRESS = "{{{{node.address}}}}", PORT = "{port}" }}
{}
[[health.check]]
tcp = "{{{{node.address}}}}:{port}"
"#,
        std::fs::read_to_string(checkout.directory.join(SPEC))?
    );

    checkout.write(SPEC, &with_upgrade(&spec, "canary = 0\nmax_in_flight = 3\nbake = \"0s\""))?;
    checkout.commit("Add a spec").await?;
    checkout.expect(0, "deploy --yes").await?;

    report.push(Figure::at_most(THREE_HOSTS, deploy_a_change(&checkout, &spec).await?, "s", 50.0));
    let baseline = deploy_a_change(&checkout, &with_upgrade(&spec, "bake = \"30s\"")).await?;
    report.push(Figure::measured(BASELINE, baseline, "s"));
    Ok(())
}

/// The spec with these lines instead of its bakes.
fn with_upgrade(spec: &str, lines: &str) -> String {
    let kept = spec.lines().filter(|line| !line.starts_with("canary_bake ="));
    Vec::from_iter(kept.map(|line| if line.starts_with("bake =") { lines } else { line })).join("\n")
}

/// Returns the seconds that the deploy took, without the build.
async fn deploy_a_change(checkout: &Checkout, spec: &str) -> anyhow::Result<f64> {
    checkout.write(SPEC, spec)?;
    checkout.edit(GREETING, "visitor", "dear visitor")?;
    checkout.commit("Change the greeting").await?;
    let began = monotonic();
    let output = checkout.expect(0, "deploy --yes").await?;
    let took = monotonic().since(began).as_secs_f64();
    ensure!(output.contains("Hot upgrade") && output.contains("on 3 nodes"), "{output}");
    let built =
        output.lines().find_map(|line| line.split_once("... ")?.1.strip_suffix('s')?.parse::<f64>().ok());
    Ok(took - built.context("no build time")?)
}
