//! Rollouts under load and faults, an operator's commands during a rollout, and plans and rollouts that the
//! state of the cluster does not allow.

use crate::support::{TestCluster, assert_says, bakes_for_a_while, quick};
use anyhow::ensure;
use chaos_tests::cluster::APP;
use chaos_tests::ctl::{Ctl, RolloutJson};
use chaos_tests::report::{Figure, RunReport};
use chaos_tests::scenes::{
    crash_code_change, form_cluster, kill_leader, revert_unhealthy_release, revert_version_and_port,
    upgrade_hot,
};
use chaos_tests::wait;
use std::time::Duration;

#[track_caller]
fn assert_observed(figures: Vec<Figure>) {
    let mut report = RunReport::default();
    report.extend(figures);
    assert!(report.observed(), "{}", report.table());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_rollout_fails_no_request_loses_no_count_and_restarts_no_vm() {
    let test = TestCluster::installed(3, &["0.1.0", "0.2.0"]).await;
    assert_observed(upgrade_hot(&test).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unhealthy_release_is_rolled_back_hot_and_never_reaches_the_third_node() {
    let test = TestCluster::installed(3, &["0.2.0", "0.3.0"]).await;
    assert_observed(revert_unhealthy_release(&test).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_code_change_that_crashes_leaves_every_node_on_the_old_release() {
    let test = TestCluster::installed(3, &["0.2.0", "0.3.1"]).await;
    assert_observed(crash_code_change(&test).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_may_die_in_the_middle_of_a_rollout() {
    let mut test = TestCluster::installed(3, &["0.2.0", "0.1.0"]).await;
    test.apply(&bakes_for_a_while()).await;
    assert_observed(kill_leader(&mut test).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_version_and_a_port_that_fail_on_one_node_roll_back_together_on_every_node() {
    let test = TestCluster::installed(3, &["0.1.0", "0.2.0"]).await;
    assert_observed(revert_version_and_port(&test, &quick()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn three_daemons_become_three_voters_and_a_token_works_once() {
    let mut test = TestCluster::prepared(3).await;
    form_cluster(&mut test).await.unwrap();
}

/// Until the leader has recorded its next decision, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

fn step_is(node: usize, step: &'static str) -> impl Fn(&RolloutJson) -> bool {
    move |rollout| rollout.nodes[node].step == step
}

async fn wait_until_why_shows(ctl: &Ctl, id: &str, word: &str) {
    let what = format!("`rollout why` shows {word}");
    let output = wait::until(&what, PATIENCE, async || {
        let why = ctl.run(&["rollout", "why", id]).await?.stdout;
        ensure!(why.contains(word), "{why}");
        Ok(Some(()))
    });
    output.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_waits_for_promotion_pauses_resumes_and_rolls_back() {
    let test = TestCluster::without_vms(3).await;
    test.apply_fake("promote = \"manual\"\nbake = \"15s\"").await;
    let ctl = test.ctl();
    let plan = ctl.plan(APP, "0.2.0").await.unwrap();
    let id = ctl.start(&plan).await.unwrap();
    ctl.wait_for_rollout(&id, "the canary is healthy", step_is(0, "healthy")).await.unwrap();
    wait_until_why_shows(&ctl, &id, "promote").await;
    ctl.run(&["rollout", "pause", &id]).await.unwrap();
    ctl.run(&["rollout", "promote", &id]).await.unwrap();
    wait_until_why_shows(&ctl, &id, "resume").await;
    ctl.run(&["rollout", "resume", &id]).await.unwrap();
    ctl.wait_for_rollout(&id, "the second node bakes", step_is(1, "baking")).await.unwrap();
    ctl.run(&["rollout", "abort", &id, "--revert"]).await.unwrap();
    let ended = ctl.watch_to_end(&id).await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    let steps: Vec<&str> = ended.nodes.iter().map(|node| node.step.as_str()).collect();
    assert_eq!(steps, ["reverted", "reverted", "prepared"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_rollout_names_its_nodes() {
    let test = TestCluster::without_vms(1).await;
    test.apply_fake("bake = \"60s\"").await;
    let ctl = test.ctl();
    let plan = ctl.plan(APP, "0.2.0").await.unwrap();
    let id = ctl.start(&plan).await.unwrap();
    ctl.wait_for_rollout(&id, "the node bakes", step_is(0, "baking")).await.unwrap();
    ctl.run(&["rollout", "abort", &id, "--hold"]).await.unwrap();
    let held = ctl.watch_to_end(&id).await.unwrap();
    assert_eq!(held.summary.phase, "held", "{}", held.summary.reason);
    let shown = ctl.run(&["rollout", "show", &id]).await.unwrap().stdout;
    assert!(shown.contains("n1"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_needs_an_existing_app_and_version_and_is_refused_when_stale() {
    let test = TestCluster::without_vms(1).await;
    let ctl = test.ctl();
    let output = ctl.expect_refusal(&["plan", "shoe", "0.2.0"]).await.unwrap();
    assert_says(&output, &["shoe"]);
    let output = ctl.expect_refusal(&["plan", APP, "9.9.9"]).await.unwrap();
    assert_says(&output, &["9.9.9", "relupctl release"]);
    let output = ctl.expect_refusal(&["plan", APP, "0.1.0"]).await.unwrap();
    assert_says(&output, &["0.1.0"]);
    let output = ctl.expect_refusal(&["rollout", "start", "p999"]).await.unwrap();
    assert_says(&output, &["p999"]);

    let (stale, plan) = (ctl.plan(APP, "0.2.0").await.unwrap(), ctl.plan(APP, "0.2.0").await.unwrap());
    let id = ctl.start(&plan).await.unwrap();
    // Only one rollout at a time.
    let output = ctl.expect_refusal(&["rollout", "start", &stale.id]).await.unwrap();
    assert_says(&output, &[APP]);
    let ended = ctl.watch_to_end(&id).await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
    let output = ctl.expect_refusal(&["rollout", "start", &stale.id]).await.unwrap();
    assert_says(&output, &[&stale.id, "relupctl plan"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_reads_report_it_and_writes_change_nothing() {
    let mut test = TestCluster::formed(3).await;
    test.cluster.kill_daemon(1).unwrap();
    test.cluster.kill_daemon(2).unwrap();
    let ctl = test.ctl();
    wait::until("the loss is noticed", Duration::from_secs(30), async || {
        let notes = ctl.status().await?.cluster.notes.join("\n");
        Ok(notes.contains("not confirmed by a quorum").then_some(()))
    })
    .await
    .unwrap();
    let output = ctl.expect_refusal(&["cluster", "token", "--timeout", "15s"]).await.unwrap();
    assert_says(&output, &["quorum"]);
    test.cluster.start_daemon(1).await.unwrap();
    wait::until("a quorum is back", Duration::from_secs(30), async || ctl.token().await.map(Some))
        .await
        .unwrap();
}
