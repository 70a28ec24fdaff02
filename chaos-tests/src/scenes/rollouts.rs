//! The first installation, a hot upgrade, and rollouts that fail.

use crate::artifacts::Samples;
use crate::cluster::{APP, LocalCluster, SpecConfig};
use crate::ctl::{PlanJson, RolloutJson};
use crate::load::{LoadClient, LoadRecord};
use crate::report::Figure;
use crate::wait;
use crate::witness::AppSnapshot;
use anyhow::{Context as _, ensure};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Health needs several rounds of checks, and has to be reported.
const HEALTH_PATIENCE: Duration = Duration::from_secs(60);

/// A busy machine may be slow to answer, but must not lose a request.
pub(super) const REQUEST_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct SceneContext {
    pub cluster: LocalCluster,
    pub samples: Samples,
}

impl SceneContext {
    pub(super) async fn plan(&self, at: usize, version: &str) -> anyhow::Result<PlanJson> {
        self.cluster.ctl(at).plan(APP, version).await
    }

    /// Starts a plan, and waits for the end of its rollout. Also returns the exit code of `rollout watch`.
    pub(super) async fn carry_out(&self, at: usize, plan: &PlanJson) -> anyhow::Result<(RolloutJson, i32)> {
        let ctl = self.cluster.ctl(at);
        let id = ctl.start(plan).await?;
        let code = ctl.watch(&id).await?.code;
        Ok((ctl.rollout(&id).await?, code))
    }

    pub(super) async fn snapshots(&self) -> anyhow::Result<Vec<AppSnapshot>> {
        AppSnapshot::take_all(&self.cluster.apps()).await
    }

    pub(super) fn load(&self, scene: &str) -> anyhow::Result<LoadClient> {
        LoadClient::start_within(&self.cluster.apps(), &self.load_log(scene), REQUEST_PATIENCE)
    }

    pub(super) fn load_log(&self, scene: &str) -> PathBuf {
        self.cluster.directory().join(format!("load-{scene}.log"))
    }

