//! Missing and modified release files.

use crate::support::{TestCluster, assert_says, bakes_for_long};
use chaos_tests::cluster::APP;
use chaos_tests::ctl::RolloutJson;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// A restart on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

fn placed_file(test: &TestCluster, file: &str) -> PathBuf {
    test.cluster.members()[0].state_dir().with_file_name("opt").join(APP).join(file)
}

async fn roll_and_show(test: &TestCluster, version: &str) -> (RolloutJson, String) {
    let ctl = test.ctl();
    let rollout = ctl.roll(APP, version).await.unwrap();
    let text = ctl.run(&["rollout", "show", &rollout.summary.id]).await.unwrap().stdout;
    (rollout, text)
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_release_files_are_restored_and_changed_ones_refuse_the_rollout() {
    let test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    assert_eq!(roll_and_show(&test, "0.2.0").await.0.summary.phase, "completed");

    let (missing, other) = (
        placed_file(&test, "versions/0.1.0/lib/shop-0.1.0/ebin/shop_sup.beam"),
        placed_file(&test, "versions/0.2.0/lib/shop-0.2.0/ebin/shop_sup.beam"),
    );
    let intact = fs::read(&other).unwrap();
    fs::remove_file(&missing).unwrap();
    let (rollout, text) = roll_and_show(&test, "0.1.0").await;
    assert_eq!(rollout.summary.phase, "completed", "{text}");
    assert!(missing.exists());

    // In the target version, then in the rollback target.
    for (changed, version, verb) in [(&other, "0.2.0", "delete"), (&missing, "0.1.0", "restore")] {
        let intact = fs::read(changed).unwrap();
        fs::write(changed, "modified").unwrap();
        let (rollout, text) = roll_and_show(&test, "0.2.0").await;
        assert_eq!(rollout.summary.phase, "refused", "{text}");
        assert_says(&text, &[&format!("lib/shop-{version}"), &format!("{verb} these files")]);
        fs::write(changed, intact).unwrap();
    }
    assert_eq!(fs::read(&other).unwrap(), intact);
    // Also for the running version, which a rollback would boot.
    fs::remove_file(&missing).unwrap();
    let (rollout, text) = roll_and_show(&test, "0.2.0").await;
    assert_eq!(rollout.summary.phase, "completed", "{text}");
    assert!(missing.exists());
}

/// Deletes the version from these directories, and returns the deleted paths.
fn delete(test: &TestCluster, version: &str, directories: &[&str]) -> Vec<PathBuf> {
    let deleted = directories.iter().map(|directory| placed_file(test, &format!("{directory}/{version}")));
    deleted.inspect(|directory| fs::remove_dir_all(directory).unwrap()).collect()
}

async fn wait_until_restored(test: &TestCluster, deleted: &[PathBuf]) {
    wait::until("the release is restored", PATIENCE, async || {
        let is_clean = test.ctl().status().await?.instance("n1", APP)?.condition == "clean";
        Ok((is_clean && deleted.iter().all(|directory| directory.exists())).then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_release_that_is_deleted_while_it_runs_is_restored_without_a_restart() {
    let test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();

    // The node checks the files when it prepares.
    let deleted = delete(&test, "0.1.0", &["releases", "versions"]);
    let (rollout, text) = roll_and_show(&test, "0.2.0").await;
    assert_eq!(rollout.summary.phase, "refused", "{text}");
    wait_until_restored(&test, &deleted).await;

    // Rolls back a hot trial that a rollout left behind.
    test.apply(&bakes_for_long()).await;
    let ctl = test.ctl();
    let id = ctl.start(&ctl.plan(APP, "0.2.0").await.unwrap()).await.unwrap();
    ctl.wait_for_rollout(&id, "the node bakes", |rollout| rollout.nodes[0].step == "baking").await.unwrap();
    ctl.run(&["rollout", "abort", &id, "--hold"]).await.unwrap();
    ctl.watch_to_end(&id).await.unwrap();
    let deleted = delete(&test, "0.1.0", &["versions"]);
    ctl.run(&["node", "repair", "n1", "--app", APP]).await.unwrap();
    wait_until_restored(&test, &deleted).await;

    // Files that were not deleted are kept.
    let written = placed_file(&test, "versions/0.1.0/written-by-the-app");
    fs::write(&written, "").unwrap();
    let deleted = delete(&test, "0.1.0", &["releases"]);
    ctl.run(&["node", "repair", "n1", "--app", APP]).await.unwrap();
    wait_until_restored(&test, &deleted).await;
    assert!(written.exists());

    let after = AppSnapshot::take(app).await.unwrap();
    assert!(after.is_same_vm(&before) && after.info.version == "0.1.0", "{after:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_roll_back_is_reported_with_the_command_to_run() {
    let test = TestCluster::installed(1, &["0.2.0", "0.3.0"]).await;
    test.apply(&bakes_for_long()).await;
    let ctl = test.ctl();
    let plan = ctl.plan(APP, "0.3.0").await.unwrap();
    let id = ctl.start(&plan).await.unwrap();
    ctl.wait_for_rollout(&id, "the node bakes", |rollout| rollout.nodes[0].step == "baking").await.unwrap();

    // Breaks both rollback strategies: the relup, and the boot file of the old version.
    fs::write(placed_file(&test, "releases/0.3.0/relup"), "no relup").unwrap();
    let boot = placed_file(&test, "versions/0.2.0/releases/0.2.0/start.boot");
    let intact = fs::read(&boot).unwrap();
    fs::remove_file(&boot).unwrap();
    fs::write(test.cluster.unhealthy_file(0), "").unwrap();
    let watched = ctl.try_run(&["rollout", "watch", &id]).await.unwrap();
    assert_eq!(watched.code, 4, "{}{}", watched.stdout, watched.stderr);
    let text = ctl.run(&["rollout", "show", &id]).await.unwrap().stdout;
    assert_says(
        &text,
        &[
            "needs an operator",
            "relup down failed",
            "rollback by restart failed",
            "relupctl node repair n1 --app shop",
        ],
    );

    fs::remove_file(test.cluster.unhealthy_file(0)).unwrap();
    fs::write(&boot, intact).unwrap();
    ctl.run(&["node", "repair", "n1", "--app", APP]).await.unwrap();
    wait::until("the node is healthy on 0.2.0", PATIENCE, async || {
        let status = ctl.status().await?;
        let instance = status.instance("n1", APP)?;
        let is_rolled_back = instance.running == "0.2.0" && instance.permanent == "0.2.0";
        Ok((is_rolled_back && instance.health == "healthy" && instance.condition == "clean").then_some(()))
    })
    .await
    .unwrap();
}
