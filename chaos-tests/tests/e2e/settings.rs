//! Rolling settings out and back with their version; renaming apps, and removing them from nodes or the cluster.

use crate::support::{TestCluster, assert_says, crash, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::ctl::{Ctl, RolloutJson};
use chaos_tests::load::LoadClient;
use chaos_tests::witness::AppSnapshot;
use chaos_tests::{variables, wait};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

/// Failures within one window count as simultaneous. Between two nodes a rollout bakes for longer.
const WINDOW: Duration = Duration::from_millis(200);

fn with_environment(environment: &'static str) -> SpecConfig {
    SpecConfig { environment, ..quick() }
}

/// Waits until the app is healthy on every node, and expects this version there, started with this colour.
async fn expect_revision(test: &TestCluster, version: &str, colour: &str) {
    test.wait_until_all_run(version).await.unwrap();
    for snapshot in AppSnapshot::take_all(&test.cluster.apps()).await.unwrap() {
        let started = snapshot.process.environment().remove("COLOUR").unwrap_or_default();
        assert_eq!((snapshot.info.version.as_str(), started.as_str()), (version, colour));
    }
}

#[track_caller]
fn assert_phase(rollout: &RolloutJson, phase: &str) {
    assert_eq!(rollout.summary.phase, phase, "{}", rollout.summary.reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_wait_for_a_plan_and_roll_back_with_their_version() {
    let red = with_environment("COLOUR = \"red\"");
    let test = TestCluster::installed_as(2, &["0.1.0", "0.2.0"], &red).await;
    let ctl = test.ctl();
    let green = test.cluster.write_spec(&with_environment("COLOUR = \"green\"")).unwrap();
    let applied = ctl.run(&["app", "apply", &green.to_string_lossy()]).await.unwrap();
    let output = applied.stdout + &applied.stderr;
    assert_says(&output, &["COLOUR", "relupctl plan shop"]);
    assert!(!output.contains("green"), "a value is shown: {output}");
    crash(&test, 1).await;
    expect_revision(&test, "0.1.0", "red").await;

    let plan = ctl.plan_settings(APP).await.unwrap();
    assert_eq!(plan.order(), ["n1", "n2"]);
    assert!(plan.steps.iter().all(|step| step.method == "restart"), "{plan:?}");
    let load =
        LoadClient::start_within(&test.cluster.apps(), &test.path().join("load.log"), PATIENCE).unwrap();
    let rolled = ctl.carry_out(&plan).await.unwrap();
    let record = load.stop().await.unwrap();
    assert_phase(&rolled, "completed");
    assert!(record.nodes_failing_at_once(WINDOW) <= 1, "both nodes were restarted at once");
    expect_revision(&test, "0.1.0", "green").await;

    test.apply(&SpecConfig { traits: "dies-as-0.2.0", ..with_environment("COLOUR = \"blue\"") }).await;
    assert_phase(&ctl.roll(APP, "0.2.0").await.unwrap(), "reverted");
    expect_revision(&test, "0.1.0", "green").await;
    crash(&test, 0).await;
    expect_revision(&test, "0.1.0", "green").await;

    test.apply(&with_environment("COLOUR = \"blue\"")).await;
    assert_phase(&ctl.roll(APP, "0.2.0").await.unwrap(), "completed");
    expect_revision(&test, "0.2.0", "blue").await;
    for colour in ["green", "red"] {
        assert_phase(&ctl.roll_by(&["rollback", APP]).await.unwrap(), "completed");
        expect_revision(&test, "0.1.0", colour).await;
    }
    let output = ctl.expect_refusal(&["rollback", APP]).await.unwrap();
    assert_says(&output, &[APP, "no earlier revision to roll back to"]);

    // The spec still has blue, which takes effect only with a plan.
    let before = AppSnapshot::take_all(&test.cluster.apps()).await.unwrap();
    assert_phase(&ctl.roll_by(&["app", "restart", APP, "--node", "n2"]).await.unwrap(), "completed");
    expect_revision(&test, "0.1.0", "red").await;
    let after = AppSnapshot::take_all(&test.cluster.apps()).await.unwrap();
    let same: Vec<bool> = before.iter().zip(&after).map(|(before, after)| before.is_same_vm(after)).collect();
    assert_eq!(same, [true, false]);
}

async fn wait_until_gone(vm: &AppSnapshot) {
    let gone = async || Ok((!vm.process.is_alive()).then_some(()));
    wait::until("the VM has stopped", PATIENCE, gone).await.unwrap();
}

/// Waits until the cluster knows these apps, and no others.
async fn wait_for_apps(ctl: &Ctl, expected: &[&str]) {
    let known = async || {
        let apps: Vec<Value> = ctl.json(&["app", "list"]).await?;
        let names: Vec<&str> = apps.iter().filter_map(|app| app["name"].as_str()).collect();
        Ok((names == expected).then_some(()))
    };
    wait::until(&format!("the apps are {expected:?}"), PATIENCE, known).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_leaves_a_node_is_renamed_and_is_removed() {
    let spec = with_environment(variables::ENVIRONMENT);
    let mut test = TestCluster::installed_as(2, &["0.1.0"], &spec).await;
    let (ctl, apps) = (test.ctl(), test.cluster.apps());
    let root = |node: &str| test.cluster.directory().join(node).join("opt/shop");
    let (root, left) = (root("n1"), root("n2"));
    let release = "versions/0.1.0";
    let first = AppSnapshot::take_all(&apps).await.unwrap();
    for ((node, _), vm) in apps.iter().zip(&first) {
        let mistakes = variables::mistakes(&vm.process.environment(), node, "spec");
        assert!(mistakes.is_empty(), "on {node}: {mistakes:?}");
    }

    // n2 gets other labels, and the app keeps running there until the next rollout.
    let config = test.cluster.members()[1].config();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("role = \"web\"", "role = \"db\"")).unwrap();
    test.cluster.stop_daemon(1).await.unwrap();
    test.cluster.start_daemon(1).await.unwrap();
    let named = async || {
        let notes = ctl.status().await?.cluster.notes;
        let named = notes.iter().any(|note| note.contains("n2") && note.contains("relupctl plan shop"));
        Ok(named.then_some(()))
    };
    wait::until("the status reports that the app does not belong on n2", PATIENCE, named).await.unwrap();
    assert!(first[1].process.is_alive());
    let plan = ctl.plan_settings(APP).await.unwrap();
    assert!(plan.steps.is_empty(), "{plan:?}");
    assert_phase(&ctl.carry_out(&plan).await.unwrap(), "completed");
    wait_until_gone(&first[1]).await;
    assert!(left.join(release).is_dir(), "the app's files were deleted");
    assert!(AppSnapshot::take(apps[0].1).await.unwrap().is_same_vm(&first[0]));

    // Another name for the same release root.
    let path = test.path().join("webshop.toml");
    let text = fs::read_to_string(test.cluster.write_spec(&spec).unwrap()).unwrap();
    fs::write(&path, text.replacen("name = \"shop\"", "name = \"webshop\"\nrelease = \"shop\"", 1)).unwrap();
    let file = path.to_string_lossy().into_owned();
    let output = ctl.expect_refusal(&["app", "apply", &file]).await.unwrap();
    assert_says(&output, &[&root.to_string_lossy(), "relupctl app stop shop"]);
    assert!(AppSnapshot::take(apps[0].1).await.unwrap().is_same_vm(&first[0]));
    ctl.run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();
    wait_until_gone(&first[0]).await;
    ctl.run(&["app", "apply", &file]).await.unwrap();
    let renamed = AppSnapshot::wait_for_version(apps[0].1, "0.1.0", PATIENCE).await.unwrap();
    let mistakes = variables::mistakes(&renamed.process.environment(), "n1", "spec");
    assert!(mistakes.is_empty(), "{mistakes:?}");
    let output = ctl.expect_refusal(&["app", "start", APP]).await.unwrap();
    assert_says(&output, &["webshop"]);

    ctl.run(&["app", "remove", APP, "--yes"]).await.unwrap();
    wait_for_apps(&ctl, &["webshop"]).await;
    assert!(AppSnapshot::take(apps[0].1).await.unwrap().is_same_vm(&renamed));
    ctl.run(&["app", "remove", "webshop", "--yes"]).await.unwrap();
    wait_for_apps(&ctl, &[]).await;
    wait_until_gone(&renamed).await;
    assert!(root.join(release).is_dir(), "files were removed without --purge");

    ctl.run(&["app", "apply", &file]).await.unwrap();
    let last = AppSnapshot::wait_for_version(apps[0].1, "0.1.0", PATIENCE).await.unwrap();
    ctl.run(&["app", "remove", "webshop", "--purge", "--yes"]).await.unwrap();
    wait_for_apps(&ctl, &[]).await;
    wait_until_gone(&last).await;
    let list = |path: &Path| -> Vec<PathBuf> {
        fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()).collect()
    };
    assert_eq!(list(&root), [root.join("versions")], "root has set up this directory, so it stays");
    assert!(list(&root.join("versions")).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_health_checks_are_planned_and_rolled_out_without_a_restart() {
    let test = TestCluster::installed(1, &["0.1.0"]).await;
    let (ctl, (_, app)) = (test.ctl(), test.cluster.apps().remove(0));
    let before = AppSnapshot::take(app).await.unwrap();
    test.apply(&SpecConfig { probe_timeout: Duration::from_secs(17), ..quick() }).await;
    let plan = ctl.plan_settings(APP).await.unwrap();
    assert_eq!(plan.steps[0].method, "hot", "{plan:?}");
    assert_phase(&ctl.carry_out(&plan).await.unwrap(), "completed");
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before));
}