    /// Waits until relupd reports this version as running, permanent and healthy on every node.
    pub async fn wait_until_all_run(&self, version: &str) -> anyhow::Result<()> {
        let what = format!("every node runs {version} permanently, and is healthy");
        wait::until(&what, HEALTH_PATIENCE, async || {
            let status = self.cluster.ctl(0).status().await?;
            for member in self.cluster.members() {
                let instance = status.instance(member.name(), APP)?;
                let settled = instance.permanent == version && instance.running == version;
                ensure!(settled && instance.health == "healthy", "on {}: {instance:?}", member.name());
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until relupd reports the app on a node as healthy.
    pub async fn wait_until_healthy(&self, index: usize) -> anyhow::Result<()> {
        let name = self.cluster.members()[index].name();
        wait::until(&format!("{APP} on {name} is healthy"), HEALTH_PATIENCE, async || {
            let status = self.cluster.ctl(index).status().await?;
            Ok((status.instance(name, APP)?.health == "healthy").then_some(()))
        })
        .await
    }
}

/// Fails if a request failed or a count was lost.
fn check_load(record: &LoadRecord) -> anyhow::Result<()> {
    let failures = record.failures();
    if let Some((node, why)) = failures.first() {
        anyhow::bail!(
            "{} of {} requests failed, the first on {node}: {why}",
            failures.len(),
            record.requests()
        );
    }
    ensure!(record.counters_lost() == 0, "{} counts were lost", record.counters_lost());
    Ok(())
}

pub(super) fn expect_phase(rollout: &RolloutJson, phase: &str) -> anyhow::Result<()> {
    let summary = &rollout.summary;
    ensure!(
        summary.phase == phase,
        "rollout {} is {} instead of {phase}: {}",
        summary.id,
        summary.phase,
        summary.reason
    );
    Ok(())
}

/// Indexes of the nodes, in the order of a plan.
pub(super) fn in_order(context: &SceneContext, plan: &PlanJson) -> anyhow::Result<Vec<usize>> {
    plan.order()
        .into_iter()
        .map(|name| context.cluster.index_of(name))
        .collect::<Result<_, _>>()
        .context("the plan names an unknown node")
}

/// Starts every daemon, creates a cluster on the first one, and lets the others join.
pub async fn form_cluster(context: &mut SceneContext) -> anyhow::Result<()> {
    for index in 0..context.cluster.members().len() {
        context.cluster.start_daemon(index).await?;
    }
    let ctl = context.cluster.ctl(0);
    ctl.run(&["cluster", "init"]).await?;
    for index in 1..context.cluster.members().len() {
        let token = ctl.token().await?;
        let there = context.cluster.ctl(index);
        there.run(&["cluster", "join", &token]).await?;
        let again = there.try_run(&["cluster", "join", &token]).await?;
        ensure!(again.code == 1, "a token was accepted twice");
    }
    context.cluster.wait_until_settled().await?;
    ctl.run(&["cluster", "status"]).await?;
    Ok(())
}

/// Pushes these versions, applies the spec, and installs the first version on nodes that have none.
pub async fn install_first(
    context: &SceneContext,
    spec: &SpecConfig,
    versions: &[&str],
) -> anyhow::Result<()> {
    let ctl = context.cluster.ctl(0);
    for version in versions {
        let archive = context.samples.archive(version);
        ctl.run(&["release", "push", &archive.to_string_lossy()]).await?;
    }
    ctl.run(&["release", "list"]).await?;
    let spec = context.cluster.write_spec(spec)?;
    ctl.run(&["app", "apply", &spec.to_string_lossy()]).await?;
    let version = *versions.first().context("no version to install")?;
    let plan = context.plan(0, version).await?;
    ensure!(plan.steps.iter().all(|step| step.method == "first"), "something was installed before");
    let (rollout, code) = context.carry_out(0, &plan).await?;
    expect_phase(&rollout, "completed")?;
    ensure!(code == 0, "`rollout watch` of a completed rollout exits with {code}");
    ctl.run(&["app", "list"]).await?;
    for snapshot in context.snapshots().await? {
        ensure!(snapshot.info.version == version, "{} answers", snapshot.info.version);
    }
    context.wait_until_all_run(version).await?;
    Ok(())
}

/// Rolls 0.2.0 out over 0.1.0, hot and under load. No client may notice.
pub async fn upgrade_hot(context: &SceneContext) -> anyhow::Result<Vec<Figure>> {
    let before = context.snapshots().await?;
    let load = context.load("hot")?;
    let plan = context.plan(1, "0.2.0").await?;
    ensure!(plan.steps.iter().all(|step| step.method == "hot"), "not every node is upgraded hot");
    let (rollout, code) = context.carry_out(1, &plan).await?;
    let record = load.stop().await?;
    expect_phase(&rollout, "completed")?;
    ensure!(code == 0, "`rollout watch` of a completed rollout exits with {code}");

    let after = context.snapshots().await?;
    let restarts = before.iter().zip(&after).filter(|(before, after)| !before.is_same_vm(after)).count();
    for (before, after) in before.iter().zip(&after) {
        ensure!(after.info.version == "0.2.0", "{} answers", after.info.version);
        let changes = after.code_changes_since(before);
        ensure!(changes == (1, 0), "the state was migrated {changes:?} times (up, down) instead of once");
        ensure!((before.info.layout, after.info.layout) == (1, 2), "the state does not have the new layout");
    }
    context.wait_until_all_run("0.2.0").await?;
    Ok(vec![
        Figure::some("hot_upgrade_requests", record.requests()),
        Figure::exactly("hot_upgrade_failed_requests", record.failures().len() as u64, 0),
        Figure::exactly("counters_lost", record.counters_lost(), 0),
        Figure::exactly("vm_restarts_in_hot_upgrade", restarts as u64, 0),
        Figure::measured("hot_upgrade_outage_ms", record.longest_gap().as_secs_f64() * 1000.0, "ms"),
    ])
}

/// Rolls out 0.3.0, which fails its health checks on the second node. Both nodes roll back to 0.2.0.
pub async fn revert_unhealthy_release(context: &SceneContext) -> anyhow::Result<Vec<Figure>> {
    let before = context.snapshots().await?;
    let load = context.load("unhealthy")?;
    let plan = context.plan(0, "0.3.0").await?;
    let order = in_order(context, &plan)?;
    let [first, second, third] = order[..] else {
        anyhow::bail!("the plan has {} nodes instead of three", order.len())
    };
    let name = |index: usize| context.cluster.members()[index].name();
    // Only 0.3.0 looks for this file.
    fs::write(context.cluster.unhealthy_file(second), "")?;
    let (rollout, code) = context.carry_out(0, &plan).await?;
    let record = load.stop().await?;
    fs::remove_file(context.cluster.unhealthy_file(second))?;
    expect_phase(&rollout, "reverted")?;
    ensure!(code == 3, "`rollout watch` of a reverted rollout exits with {code}");
    let ctl = context.cluster.ctl(0);
    ctl.run(&["quarantine", "list"]).await?;
    ctl.expect_refusal(&["plan", APP, "0.3.0"]).await?;
    ensure!(!ctl.status().await?.quarantines.is_empty(), "0.3.0 is not quarantined");

    let after = context.snapshots().await?;
    let mut hot = 0;
    for index in [first, second] {
        let (before, after) = (&before[index], &after[index]);
        ensure!(after.info.version == "0.2.0", "{} answers on {}", after.info.version, name(index));
        let back = before.is_same_vm(after) && after.code_changes_since(before) == (1, 1);
        hot += u64::from(back);
    }
    let versions = record.versions(name(third));
    let untouched = before[third].is_same_vm(&after[third])
        && after[third].code_changes_since(&before[third]) == (0, 0)
        && versions == ["0.2.0"];
    let halted = untouched && record.versions(name(second)) == ["0.2.0", "0.3.0"];
    let back = |index| record.last_of(name(index), "0.3.0").context("0.3.0 never answered there");
    ensure!(back(second)? < back(first)?, "{} rolled back before {}", name(first), name(second));
    context.wait_until_all_run("0.2.0").await?;
    check_load(&record)?;
    Ok(vec![
        Figure::exactly("bad_release_halted", u64::from(halted), 1),
        Figure::exactly("nodes_reverted_hot", hot, 2),
        Figure::exactly("untouched_nodes_touched", u64::from(!untouched), 0),
    ])
}

/// Rolls out 0.3.1, whose `code_change` crashes. OTP restarts the VM on the permanent release, 0.2.0.
pub async fn crash_code_change(context: &SceneContext) -> anyhow::Result<Vec<Figure>> {
    let before = context.snapshots().await?;
    let load = context.load("code-change-crashes")?;
    let plan = context.plan(2, "0.3.1").await?;
    let order = in_order(context, &plan)?;
    let (rollout, code) = context.carry_out(2, &plan).await?;
    let record = load.stop().await?;
    expect_phase(&rollout, "reverted")?;
    ensure!(code == 3, "`rollout watch` of a reverted rollout exits with {code}");
    ensure!(!rollout.summary.reason.is_empty(), "the rollout gives no reason");
    let ctl = context.cluster.ctl(2);
    ctl.run(&["rollout", "why", &rollout.summary.id]).await?;

    let after = context.snapshots().await?;
    for snapshot in &after {
        ensure!(snapshot.info.version == "0.2.0", "{} answers", snapshot.info.version);
    }
    let crashed = order[0];
    let recovered = before[crashed].info.boot != after[crashed].info.boot;
    for &index in &order[1..] {
        let name = context.cluster.members()[index].name();
        ensure!(before[index].is_same_vm(&after[index]), "the VM on {name} was restarted");
        let failed = record.failures().iter().filter(|(node, _)| *node == name).count();
        ensure!(failed == 0, "{failed} requests failed on {name}, where nothing happened");
    }
    context.wait_until_all_run("0.2.0").await?;
    Ok(vec![Figure::exactly("code_change_crash_recovered", u64::from(recovered), 1)])
}

/// Long enough for an election on a busy machine.
const ELECTION: Duration = Duration::from_secs(60);

/// Rolls hot from 0.2.0 to 0.1.0, and kills the leader's daemon while a node bakes.
pub async fn kill_leader(context: &mut SceneContext) -> anyhow::Result<Vec<Figure>> {
    let before = context.snapshots().await?;
    let load = context.load("leader-dies")?;
    let old = context.cluster.ctl(0).status().await?.leader()?.to_owned();
    let leader = context.cluster.index_of(&old)?;
    let survivor = (leader + 1) % context.cluster.members().len();
    let plan = context.plan(survivor, "0.1.0").await?;
    let ctl = context.cluster.ctl(survivor);
    let id = ctl.start(&plan).await?;
    let second_bakes =
        |rollout: &RolloutJson| rollout.nodes.get(1).is_some_and(|second| second.step == "baking");
    ctl.wait_for_rollout(&id, "the second node bakes", second_bakes).await?;

    let baking = plan.order()[1].to_owned();
    context.cluster.kill_daemon(leader)?;
    wait::until("another node leads", ELECTION, async || {
        let status = ctl.status().await?;
        Ok(status.leader().is_ok_and(|name| name != old).then_some(()))
    })
    .await?;
    // If the killed daemon is on the node that bakes, no other daemon can report that node's health.
    if baking != old {
        ctl.wait_for_rollout(&id, "the second node is done", |rollout| !second_bakes(rollout)).await?;
    }
    context.cluster.start_daemon(leader).await?;
    let code = ctl.watch(&id).await?.code;
    let rollout = ctl.rollout(&id).await?;
    let record = load.stop().await?;
    expect_phase(&rollout, "completed")?;
    ensure!(code == 0, "`rollout watch` of a completed rollout exits with {code}");
    context.cluster.wait_until_settled().await?;
    ctl.run(&["cluster", "status"]).await?;

    let after = context.snapshots().await?;
    let completed = after.iter().all(|snapshot| snapshot.info.version == "0.1.0");
    let mut twice = 0;
    for (before, after) in before.iter().zip(&after) {
        ensure!(before.is_same_vm(after), "a VM was restarted");
        let (up, down) = after.code_changes_since(before);
        ensure!(down >= 1, "the state was never migrated down");
        twice += up + down - 1;
    }
    context.wait_until_all_run("0.1.0").await?;
    check_load(&record)?;
    Ok(vec![
        Figure::exactly("leader_kill_rollout_completed", u64::from(completed), 1),
        Figure::exactly("steps_run_twice", twice, 0),
    ])
}
