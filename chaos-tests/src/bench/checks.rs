//! The CPU time that a node spends on a hot deploy of an app with `runtime.exs`, relative to one boot of that app.

use super::benchmarks::Benchmarks;
use super::timings::Timings;
use crate::checkout::{Checkout, GREETING, SPEC, quick_spec};
use crate::cluster::LocalCluster;
use crate::report::{Figure, RunReport};
use crate::witness::Usage;
use anyhow::{Context as _, ensure};

pub(super) const CPU: &str = "deploy_check_cpu_ratio";

const ROUNDS: usize = 7;

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let directory = bench.directory.join("checks");
    let mut cluster = LocalCluster::prepare(&directory, bench.binaries.clone(), 1)?;
    cluster.form().await?;
    let daemon = cluster.members()[0].pid().context("the daemon has exited")?;
    let mut checkout = Checkout::of_hello(&directory.join("developer"), &bench.binaries.relupctl).await?;
    cluster.ctl(0).socket().clone_into(&mut checkout.socket);
    let root = format!("root = \"{}/n1/opt/hello\"", directory.display());
    checkout.write(SPEC, &quick_spec(&root, cluster.another_app_port()?))?;
    checkout.configure_at_boot("config :hello, port: System.fetch_env!(\"PORT\")").await?;
    checkout.expect(0, "deploy --yes").await?;

    let [mut boots, mut deploys, mut helpers] = [(); 3].map(|()| Timings::default());
    for number in 0..ROUNDS {
        // Each deploy is the first of its VM, so that it cannot gain from an earlier one.
        checkout.expect(0, "app restart --yes --watch").await?;
        let vm = checkout.expect(0, "app rpc String.to_integer(System.pid)").await?;
        let vm = vm.split_whitespace().find_map(|word| word.parse().ok()).context("no process id")?;
        let (booted, before) = (usage(vm)?, usage(daemon)?);
        boots.push((booted.cpu_seconds + booted.children_cpu_seconds) * 1000.0);

        checkout.edit(GREETING, "visitor", &format!("{number} visitor"))?;
        checkout.commit("Change the greeting").await?;
        let output = checkout.expect(0, "deploy --yes").await?;
        ensure!(output.contains("Hot upgrade"), "{output}");
        let after = usage(daemon)?;
        let in_helpers = after.children_cpu_seconds - before.children_cpu_seconds;
        let in_vm = usage(vm)?.cpu_seconds - booted.cpu_seconds;
        helpers.push(in_helpers * 1000.0);
        deploys.push((in_helpers + in_vm + after.cpu_seconds - before.cpu_seconds) * 1000.0);
    }
    let [boot, deploy, helpers] = [boots, deploys, helpers].map(|timings| timings.percentile(50));
    report.push(Figure::cost(CPU, deploy / boot, "times"));
    report.note(format!(
        "{CPU}: a boot takes {boot:.0} ms, and a deploy {deploy:.0} ms, of which {helpers:.0} ms in helper processes"
    ));
    Ok(())
}

fn usage(pid: u32) -> anyhow::Result<Usage> {
    Usage::of(pid).with_context(|| format!("process {pid} has exited"))
}
