//! The audit trail in the daemons' logs, and `relupctl events --access`.

use crate::support::{TestCluster, assert_says};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use serde_json::Value;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

/// The fields of the lines with this action in a daemon's JSON log.
fn lines(test: &TestCluster, index: usize, action: &str) -> Vec<Value> {
    let log = std::fs::read_to_string(test.cluster.members()[index].log()).unwrap();
    log.lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|line| line["target"] == "relupd::audit" && line["fields"]["action"] == action)
        .map(|line| line["fields"].clone())
        .collect()
}

async fn first_line(test: &TestCluster, index: usize, action: &str) -> Value {
    let find = async || Ok(lines(test, index, action).into_iter().next());
    wait::until(&format!("a line with the action {action}"), PATIENCE, find).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_logs_an_event_once_at_any_log_level() {
    let mut test = TestCluster::prepared(2).await;
    test.cluster.configure("\n[log]\nformat = \"json\"\nlevel = \"error\"\n").unwrap();
    test.cluster.form().await.unwrap();
    test.apply_fake("bake = \"100ms\"").await;
    let ctl = test.ctl();
    ctl.run(&["app", "freeze", APP, "--reason", "summer sale"]).await.unwrap();
    for index in 0..2 {
        let line = first_line(&test, index, "freeze").await;
        assert_eq!(line["app"], APP);
        assert!(line["event"].is_u64(), "{line}");
        assert_says(line["actor"].as_str().unwrap(), &["uid ", " on n1"]);
        assert_says(line["message"].as_str().unwrap(), &["summer sale"]);
    }

    test.cluster.stop_daemon(1).await.unwrap();
    test.cluster.start_daemon(1).await.unwrap();
    // Lines are written in order, so any repeated one would come before this one.
    test.apply_fake("bake = \"200ms\"").await;
    first_line(&test, 1, "spec-changed").await;
    assert_eq!(lines(&test, 1, "freeze").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_backups_and_reads_are_recorded_outside_the_events() {
    let mut test = TestCluster::without_vms(2).await;
    let ctl = test.ctl();
    let ada = test.path().join("ada").to_string_lossy().into_owned();
    ctl.run(&["operator", "add", "ada", "--role", "viewer", "--out", &ada]).await.unwrap();
    let address = test.cluster.members()[1].listen().to_string();
    let status = ["--identity", ada.as_str(), "--address", address.as_str(), "status"];
    wait::until("n2 knows the operator", PATIENCE, async || ctl.run(&status).await.map(Some)).await.unwrap();
    ctl.run(&["app", "freeze", APP, "--reason", "summer sale"]).await.unwrap();
    let plan = ctl.plan(APP, "0.2.0").await.unwrap().id;
    let of_people = async || {
        let events = ctl.run(&["events", "--last", "0"]).await.unwrap().stdout;
        events.lines().filter(|line| line.contains("(uid ") || line.contains("(ada)")).count()
    };
    let before = of_people().await;

    let token = ["--identity", ada.as_str(), "--address", address.as_str(), "cluster", "token"];
    for _ in 0..3 {
        ctl.expect_refusal(&token).await.unwrap();
    }
    ctl.expect_refusal(&["rollout", "start", &plan]).await.unwrap();
    ctl.run(&["cluster", "backup", &test.path().join("backup").to_string_lossy(), "--unencrypted"])
        .await
        .unwrap();
    // The fake driver may have no output to return, but the attempt is a read.
    ctl.try_run(&["app", "logs", APP]).await.unwrap();
    assert_eq!(of_people().await, before);

    test.cluster.stop_daemon(1).await.unwrap();
    let log = std::fs::read_to_string(test.cluster.members()[1].log()).unwrap();
    assert_says(&log, &["ada: request refused: CreateToken", "(2 more)"]);
    test.cluster.start_daemon(1).await.unwrap();
    let listed_with = async |part: &str| {
        let list = async || {
            let listed = ctl.run(&["events", "--access"]).await?.stdout;
            Ok(Some(listed).filter(|listed| listed.contains(part)))
        };
        wait::until(part, PATIENCE, list).await.unwrap()
    };
    assert_says(
        &listed_with("n2: request refused: CreateToken").await,
        &[
            "3 times",
            "(ada)",
            "StartRollout was rejected",
            "n1: backup taken",
            &format!("{APP} n1: log read"),
        ],
    );

    ctl.run(&["operator", "revoke", "ada"]).await.unwrap();
    let is_refused = async || Ok(ctl.try_run(&status).await?.stderr.contains("it is revoked").then_some(()));
    wait::until("n2 knows of the revocation", PATIENCE, is_refused).await.unwrap();
    listed_with("certificate refused: it is revoked").await;
}
