//! The gates, with real VMs and with recorded signals.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::artifacts::{Binaries, Samples};
use chaos_tests::canary::alone::Alone;
use chaos_tests::canary::cases;
use chaos_tests::canary::recordings::Recordings;
use chaos_tests::canary::releases::{BASE, BROKEN, HARMLESS, Releases};
use chaos_tests::canary::replay::Replay;
use chaos_tests::canary::stage::{NO_BAKE, Stage};
use chaos_tests::canary::traffic::{CRASHES, Request, Traffic};
use chaos_tests::cluster::APP;
use chaos_tests::ctl::RolloutJson;

use chaos_tests::report::RunReport;
use chaos_tests::wait;
use relupd_core::gates::{Cause, Sample};
use std::time::Duration;
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);

/// A bake that only a gate ends within the test.
const LONG_BAKE: &str = "health.interval = \"100ms\"\nupgrade.bake = \"100s\"";

async fn releases(harmless: usize) -> (TempDir, Releases) {
    let directory = tempfile::Builder::new().prefix("relupd-e2e-").tempdir().unwrap();
    let releases = Releases::build(directory.path(), harmless).await.unwrap();
    (directory, releases)
}

pub(crate) async fn stage(nodes: u8, version: &str) -> (TempDir, Stage) {
    let (directory, releases) = releases(usize::from(version != BROKEN)).await;
    let binaries = Binaries::of_this_build().unwrap();
    let stage =
        Stage::set_up(&directory.path().join("cluster"), binaries, nodes, (&releases, &[version])).await;
    (directory, stage.unwrap())
}

pub(crate) async fn start(stage: &Stage, version: &str) -> String {
    stage.ctl.start(&stage.ctl.plan(APP, version).await.unwrap()).await.unwrap()
}

/// Lets each node serve the old release until it has this many of its usual crash.
async fn build_a_baseline(stage: &Stage, crashes: u64) {
    stage.traffic.send_replace(Traffic { is_noisy: true, ..Traffic::default() });
    wait::until("the old release has crashed often enough", PATIENCE * 3, async || {
        let list: serde_json::Value = stage.ctl.json(&["app", "errors", APP]).await?;
        Ok((list["errors"][0]["count"].as_u64() >= Some(crashes)).then_some(()))
    })
    .await
    .unwrap();
}

/// Sends a request, and adds up samples until they hold a crash. A process may crash while a sample is taken, and then
/// one sample has its count and another has its signature.
async fn crash_of(vm: &Alone, request: &Request) -> Sample {
    request.send(vm.address).await.unwrap();
    let mut sum = Sample::default();
    let crashed = async || {
        let Sample { rates, signatures, crashes, .. } = vm.sample().await?;
        sum.rates = sum.rates.plus(&rates);
        sum.signatures.extend(signatures);
        sum.crashes += crashes;
        Ok((sum.crashes > 0 && !sum.signatures.is_empty()).then_some(()))
    };
    wait::closely(&format!("{request:?} crashes"), PATIENCE, crashed).await.unwrap();
    sum
}

/// After a change to the collector or to the app, `UPDATE_RECORDINGS=1` records the signals again.
#[tokio::test(flavor = "multi_thread")]
async fn replayed_regressions_are_caught_and_harmless_changes_are_not_rolled_back() {
    if std::env::var_os("UPDATE_RECORDINGS").is_some() {
        let (_directory, releases) = releases(HARMLESS.len()).await;
        Recordings::record(&releases).await.unwrap().save().unwrap();
    }
    assert_within_bounds(Replay::QUICK);
}

#[test]
fn the_replays_keep_their_bounds_if_bakes_end_with_enough_evidence() {
    assert_within_bounds(Replay::QUICK.with_default_bakes());
}

