//! Apps that are upgraded, crash, and have the quirks of real apps (`shop_traits.erl`).

use crate::support::{TestCluster, assert_says, bakes_for_long, crash, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::witness::AppSnapshot;
use chaos_tests::{http, wait};
use rustix::process::Signal;
use std::fs;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_installs_upgrades_hot_restarts_and_rolls_back() {
    let test = TestCluster::installed(1, &["0.1.0", "0.2.0", "0.3.0", "0.4.0"]).await;
    let (_, app) = test.cluster.apps().remove(0);
    let first = AppSnapshot::take(app).await.unwrap();

    let up = test.ctl().roll(APP, "0.2.0").await.unwrap();
    assert_eq!(up.summary.phase, "completed", "{}", up.summary.reason);
    let hot = AppSnapshot::take(app).await.unwrap();
    assert!(hot.is_same_vm(&first));
    assert_eq!((hot.info.version.as_str(), hot.code_changes_since(&first)), ("0.2.0", (1, 0)));

    test.wait_until_healthy(0).await.unwrap();
    fs::write(test.cluster.unhealthy_file(0), "").unwrap();
    let unhealthy = test.ctl().roll(APP, "0.3.0").await.unwrap();
    assert_eq!(unhealthy.summary.phase, "reverted", "{}", unhealthy.summary.reason);
    let back = AppSnapshot::take(app).await.unwrap();
    assert!(back.is_same_vm(&first));
    assert_eq!((back.info.version.as_str(), back.code_changes_since(&first)), ("0.2.0", (2, 1)));

    // 0.4.0 has no relup.
    test.wait_until_healthy(0).await.unwrap();
    let restart = test.ctl().roll(APP, "0.4.0").await.unwrap();
    assert_eq!(restart.summary.phase, "completed", "{}", restart.summary.reason);
    let restarted = AppSnapshot::take(app).await.unwrap();
    assert!(!restarted.is_same_vm(&first));
    assert_eq!(restarted.info.version, "0.4.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_or_stopping_a_daemon_never_stops_its_app() {
    let mut test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();
    test.cluster.kill_daemon(0).unwrap();
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before));
    test.cluster.start_daemon(0).await.unwrap();
    test.cluster.stop_daemon(0).await.unwrap();
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before));
    test.cluster.start_daemon(0).await.unwrap();
    test.wait_until_healthy(0).await.unwrap();
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before));

    // The daemon has also reconnected, so it upgrades the same VM.
    let up = test.ctl().roll(APP, "0.2.0").await.unwrap();
    assert_eq!(up.summary.phase, "completed", "{}", up.summary.reason);
    let after = AppSnapshot::take(app).await.unwrap();
    assert!(after.is_same_vm(&before));
    assert_eq!(after.info.version, "0.2.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_can_stop_and_start_an_app() {
    let test = TestCluster::installed(1, &["0.1.0"]).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();
    test.ctl().run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();
    wait::until("the app is gone", Duration::from_secs(30), async || {
        Ok((!before.process.is_alive()).then_some(()))
    })
    .await
    .unwrap();
    test.ctl().run(&["app", "start", APP]).await.unwrap();
    AppSnapshot::wait_for_version(app, "0.1.0", Duration::from_secs(30)).await.unwrap();
}

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_that_dies_while_it_bakes_halts_the_rollout_and_comes_back_on_the_old_release() {
    let test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    test.apply(&bakes_for_long()).await;
    let (_, app) = test.cluster.apps().remove(0);
    let ctl = test.ctl();
    let plan = ctl.plan(APP, "0.2.0").await.unwrap();
    let id = ctl.start(&plan).await.unwrap();
    ctl.wait_for_rollout(&id, "the node bakes", |rollout| rollout.nodes[0].step == "baking").await.unwrap();
    let baking = AppSnapshot::wait_for_version(app, "0.2.0", PATIENCE).await.unwrap();
    baking.process.signal(Signal::KILL, false);
    let ended = ctl.watch_to_end(&id).await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    let after = AppSnapshot::wait_for_version(app, "0.1.0", PATIENCE).await.unwrap();
    assert!(!after.is_same_vm(&baking));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_that_dies_on_its_own_is_started_again() {
    let test = TestCluster::installed(1, &["0.1.0"]).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();
    before.process.signal(Signal::KILL, false);
    let after = wait::until("another VM responds", PATIENCE, async || {
        let found = AppSnapshot::take(app).await?;
        Ok((!found.is_same_vm(&before)).then_some(found))
    })
    .await
    .unwrap();
    assert_eq!(after.info.version, "0.1.0");
}

fn with_traits(traits: &'static str) -> SpecConfig {
    SpecConfig { traits, ..quick() }
}

async fn boots(test: &TestCluster) -> Vec<String> {
    let mut boots = Vec::new();
    for (_, app) in test.cluster.apps() {
        boots.push(AppSnapshot::take(app).await.unwrap().info.boot);
    }
    boots
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn an_app_without_a_top_supervisor_survives_a_plan_and_is_upgraded() {
    let traits = with_traits("gen-top self-top deaf-top");
    let test = TestCluster::installed_as(1, &["0.1.0", "0.2.0"], &traits).await;
    let before = boots(&test).await;
    let plan = test.ctl().plan(APP, "0.2.0").await.unwrap();
    assert_eq!(boots(&test).await, before, "a plan restarts nothing");
    let rollout = test.ctl().start(&plan).await.unwrap();
    let ended = test.ctl().watch_to_end(&rollout).await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
    let checks = &ended.nodes[0].checks;
    let found = checks
        .iter()
        .find(|check| check.name.starts_with("suspendable-processes"))
        .unwrap_or_else(|| panic!("{checks:?}"));
    assert_says(
        &found.reason,
        &["the top process of 'gen-top' is no supervisor", "'deaf-top' does not answer"],
    );
    test.wait_until_all_run("0.2.0").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_rollback_restores_the_old_settings_and_its_reason_has_the_output_of_the_app() {
    let test = TestCluster::installed_as(1, &["0.1.0", "0.4.0"], &quick()).await;
    test.apply(&with_traits("dies-as-0.1.0,0.4.0")).await;
    let ended = test.ctl().roll(APP, "0.4.0").await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    assert_says(
        &ended.summary.reason,
        &["the VM exited during boot", "during boot: version 0.4.0 cannot live with dies-as-0.1.0,0.4.0"],
    );
    test.wait_until_all_run("0.1.0").await.unwrap();

    // The next start must not try the failed settings on the old version, either.
    crash(&test, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn an_app_that_loses_a_parameter_in_a_hot_upgrade_is_healthy_after_the_rollback() {
    let test = TestCluster::installed_as(1, &["0.1.0", "0.2.0"], &with_traits("own-parameter")).await;
    let ended = test.ctl().roll(APP, "0.2.0").await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    assert_says(&ended.summary.reason, &["health check ready failed"]);
    test.wait_until_all_run("0.1.0").await.unwrap();
    test.wait_until_healthy(0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_started_by_the_vm_exits_with_it() {
    let test = TestCluster::installed_as(1, &["0.1.0", "0.4.0"], &with_traits("side-program")).await;
    let ended = test.ctl().roll(APP, "0.4.0").await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
    crash(&test, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_may_drop_a_parameter_and_an_application_and_finds_programs() {
    let traits = with_traits("unset-parameter without-sasl");
    let test = TestCluster::installed_as(1, &["0.1.0", "0.4.0"], &traits).await;
    let (_, app) = test.cluster.apps().remove(0);
    assert_says(&http::get(app, "/which/df").await.unwrap().body, &["bin/df"]);
    let ended = test.ctl().roll(APP, "0.4.0").await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
}
