//! Panics in the daemon's loops, caused at fail points.

use crate::support::{TestCluster, assert_says, quick};
use axum::http::StatusCode;
use chaos_tests::cluster::APP;
use chaos_tests::crash::FailPoints;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use std::fs;
use std::time::Duration;
use tokio::sync::mpsc;

const PATIENCE: Duration = Duration::from_secs(120);

async fn cluster_with_fail_points(size: u8) -> TestCluster {
    let mut test = TestCluster::prepared(size).await;
    let (name, value) = FailPoints::new(&test.path().join("points")).unwrap().variable();
    test.cluster.set_environment(&name, &value);
    test.cluster.form().await.unwrap();
    test
}

/// The first daemon that passes this task's fail point panics there, once.
fn order_panic(test: &TestCluster, task: &str) {
    fs::write(test.path().join("points").join(format!("panic-{task}")), "").unwrap();
}

/// A webhook's URL, and the bodies that arrive there.
async fn receiver() -> (String, mpsc::UnboundedReceiver<String>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (received, bodies) = mpsc::unbounded_channel();
    let handle = async move |body: String| {
        let _or_ended = received.send(body);
        StatusCode::OK
    };
    tokio::spawn(async { axum::serve(listener, axum::Router::new().fallback(handle)).await });
    (url, bodies)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_the_notifier_is_shown_on_every_node_and_costs_no_daemon() {
    let mut test = cluster_with_fail_points(3).await;
    let (url, mut bodies) = receiver().await;
    order_panic(&test, "notifier");
    test.ctl().run_with_input(&["notify", "set", "ops"], &url).await.unwrap();

    let mut notes = Vec::new();
    for index in 0..3 {
        let ctl = test.cluster.ctl(index);
        let has_note = async || {
            let status = ctl.status().await?;
            Ok(status.cluster.notes.into_iter().find(|note| note.contains("\"notifier\", which panicked")))
        };
        notes.push(wait::until("status shows the panic", PATIENCE, has_note).await.unwrap());
    }
    let has_panicked =
        |log| fs::read_to_string(log).unwrap().contains("a test has ordered a panic in notifier");
    let panicked = test.cluster.members().iter().position(|node| has_panicked(node.log())).unwrap();
    let node = &test.cluster.members()[panicked];
    assert_says(&fs::read_to_string(node.log()).unwrap(), &["a task panicked; restarting it"]);
    for note in &notes {
        assert_says(note, &[&format!("on {}, relupd restarted", node.name())]);
    }

    // The alert needs the restarted notifier, and a quorum that includes its node.
    let lost = (panicked + 1) % 3;
    let alert = format!("node {} is unreachable", test.cluster.members()[lost].name());
    test.cluster.kill_daemon(lost).unwrap();
    loop {
        let body = tokio::time::timeout(PATIENCE, bodies.recv()).await.unwrap().unwrap();
        if body.contains(&alert) {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_an_agent_or_in_consensus_ends_the_daemon_and_the_app_keeps_running() {
    let mut test = cluster_with_fail_points(1).await;
    test.install(&["0.1.0", "0.2.0"], &quick()).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();

    // Health checks are no part of the agent, although it needs their results.
    order_panic(&test, "health-checks");
    let has_note = async || {
        let notes = test.ctl().status().await?.cluster.notes;
        Ok(notes.into_iter().find(|note| note.contains("\"health checks of shop\", which panicked")))
    };
    wait::until("status shows the panic", PATIENCE, has_note).await.unwrap();
    test.wait_until_app_is_healthy(APP).await;

    for (task, reason) in [("agent", "task \"agent of shop\" panicked"), ("consensus", "consensus failed")] {
        order_panic(&test, task);
        // A plan changes the state, which wakes both loops. The daemon may end before it responds.
        let _or_interrupted = test.ctl().plan(APP, "0.2.0").await;
        let (has_failed, last_line) = test.cluster.wait_for_exit(0).await.unwrap();
        assert!(has_failed, "{task}: {last_line}");
        assert_says(&last_line, &[reason]);
        assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before), "{task}");

        test.cluster.start_daemon(0).await.unwrap();
        test.cluster.wait_until_settled().await.unwrap();
        test.wait_until_app_is_healthy(APP).await;
        assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before), "{task}");
    }
    let rolled = test.ctl().roll(APP, "0.2.0").await.unwrap().summary;
    assert_eq!(rolled.phase, "completed", "{}", rolled.reason);
}
