//! What a plan shows before anything is started.

use crate::support::{TestCluster, assert_says, is_as_expected, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::ctl::{Ctl, PlanJson};
use chaos_tests::witness::AppSnapshot;
use chaos_tests::{http, wait};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

fn root(test: &TestCluster, node: &str) -> PathBuf {
    test.cluster.directory().join(node).join("opt/shop")
}

/// Repeats the plan until these nodes and their apps have responded in time, since the machine may be busy.
async fn answered_plan(ctl: &Ctl, version: &str, nodes: Range<usize>) -> PlanJson {
    let answered = async || {
        let plan = ctl.plan(APP, version).await?;
        let passed = |node: usize, key| {
            plan.steps[node].preflight_check(key).is_some_and(|check| check.result == "passed")
        };
        // This check depends on the running VM.
        Ok(nodes.clone().all(|node| passed(node, "release-handler")).then_some(plan))
    };
    wait::until("nodes respond in time", Duration::from_secs(120), answered).await.unwrap()
}

/// A node's result for a check, and the reason.
fn check_result<'p>(plan: &'p PlanJson, node: usize, key: &str) -> (&'p str, &'p str) {
    let check = plan.steps[node].preflight_check(key).unwrap_or_else(|| panic!("no {key} in {plan:?}"));
    (&check.result, &check.reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_shows_what_is_wrong_with_a_node_before_anything_is_touched() {
    let mut test = TestCluster::installed(3, &["0.1.0", "0.2.0"]).await;
    let ctl = test.ctl();
    let apps = test.cluster.apps();
    let before = AppSnapshot::take_all(&apps).await.unwrap();
    let names: Vec<String> = apps.iter().map(|(node, _)| node.clone()).collect();
    let libraries = root(&test, &names[1]).join("versions");
    fs::set_permissions(&libraries, fs::Permissions::from_mode(0o777)).unwrap();
    test.cluster.kill_daemon(2).unwrap();

    let plan = answered_plan(&ctl, "0.2.0", 0..2).await;
    assert_eq!(plan.order(), names);
    let (result, reason) = check_result(&plan, 1, "permissions");
    assert_eq!(result, "failed");
    assert_says(reason, &[&libraries.to_string_lossy(), "is writable by its group or by other users"]);
    assert_says(&plan.steps[1].preflight_check("permissions").unwrap().remedy, &["chmod go-w"]);
    for key in ["current-version", "release-handler", "clean-state"] {
        assert_eq!(check_result(&plan, 1, key).0, "passed", "{plan:?}");
    }
    // A release is not placed on a node with a failed check, so checks of its code stay unknown there.
    for key in [
        "release-present",
        "same-erts",
        "relup",
        "relup-modules",
        "native-libraries",
        "relup-accepted",
        "old-code",
        "boot",
    ] {
        let (result, reason) = check_result(&plan, 1, key);
        assert_eq!(result, "unknown", "{plan:?}");
        assert_says(reason, &["the release is not on this node"]);
    }
    // Without a failed check everything is known.
    let all = &plan.steps[0].preflight.as_ref().unwrap().checks;
    assert!(all.len() > 12 && all.iter().all(is_as_expected), "{all:?}");
    let silent = plan.steps[2].preflight.as_ref().unwrap();
    assert!(silent.checks.is_empty(), "{plan:?}");
    assert_says(&silent.no_answer, &["no response"]);

    let text = ctl.run(&["plan", APP, "0.2.0"]).await.unwrap().stdout;
    let failed = "permissions (ownership, permissions and disk space): failed";
    assert_says(&text, &[failed, "chmod go-w", ": unknown", "no response"]);

    // The running apps have not changed.
    assert_eq!(AppSnapshot::take_all(&apps).await.unwrap(), before);
    let has = |node: &String| root(&test, node).join("versions/0.2.0").exists();
    assert_eq!(names.iter().map(has).collect::<Vec<_>>(), [true, false, false]);
    test.cluster.start_daemon(2).await.unwrap();
    fs::set_permissions(&libraries, fs::Permissions::from_mode(0o755)).unwrap();
    let ended = ctl.roll(APP, "0.2.0").await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
    let back = answered_plan(&ctl, "0.1.0", 0..3).await;
    for step in &back.steps {
        let checks = &step.preflight.as_ref().unwrap().checks;
        assert!(checks.len() > 12 && checks.iter().all(is_as_expected), "{checks:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_plan_names_processes_that_a_hot_upgrade_would_kill() {
    let upgrade = "method = \"hot\"";
    let test = TestCluster::installed_as(1, &["0.1.0", "0.2.0"], &SpecConfig { upgrade, ..quick() }).await;
    let (ctl, (_, app)) = (test.ctl(), test.cluster.apps().remove(0));
    let clean = answered_plan(&ctl, "0.2.0", 0..1).await;
    assert_eq!(check_result(&clean, 0, "old-code").0, "passed");
    for page in ["/linger", "/reload"] {
        http::get(app, page).await.unwrap();
    }
    let named = async || {
        let plan = answered_plan(&ctl, "0.2.0", 0..1).await;
        let (result, reason) = check_result(&plan, 0, "old-code");
        assert_eq!(result, "not_hot");
        assert_says(reason, &["shop_lingering", "shop_routes"]);
        assert_ne!(check_result(&plan, 0, "relup-accepted").0, "unknown", "{plan:?}");
    };
    named().await;
    let output = ctl.run(&["plan", APP, "0.2.0"]).await.unwrap().stdout;
    assert_says(&output, &["checks:", "old-code (no process runs old code): not hot"]);

    // The rollout finds the same.
    let ended = ctl.roll(APP, "0.2.0").await.unwrap();
    assert_eq!(ended.summary.phase, "refused", "{}", ended.summary.reason);
    named().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_placed_for_a_plan_is_removed_when_the_plan_is_stale() {
    let mut test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    let (ctl, apps) = (test.ctl(), test.cluster.apps());
    let before = AppSnapshot::take_all(&apps).await.unwrap();
    let tree = root(&test, &apps[0].0).join("versions/0.2.0");
    let placed = async |wanted: bool| {
        wait::until("the release is placed or removed", Duration::from_secs(60), async || {
            Ok((tree.exists() == wanted).then_some(()))
        })
        .await
        .unwrap();
    };
    answered_plan(&ctl, "0.2.0", 0..1).await;
    assert!(tree.exists());
    // The release was placed before the daemon restarted.
    test.cluster.kill_daemon(0).unwrap();
    test.cluster.start_daemon(0).await.unwrap();
    test.wait_until_healthy(0).await.unwrap();
    assert!(tree.exists());
    // Another spec makes the plan stale.
    test.apply(&SpecConfig { bake: Duration::from_secs(1), ..quick() }).await;
    placed(false).await;
    assert_eq!(AppSnapshot::take_all(&apps).await.unwrap(), before);

    // Releases installed by a rollout stay.
    for version in ["0.2.0", "0.1.0"] {
        let ended = ctl.roll(APP, version).await.unwrap();
        assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
    }
    test.apply(&quick()).await;
    answered_plan(&ctl, "0.2.0", 0..1).await;
    assert!(tree.exists());
}
