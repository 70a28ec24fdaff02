//! Damaged files of a release, and a few cells of the crash matrix: each transition and most faults once.
//! `make crash-matrix` plays all of them.

use crate::support::{TestCluster, assert_says, bakes_for_long};
use chaos_tests::artifacts::Binaries;
use chaos_tests::cluster::APP;
use chaos_tests::crash::{CellTransition, CellVerdict, CrashCell, CrashFault, Matrix, ReleaseLayout};
use chaos_tests::ctl::RolloutJson;
use chaos_tests::report::Show;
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

    // In the target version, then in the version to go back to.
    for (changed, version, remedy) in [(&other, "0.2.0", "delete"), (&missing, "0.1.0", "restore")] {
        let intact = fs::read(changed).unwrap();
        fs::write(changed, "harmed").unwrap();
        let (rollout, text) = roll_and_show(&test, "0.2.0").await;
        assert_eq!(rollout.summary.phase, "refused", "{text}");
        assert_says(&text, &[&format!("lib/shop-{version}"), remedy]);
        fs::write(changed, intact).unwrap();
    }
    assert_eq!(fs::read(&other).unwrap(), intact);
    // Also for the running version, which a way back would boot.
    fs::remove_file(&missing).unwrap();
    let (rollout, text) = roll_and_show(&test, "0.2.0").await;
    assert_eq!(rollout.summary.phase, "completed", "{text}");
    assert!(missing.exists());
}

/// Deletes the version from these directories, and returns what is gone.
fn delete(test: &TestCluster, version: &str, directories: &[&str]) -> Vec<PathBuf> {
    let deleted = directories.iter().map(|directory| placed_file(test, &format!("{directory}/{version}")));
    deleted.inspect(|directory| fs::remove_dir_all(directory).unwrap()).collect()
}

