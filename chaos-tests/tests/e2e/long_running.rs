//! Long requests, processes that stay in old code, and limits for the cost of an upgrade.

use crate::support::{TestCluster, assert_says, bakes_for_long, is_as_expected, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::http::{self, HttpResponse};
use chaos_tests::wait;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

/// Longer than any long request takes.
const LONG: Duration = Duration::from_secs(240);

/// Starts a long request on every node. It stays in the app's code until [`wake`].
async fn start_long_requests(test: &TestCluster) -> Vec<JoinHandle<anyhow::Result<HttpResponse>>> {
    let ask = |(_, app): (String, SocketAddr)| {
        tokio::spawn(async move { http::get_within(app, "/slow/long", LONG).await })
    };
    let requests = test.cluster.apps().into_iter().map(ask).collect();
    for (node, app) in test.cluster.apps() {
        let what = format!("{node} is handling the long request");
        let handling = wait::until(&what, PATIENCE, async || {
            let answer = http::get(app, "/slow").await?;
            Ok(answer.body.contains("\"at_work\":1").then_some(()))
        });
        handling.await.unwrap();
    }
    requests
}

async fn wake(test: &TestCluster) {
    for (_, app) in test.cluster.apps() {
        assert_eq!(http::get(app, "/wake/long").await.unwrap().status, 200);
    }
}

async fn expect_answers_by(requests: Vec<JoinHandle<anyhow::Result<HttpResponse>>>, version: &str) {
    for request in requests {
        let answer = request.await.unwrap().unwrap();
        assert_eq!(answer.status, 200, "{}", answer.body);
        assert_says(&answer.body, &[version]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_requests_survive_hot_upgrades_up_and_down() {
    let waits = SpecConfig { upgrade: "old_code = \"wait\"", ..quick() };
    let test = TestCluster::installed_as(1, &["0.1.0", "0.2.0"], &waits).await;
    let ctl = test.ctl();
    for (from, to) in [("0.1.0", "0.2.0"), ("0.2.0", "0.1.0")] {
        let requests = start_long_requests(&test).await;
        let plan = ctl.plan(APP, to).await.unwrap();
        assert!(plan.steps.iter().all(|step| step.method == "hot"), "{plan:?}");
        let rollout = ctl.start(&plan).await.unwrap();
        let why = wait::until("`rollout why` names the process in old code", PATIENCE, async || {
            let why = ctl.run(&["rollout", "why", &rollout]).await?.stdout;
            Ok(why.contains("in shop_routes").then_some(why))
        });
        assert_says(&why.await.unwrap(), &["committing", "waiting for old code"]);
        assert!(requests.iter().all(|request| !request.is_finished()));
        let shown = ctl.rollout(&rollout).await.unwrap();
        assert!(shown.nodes.iter().any(|node| node.detail.contains("still in old code")), "{shown:?}");

        wake(&test).await;
        let ended = ctl.watch_to_end(&rollout).await.unwrap();
        assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
        expect_answers_by(requests, from).await;
        for node in &ended.nodes {
            let measured = node.measured.as_ref().unwrap();
            assert_eq!((measured.suspended, measured.code_changes), (1, 1), "{measured:?}");
            assert!(measured.longest_suspend_us <= measured.took_us, "{measured:?}");
            assert!(node.checks.len() > 12 && node.checks.iter().all(is_as_expected));
            assert_eq!(node.old_code, Vec::<String>::new());
        }
        test.wait_until_healthy(0).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_long_request_survives_a_rollback() {
    let test = TestCluster::installed(1, &["0.1.0", "0.2.0"]).await;
    test.apply(&bakes_for_long()).await;
    let ctl = test.ctl();
    let requests = start_long_requests(&test).await;
    let plan = ctl.plan(APP, "0.2.0").await.unwrap();
    let rollout = ctl.start(&plan).await.unwrap();
    let bakes = ctl.wait_for_rollout(&rollout, "the node bakes", |rollout| rollout.nodes[0].step == "baking");
    bakes.await.unwrap();
    ctl.run(&["rollout", "abort", &rollout]).await.unwrap();
    let reverts =
        ctl.wait_for_rollout(&rollout, "the node reverts", |rollout| rollout.nodes[0].step == "reverting");
    reverts.await.unwrap();
    assert!(requests.iter().all(|request| !request.is_finished()));
    wake(&test).await;
    let ended = ctl.watch_to_end(&rollout).await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    assert_says(&ended.nodes[0].detail, &["relup down"]);
    expect_answers_by(requests, "0.1.0").await;
}

/// Sends a request to the app, then rolls from 0.1.0 to 0.2.0, which must be rolled back. Returns the reason.
async fn reverted_rollout(upgrade: &'static str, page: &str) -> String {
    let test = TestCluster::installed_as(1, &["0.1.0", "0.2.0"], &SpecConfig { upgrade, ..quick() }).await;
    let (_, app) = test.cluster.apps().remove(0);
    assert_eq!(http::get(app, page).await.unwrap().status, 200);
    let ended = test.ctl().roll(APP, "0.2.0").await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    test.wait_until_all_run("0.1.0").await.unwrap();
    let shown = test.ctl().rollout(&ended.summary.id).await.unwrap();
    assert!(shown.nodes[0].checks.iter().any(|check| check.name == "relup"), "{shown:?}");
    ended.summary.reason
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_process_lingering_in_old_code_causes_a_rollback_if_the_policy_says_so() {
    let upgrade = "old_code = \"revert\"\nold_code_wait = \"2s\"";
    let reason = reverted_rollout(upgrade, "/linger").await;
    assert_says(&reason, &["old code still in use after 2s", "shop_lingering", "shop_routes"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_lingering_in_old_code_causes_a_restart_into_the_new_release_by_default() {
    let upgrade = "old_code_wait = \"2s\"";
    // Without the proxy, the node waits for this long.
    let progress_deadline = Duration::from_secs(30);
    let test = TestCluster::installed_as(
        1,
        &["0.1.0", "0.2.0"],
        &SpecConfig { upgrade, progress_deadline, ..quick() },
    )
    .await;
    let (_, app) = test.cluster.apps().remove(0);
    http::get(app, "/linger").await.unwrap();
    let ended = test.ctl().roll(APP, "0.2.0").await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
    test.wait_until_all_run("0.2.0").await.unwrap();
    let shown = test.ctl().run(&["rollout", "show", &ended.summary.id, "--verbose"]).await.unwrap().stdout;
    assert_says(&shown, &["restart", "still ran old code", "shop_lingering"]);
    let lingers = test.ctl().run(&["app", "rpc", APP, "whereis(shop_lingering)"]).await.unwrap().stdout;
    assert_says(&lingers, &["undefined"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_process_lingering_in_old_code_is_killed_if_the_policy_says_so() {
    let upgrade = "old_code = \"kill\"\nold_code_wait = \"2s\"";
    let test = TestCluster::installed_as(1, &["0.1.0", "0.2.0"], &SpecConfig { upgrade, ..quick() }).await;
    let (_, app) = test.cluster.apps().remove(0);
    http::get(app, "/linger").await.unwrap();
    let ended = test.ctl().roll(APP, "0.2.0").await.unwrap();
    assert_eq!(ended.summary.phase, "completed", "{}", ended.summary.reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_suspended_a_process_for_too_long_is_rolled_back() {
    let reason = reverted_rollout("max_suspend = \"50ms\"", "/drowsy/200").await;
    assert_says(&reason, &["verification failed", "suspended for ", "`max_suspend` (50ms)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_measure_suspensions_is_not_committed_under_max_suspend() {
    let reason = reverted_rollout("max_suspend = \"1s\"", "/trace").await;
    assert_says(&reason, &["`max_suspend` is 1s", "not be measured"]);
}
