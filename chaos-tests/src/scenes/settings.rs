//! A new version comes with a new port, and one node cannot run with both.

use super::rollouts::{REQUEST_PATIENCE, SceneContext, expect_phase, in_order};
use crate::cluster::SpecConfig;
use crate::http::TakenAddress;
use crate::load::LoadClient;
use crate::report::Figure;
use anyhow::{Context as _, bail, ensure};

/// Rolls 0.2.0 out over 0.1.0, together with another port. Something else has that port on the second node, so every
/// node rolls back to its version and its port. `spec` is the one that was applied last.
pub async fn revert_version_and_port(
    context: &SceneContext,
    spec: &SpecConfig,
) -> anyhow::Result<Vec<Figure>> {
    let cluster = &context.cluster;
    let before = context.snapshots().await?;
    let (old, port) = (cluster.apps(), cluster.another_app_port()?);
    let new = cluster.apps_at(port);
    apply(context, &SpecConfig { port: Some(port), ..spec.clone() }).await?;
    let plan = context.plan(0, "0.2.0").await?;
    ensure!(plan.steps.iter().all(|step| step.method == "restart"), "no hot upgrade can change a port");
    let order = in_order(context, &plan)?;
    let [first, second, third] = order[..] else {
        bail!("the plan has {} nodes instead of three", order.len())
    };
    let name = |index: usize| cluster.members()[index].name();
    let taken = TakenAddress::take(new[second].1).await?;

    let both = old.iter().zip(&new).map(|((node, old), (_, new))| (node.clone(), vec![*old, *new]));
    let load = LoadClient::follow(&both.collect::<Vec<_>>(), &context.load_log("port"), REQUEST_PATIENCE)?;
    let (rollout, code) = context.carry_out(0, &plan).await?;
    context.wait_until_all_run("0.1.0").await?;
    let record = load.stop().await?;
    drop(taken);
    expect_phase(&rollout, "reverted")?;
    ensure!(code == 3, "`rollout watch` of a reverted rollout exits with {code}");

    let after = context.snapshots().await?;
    let mut back = 0;
    for ((_, app), snapshot) in old.iter().zip(&after) {
        let variable = snapshot.process.environment().remove("PORT").context("a VM without a port")?;
        back += u64::from(snapshot.info.version == "0.1.0" && variable == app.port().to_string());
    }
    let moved = record.versions(name(first)) == ["0.1.0", "0.2.0"];
    ensure!(moved, "0.2.0 never answered on {}, at its new port", name(first));
    ensure!(before[third].is_same_vm(&after[third]), "the VM on {} was restarted", name(third));
    let lost = record.failures().iter().filter(|(node, _)| *node == name(third)).count() as u64;
    // Otherwise the port would still wait for the next plan.
    apply(context, spec).await?;
    Ok(vec![
        Figure::exactly("nodes_back_on_version_and_port", back, 3),
        Figure::exactly("requests_lost_on_untouched_nodes", lost, 0),
    ])
}

async fn apply(context: &SceneContext, spec: &SpecConfig) -> anyhow::Result<()> {
    let ctl = context.cluster.ctl(0);
    let path = context.cluster.write_spec(spec)?;
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await.map(drop)
}