async fn wait_until_back(test: &TestCluster, deleted: &[PathBuf]) {
    wait::until("the release is back", PATIENCE, async || {
        let is_clean = test.ctl().status().await?.instance("n1", APP)?.condition == "clean";
        Ok((is_clean && deleted.iter().all(|directory| directory.exists())).then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_is_deleted_while_it_runs_is_put_back_without_a_restart() {
    let test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();

    // The node looks when it is asked to prepare.
    let deleted = delete(&test, "0.1.0", &["releases", "versions"]);
    let (rollout, text) = roll_and_show(&test, "0.2.0").await;
    assert_eq!(rollout.summary.phase, "refused", "{text}");
    wait_until_back(&test, &deleted).await;

    // The way back from a hot trial that a rollout has left.
    test.apply(&bakes_for_long()).await;
    let ctl = test.ctl();
    let id = ctl.start(&ctl.plan(APP, "0.2.0").await.unwrap()).await.unwrap();
    ctl.wait_for_rollout(&id, "the node bakes", |rollout| rollout.nodes[0].step == "baking").await.unwrap();
    ctl.run(&["rollout", "abort", &id, "--hold"]).await.unwrap();
    ctl.watch_to_end(&id).await.unwrap();
    let deleted = delete(&test, "0.1.0", &["versions"]);
    ctl.run(&["node", "repair", "n1", "--app", APP]).await.unwrap();
    wait_until_back(&test, &deleted).await;

    // What was not deleted stays.
    let written = placed_file(&test, "versions/0.1.0/written-by-the-app");
    fs::write(&written, "").unwrap();
    let deleted = delete(&test, "0.1.0", &["releases"]);
    ctl.run(&["node", "repair", "n1", "--app", APP]).await.unwrap();
    wait_until_back(&test, &deleted).await;
    assert!(written.exists());

    let after = AppSnapshot::take(app).await.unwrap();
    assert!(after.is_same_vm(&before) && after.info.version == "0.1.0", "{after:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_way_back_is_named_with_the_command_to_run() {
    let test = TestCluster::installed(1, &["0.2.0", "0.3.0"]).await;
    test.apply(&bakes_for_long()).await;
    let ctl = test.ctl();
    let plan = ctl.plan(APP, "0.3.0").await.unwrap();
    let id = ctl.start(&plan).await.unwrap();
    ctl.wait_for_rollout(&id, "the node bakes", |rollout| rollout.nodes[0].step == "baking").await.unwrap();

    // Removes both ways back: the relup, and the boot file of the old version.
    fs::write(placed_file(&test, "releases/0.3.0/relup"), "no relup").unwrap();
    let boot = placed_file(&test, "versions/0.2.0/releases/0.2.0/start.boot");
    let intact = fs::read(&boot).unwrap();
    fs::remove_file(&boot).unwrap();
    fs::write(test.cluster.sick_file(0), "").unwrap();
    let watched = ctl.try_run(&["rollout", "watch", &id]).await.unwrap();
    assert_eq!(watched.code, 4, "{}{}", watched.stdout, watched.stderr);
    let text = ctl.run(&["rollout", "show", &id]).await.unwrap().stdout;
    assert_says(
        &text,
        &[
            "needs an operator",
            "relup down failed",
            "restart back failed",
            "relupctl node repair n1 --app shop",
        ],
    );

    fs::remove_file(test.cluster.sick_file(0)).unwrap();
    fs::write(&boot, intact).unwrap();
    ctl.run(&["node", "repair", "n1", "--app", APP]).await.unwrap();
    wait::until("the node is healthy on 0.2.0", PATIENCE, async || {
        let status = ctl.status().await?;
        let instance = status.instance("n1", APP)?;
        let is_well = instance.running == "0.2.0" && instance.permanent == "0.2.0";
        Ok((is_well && instance.health == "healthy" && instance.condition == "clean").then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_broken_between_two_lives_keeps_exactly_one() {
    play_cells(
        ReleaseLayout::Whole,
        &[
            ("overlap-up", CrashFault::KillDaemon, "spawned shop.b", 1),
            ("overlap-up", CrashFault::KillElder, "begin hand_over", 1),
            ("overlap-up", CrashFault::KillYounger, "begin drain_beside", 1),
            ("overlap-settings", CrashFault::PowerCut, "begin end_beside", 1),
            ("overlap-given-up", CrashFault::KillDaemon, "remove shop/trial", 1),
            ("overlap-back", CrashFault::KillDaemon, "begin hand_over", 1),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_broken_during_an_upgrade_ends_on_one_version() {
    play_cells(
        ReleaseLayout::Whole,
        &[
            ("first", CrashFault::KillDaemon, "spawned shop", 1),
            ("first", CrashFault::DiskFull, "write releases/RELEASES", 1),
            ("hot-up", CrashFault::PowerCut, "rename shop/current", 1),
            ("hot-up", CrashFault::KillVm, "answered check_install", 2),
            ("hot-up", CrashFault::NoPermission, "create releases/RELEASES", 1),
            ("hot-down", CrashFault::LostReply, "lose run", 1),
            ("restart-up", CrashFault::KillBoth, "create releases/RELEASES", 1),
            ("restart-down", CrashFault::ReadOnly, "write shop/trial", 1),
            ("first-back", CrashFault::KillDaemon, "remove releases/RELEASES", 1),
            ("hot-back", CrashFault::PowerCut, "rename releases/RELEASES", 1),
            ("restart-back", CrashFault::KillVm, "begin observe", 1),
            // The version's own pointer and that of its settings cannot move in one step.
            ("pair-up", CrashFault::PowerCut, "rename versions/.settings", 1),
            ("pair-up", CrashFault::PowerCut, "rename shop/current", 1),
            ("pair-back", CrashFault::KillDaemon, "remove shop/settings", 1),
            ("settings", CrashFault::PowerCut, "rename shop/settings", 1),
            ("settings", CrashFault::KillBoth, "remove shop/settings", 1),
            ("push", CrashFault::DiskFull, "write store/incoming", 2),
            ("push", CrashFault::PowerCut, "rename store/content", 1),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_broken_between_two_layouts_ends_on_one_version() {
    play_cells(
        ReleaseLayout::Mixed,
        &[
            ("hot-up", CrashFault::PowerCut, "rename shop/current", 1),
            ("hot-up", CrashFault::KillBoth, "remove releases/start_erl.data", 1),
            ("hot-down", CrashFault::PowerCut, "rename releases/start_erl.data", 1),
            ("hot-down", CrashFault::KillBoth, "remove shop/current", 1),
        ],
    )
    .await;
}

async fn play_cells(layout: ReleaseLayout, cells: &[(&str, CrashFault, &str, usize)]) {
    let directory = tempfile::Builder::new().prefix("relupd-e2e-").tempdir().unwrap();
    let binaries = Binaries::of_this_build().unwrap();
    let mut matrix = Matrix::prepare(directory.path(), binaries, layout, Show::Silent).await.unwrap();
    let cell = |(name, fault, point, passage): &(&str, CrashFault, &str, usize)| CrashCell {
        transition: CellTransition::named(name).unwrap(),
        point: (*point).to_owned(),
        passage: *passage,
        fault: *fault,
    };
    let (cells, left): (Vec<CrashCell>, Vec<CrashCell>) =
        cells.iter().map(cell).partition(|cell| matrix.can_inject(cell.fault));
    for cell in left {
        eprintln!("SKIPPED {cell}: needs root, and a file system of its own");
    }
    matrix.play_all(cells).await.unwrap();
    for outcome in matrix.outcomes() {
        assert!(matches!(outcome.verdict, CellVerdict::Ok { .. }), "{outcome:?}");
    }
}
