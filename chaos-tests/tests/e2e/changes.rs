//! Derived relups, and the checks of relups from appups. The suite `changes` plays all the changes.

use crate::support::assert_says;
use chaos_tests::artifacts::Binaries;
use chaos_tests::changes::change::Change;
use chaos_tests::changes::stage::BASE;
use chaos_tests::changes::{Requests, Suite, Toolchain};
use chaos_tests::cluster::APP;
use chaos_tests::report::Show;
use tempfile::TempDir;

fn suite() -> (TempDir, Suite) {
    let directory = tempfile::Builder::new().prefix("relupd-e2e-").tempdir().unwrap();
    let binaries = Binaries::of_this_build().unwrap();
    let suite = Suite {
        directory: directory.path().to_owned(),
        binaries,
        toolchain: Toolchain::default(),
        show: Show::Silent,
    };
    (directory, suite)
}

fn change(name: &str) -> Change {
    Change::all(&[name.to_owned()]).unwrap().remove(0)
}

async fn play(language: &str, names: &[&str]) {
    play_with(Toolchain::default(), language, names).await;
}

async fn play_with(toolchain: Toolchain, language: &str, names: &[&str]) {
    let ((_directory, suite), changes) = (suite(), Vec::from_iter(names.iter().map(|name| change(name))));
    let suite = Suite { toolchain, ..suite };
    let all = suite.play(language, &changes).await.unwrap();
    assert_eq!(all.len(), names.len());
    for (change, played) in all {
        assert_eq!(played.problems(change), [""; 0], "{}: {:?}", change.name, played.verdicts);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn erlang_changes_behave_like_a_fresh_boot() {
    play("erlang", &["code-change-raises", "code-change-down-raises"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn elixir_changes_behave_like_a_fresh_boot() {
    play("elixir", &["view-mount"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_runs_the_change_is_retried_unless_it_is_on_its_last_attempt() {
    play("busy", &["job-runs-the-change", "job-on-its-last-attempt"]).await;
}

mod needs_newest_otp {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_change_is_hot_if_it_has_never_run_and_a_load_forgets_nothing() {
        let toolchain = Toolchain { prefix: Some(chaos_tests::needs::NEWEST_OTP.into()) };
        play_with(toolchain, "busy", &["never-ran", "has-run-before-a-load"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn open_pages_look_like_those_of_a_fresh_boot() {
    play("pages", &["layout-of-views"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_changed_struct_behaves_like_a_fresh_boot() {
    play("elixir", &["struct-field"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn the_app_restarts_if_after_load_also_fails_during_the_rollback() {
    play("evidence", &["reload-only-in-the-new-release"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_behind_the_proxy_runs_two_versions() {
    let (_directory, suite) = suite();
    let mut stage = suite.stage("stage", "traffic").await.unwrap();
    stage.move_behind_proxy().await.unwrap();
    for load in stage.series("swapped-in-flight", [2, 0]).await.unwrap().at_safe_points {
        assert!(load.is_hot && load.mixed == 0 && load.failed.is_empty(), "{load:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn long_jobs_and_open_connections_behave_like_a_fresh_boot() {
    play("traffic", &["long-job", "long-job-must-be-hot", "policy-behind-a-library", "assign-in-a-channel"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_syntax_error_in_after_load_refuses_the_plan() {
    let ((_directory, suite), change) = (suite(), change("code-change-up-and-down"));
    let mut stage = suite.stage("stage", "erlang").await.unwrap();
    stage.prepare(&change).await.unwrap();
    let version = stage.push(&change, &change.steps[0], BASE).await.unwrap();
    stage.apply_spec("", "after_load.eval = 'shop:reload('").await.unwrap();
    let refused = stage.ctl.try_run(&["plan", APP, &version]).await.unwrap();
    let says = ["refused", "`after_load` is not a valid expression: syntax error", "correct `eval`"];
    assert_says(&(refused.stdout + &refused.stderr), &says);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn an_aborted_upgrade_converts_the_state_back_in_the_same_vm() {
    let ((_directory, suite), change) = (suite(), change("code-change-up-and-down"));
    let mut stage = suite.stage("stage", "erlang").await.unwrap();
    stage.prepare(&change).await.unwrap();
    let version = stage.push(&change, &change.steps[0], BASE).await.unwrap();
    stage.apply_spec("", "bake = \"60s\"").await.unwrap();
    let (ctl, vm) = (&stage.ctl, stage.vm().await.unwrap());
    let (ended, requests) = Requests::during(stage.app, async {
        let id = ctl.start(&ctl.plan(APP, &version).await.unwrap()).await.unwrap();
        ctl.wait_for_rollout(&id, "the bake", |rollout| rollout.nodes[0].step == "baking").await.unwrap();
        ctl.run(&["rollout", "abort", &id]).await.unwrap();
        ctl.watch_to_end(&id).await.unwrap()
    })
    .await;
    assert_eq!((ended.summary.phase.as_str(), ended.nodes[0].detail.as_str()), ("reverted", "by relup down"));
    assert_eq!((stage.vm().await.unwrap(), requests.failed), (vm, Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relup_from_appups_is_not_hot_if_it_leaves_changed_code_or_state_behind() {
    let ((_directory, suite), change) = (suite(), change("record-gains-a-field"));
    let mut stage = suite.stage("stage", "erlang").await.unwrap();
    stage.prepare(&change).await.unwrap();
    let version = stage.push(&change, &change.steps[0], BASE).await.unwrap();
    // No application has a new version, so this relup is empty. It replaces the derived one.
    stage.ctl.run(&["release", "relup", "--from", BASE, "--to", &version]).await.unwrap();
    let plan = stage.ctl.run(&["plan", APP, &version]).await.unwrap().stdout;
    assert_says(
        &plan,
        &[
            "by restart",
            "shop_cart changed, but the relup does not load it",
            "record #cart of shop_cart gained",
        ],
    );
    // Both ask the VM, and say who holds the record.
    for command in [["plan", APP, &version, "--verbose"], ["release", "diff", BASE, &version]] {
        let shown = stage.ctl.run(&command).await.unwrap().stdout;
        assert_says(
            &shown,
            &["held by: the state of 1 process of shop_cart", "to make it hot: convert the state"],
        );
    }
}