fn assert_within_bounds(replay: Replay) {
    let mut report = RunReport::default();
    let outcomes = replay.all(&Recordings::load().unwrap()).unwrap();
    for figure in cases::figures(&outcomes) {
        report.push(figure);
    }
    let wrong = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.wrong.as_ref()));
    assert!(report.within_bounds(), "{}\n{wrong:#?}", report.table());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_collector_sees_each_crash_once_and_survives_a_storm() {
    let (_directory, releases) = releases(0).await;
    let vm = Alone::boot(&releases.path(BROKEN)).await.unwrap();
    let mut seen = Vec::new();
    for step in CRASHES {
        let sample = crash_of(&vm, &Request::checkout(step)).await;
        seen.extend(sample.signatures.iter().map(|one| format!("{step}: {} x {}", one.count, one.signature)));
    }
    assert_eq!(
        seen,
        [
            "key: 1 x KeyError in Shop.Checkout.run/1",
            "match: 1 x MatchError in Shop.Checkout.run/1",
            "clause: 1 x FunctionClauseError in Shop.Checkout.discount/1",
            "arithmetic: 1 x ArithmeticError in Shop.Checkout.run/1",
            "undefined: 1 x UndefinedFunctionError in Shop.Stock.cost/1",
            "library: 1 x ArgumentError in Shop.Checkout.run/1",
            "throw: 1 x nocatch in Shop.Checkout.run/1",
            "spawn: 1 x KeyError in Shop.Checkout.run/1",
            "task: 1 x KeyError in Shop.Checkout.run/1",
            "view: 1 x KeyError in Shop.View.render/1",
            "machine: 1 x KeyError in Shop.Payment.open/3",
            "server: 1 x ArithmeticError in Shop.Stock.handle_cast/2",
        ]
    );
    // Bandit's event and its log describe the same exception, and Bandit 1.5 logs only text.
    let [new, old] = [Request::checkout("key"), Request::checkout("key").with_old_log()];
    let (new, old) = (crash_of(&vm, &new).await, crash_of(&vm, &old).await);
    assert_eq!((new.crashes, old.crashes, new.rates.server_errors, old.rates.server_errors), (1, 1, 1, 1));
    assert_eq!(new.signatures, old.signatures);
    for path in ["/legacy/database", "/legacy/cache"] {
        assert_eq!(crash_of(&vm, &Request::to(path)).await.signatures[0].signature.cause, Cause::Outage);
    }
    for (path, status) in [("*", 400), ("/legacy/missing", 404), ("/checkout/status", 503)] {
        assert_eq!(Request::to(path).send(vm.address).await.unwrap(), status);
    }
    let Sample { crashes, rates, .. } = vm.sample().await.unwrap();
    assert_eq!((crashes, rates.errors, rates.server_errors), (0, 2, 1));

    let storm = vm.control("storm/100000").await.unwrap();
    assert!(storm.ends_with(" 256 0"), "microseconds, rows and messages: {storm}");
    assert_eq!(vm.sample().await.unwrap().crashes, 100_000);
    vm.control("kill").await.unwrap();
    assert_eq!(Request::checkout("key").send(vm.address).await.unwrap(), 500);
    vm.sample().await.unwrap();
    assert_eq!(crash_of(&vm, &Request::checkout("key")).await.crashes, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn crashed_sessions_and_outages_roll_a_single_node_back() {
    let (_directory, stage) = stage(1, BROKEN).await;
    let deploy = async |lines: &str| {
        stage.apply(&format!("{lines}\nupgrade.method = \"hot\"")).await.unwrap();
        let ended = stage.ctl.roll(APP, BROKEN).await.unwrap().summary;
        (ended.phase, ended.finding.map(|finding| finding.gate))
    };
    let reverted_by = |gate: &str| ("reverted".to_owned(), Some(gate.to_owned()));
    build_a_baseline(&stage, 15).await;

    assert_eq!(Request::to("/sessions/format/200").send(stage.canary()).await.unwrap(), 200);
    assert_eq!(deploy(LONG_BAKE).await, reverted_by("crashes"));
    let errors = stage.ctl.run(&["app", "errors", APP]).await.unwrap().stdout;
    let is_listed = |line: &str| line.contains("Shop.Checkout.format/1") && line.contains(BROKEN);
    assert!(errors.lines().any(is_listed), "{errors}");

    // There are more health checks than requests.
    let rescued = Traffic { per_second: 4.0, checkout: Some(("rescued", 1.0)), ..Traffic::default() };
    stage.traffic.send_replace(rescued);
    assert_eq!(deploy(LONG_BAKE).await, reverted_by("http_5xx"));
    let warn = "health.interval = \"100ms\"\nupgrade.bake = \"15s\"\nupgrade.gates.http_5xx = \"warn\"";
    assert_eq!(deploy(warn).await, ("completed".to_owned(), None));
    assert_eq!(Request::checkout("rescued").send(stage.canary()).await.unwrap(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_says_what_it_saw_and_a_later_crash_is_reported_without_a_rollback() {
    let (_directory, stage) = stage(1, BROKEN).await;
    let output = async |arguments: &[&str]| stage.ctl.run(arguments).await.unwrap().stdout;
    build_a_baseline(&stage, 15).await;
    stage.traffic.send_replace(Traffic::default());
    stage.apply("health.interval = \"100ms\"\nupgrade.bake = \"3s\"").await.unwrap();
    let ended = stage.ctl.roll(APP, BROKEN).await.unwrap().summary;
    assert_eq!(ended.phase, "completed");
    assert_says(
        &output(&["rollout", "show", &ended.id]).await,
        &["n1 was judged by ", " requests (0 failed)"],
    );

    stage.traffic.send_modify(|traffic| traffic.checkout = Some(("task", 0.2)));
    let crash = "KeyError in Shop.Checkout.run/1";
    let is_shown = async || Ok(output(&["status"]).await.contains(crash).then_some(()));
    wait::until("the status shows the crash", PATIENCE, is_shown).await.unwrap();
    assert_says(&output(&["events"]).await, &[crash]);
    assert_eq!(stage.ctl.rollout(&ended.id).await.unwrap().summary.phase, "completed");
    assert_eq!(Request::checkout("status").send(stage.canary()).await.unwrap(), 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_crash_rolls_the_canary_back_whatever_the_method() {
    let (_directory, stage) = stage(2, BROKEN).await;
    let [a, b] = [(); 2].map(|()| stage.cluster.another_app_port().unwrap());
    let port = stage.canary().port();
    let listen = format!(
        "listen = {{ address = \"{{{{node.address}}}}:{port}\", by = \"socket\", ports = [{a}, {b}] }}"
    );
    let listen = format!(
        "{listen}\nupgrade.restart = \"overlap\"\nupgrade.drain = \"1s\"\nupgrade.stateful = \"hot\""
    );
    stage.apply(&format!("{NO_BAKE}\n{listen}")).await.unwrap();
    stage.ctl.carry_out(&stage.ctl.plan_settings(APP).await.unwrap()).await.unwrap();
    build_a_baseline(&stage, 60).await;
    stage.traffic.send_modify(|traffic| traffic.checkout = Some(("view", 0.8)));
    for (policy, method) in [("auto", "hot"), ("restart", "overlap")] {
        stage.apply(&format!("{LONG_BAKE}\n{listen}\nupgrade.method = \"{policy}\"")).await.unwrap();
        let id = start(&stage, BROKEN).await;
        let watched = stage.ctl.try_run(&["rollout", "watch", &id]).await.unwrap().stdout;
        assert_says(
            &watched,
            &[
                "n1: new crash, ",
                "(0 before, 0 on n2)\n  KeyError in Shop.View.render/1 (changed in this release)",
            ],
        );
        let RolloutJson { summary, nodes, .. } = stage.ctl.rollout(&id).await.unwrap();
        assert_eq!((&*summary.phase, &*nodes[0].method, nodes[1].touched), ("reverted", method, false));
    }
    assert_eq!(stage.ctl.status().await.unwrap().quarantines.len(), 0);
    let errors = stage.ctl.run(&["app", "errors", APP]).await.unwrap().stdout;
    for (crash, first) in
        [("KeyError in Shop.View.render/1", BROKEN), ("ArgumentError in Shop.Legacy.run/1", BASE)]
    {
        assert!(errors.lines().any(|line| line.contains(crash) && line.contains(first)), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn each_crash_in_a_request_to_cowboy_counts_once() {
    let mut test = TestCluster::formed(1).await;
    test.samples = Samples::behind_cowboy().await.unwrap();
    test.install(&["1.0.0"], &quick()).await;
    let (ctl, app) = (test.ctl(), test.cluster.apps()[0].1);
    // Cowboy keeps the connection open after a crash, and the harness's own client would wait for it to close.
    let url = format!("http://{app}/wake/no-such-process");
    let mut curl = tokio::process::Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--write-out", "%{http_code} "]).args([&url; 5]);
    assert_eq!(String::from_utf8(curl.output().await.unwrap().stdout).unwrap(), "500 ".repeat(5));
    let listed = async || {
        let list: serde_json::Value = ctl.json(&["app", "errors", APP]).await?;
        Ok((list["errors"][0]["count"].as_u64() >= Some(5)).then(|| list["errors"].clone()))
    };
    let errors = wait::until("the crashes are listed", PATIENCE, listed).await.unwrap();
    assert_eq!((errors.as_array().unwrap().len(), errors[0]["count"].as_u64()), (1, Some(5)), "{errors}");
    assert_says(
        &ctl.run(&["app", "errors", APP]).await.unwrap().stdout,
        &["badarg in shop_routes:respond/1"],
    );
}
