//! A leader whose clock jumps ahead signs certificates that are not valid yet.

use crate::support::{TestCluster, libfaketime};
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use relupd_sys::clock::wall;
use serde_json::Value;
use std::fs;
use std::ops::Range;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(90);

/// The days until a certificate expires if it was issued today, or 20 days from now.
const FROM_TODAY: Range<i64> = 29..31;
const FROM_THE_FUTURE: Range<i64> = 49..51;

fn set_clock(test: &TestCluster, index: usize, offset: &str) -> String {
    let (next, clock) = (test.path().join("clock.new"), test.path().join(format!("clock-{index}")));
    fs::write(&next, offset).unwrap();
    fs::rename(next, &clock).unwrap();
    clock.to_string_lossy().into_owned()
}

async fn start_with_own_clock(test: &mut TestCluster, index: usize) {
    let (library, clock) = (libfaketime(), set_clock(test, index, "+0"));
    test.cluster.set_environment("LD_PRELOAD", &library.to_string_lossy());
    test.cluster.set_environment("FAKETIME_TIMESTAMP_FILE", &clock);
    for flag in ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_DISABLE_SHM"] {
        test.cluster.set_environment(flag, "1");
    }
    test.cluster.start_daemon(index).await.unwrap();
}

async fn until_certificate(ctl: &Ctl, name: &str, days: Range<i64>) {
    let is_recorded = async || {
        let shown: Value = ctl.json(&["cluster", "status"]).await?;
        let node = shown["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap();
        let until: jiff::Timestamp = node["certificate_expires_at"].as_str().unwrap().parse()?;
        Ok(days.contains(&(wall().duration_until(until).as_hours() / 24)).then_some(()))
    };
    wait::until(&format!("the certificate of {name} expires in {days:?} days"), PATIENCE, is_recorded)
        .await
        .unwrap();
}

async fn with_own_clocks(size: u8) -> TestCluster {
    let mut test = TestCluster::formed(size).await;
    for index in 0..size.into() {
        test.cluster.stop_daemon(index).await.unwrap();
        start_with_own_clock(&mut test, index).await;
    }
    test
}

/// Returns the cluster, and the index and name of the node with such a certificate.
async fn after_a_jump(size: u8) -> (TestCluster, usize, String) {
    let test = with_own_clocks(size).await;
    let leader = test.cluster.wait_until_settled().await.unwrap().leader().unwrap().to_owned();
    let index = test.cluster.index_of(&leader).unwrap();
    set_clock(&test, index, "+20d");
    // Any change of the state makes the daemon check its certificate now, while it still leads.
    test.cluster.ctl(index).token().await.unwrap();
    until_certificate(&test.cluster.ctl(index), &leader, FROM_THE_FUTURE).await;
    (test, index, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_its_peers_refuse_gets_a_valid_certificate_once_its_clock_is_right() {
    let (mut test, index, name) = after_a_jump(3).await;
    test.cluster.stop_daemon(index).await.unwrap();
    // The others must have a leader of their own, and no connection that is older than the certificate.
    let other = test.cluster.ctl((index + 1) % 3);
    let is_replaced = async || Ok((other.status().await?.leader()? != name).then_some(()));
    wait::until("another node leads", PATIENCE, is_replaced).await.unwrap();
    start_with_own_clock(&mut test, index).await;
    until_certificate(&other, &name, FROM_TODAY).await;
    test.cluster.wait_until_settled().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_renews_its_certificate_once_its_clock_is_right() {
    let (test, index, name) = after_a_jump(1).await;
    set_clock(&test, index, "+0");
    until_certificate(&test.ctl(), &name, FROM_TODAY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_clocks_were_all_ahead_comes_back_after_a_restart() {
    let mut test = with_own_clocks(3).await;
    test.cluster.wait_until_settled().await.unwrap();
    let names = ["n1", "n2", "n3"];
    for index in 0..3 {
        set_clock(&test, index, "+20d");
    }
    for name in names {
        until_certificate(&test.cluster.ctl(test.cluster.index_of(name).unwrap()), name, FROM_THE_FUTURE)
            .await;
    }
    for index in 0..3 {
        test.cluster.stop_daemon(index).await.unwrap();
    }
    for index in 0..3 {
        start_with_own_clock(&mut test, index).await;
    }
    for name in names {
        until_certificate(&test.ctl(), name, FROM_TODAY).await;
    }
    test.cluster.wait_until_settled().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_clock_was_reset_keeps_its_certificate_until_an_operator_replaces_it() {
    let test = with_own_clocks(1).await;
    test.cluster.wait_until_settled().await.unwrap();
    set_clock(&test, 0, "-400d");
    // Each change of the state makes the daemon check its certificate.
    for name in ["renamed", "n1"] {
        let old = test.ctl().status().await.unwrap().leader().unwrap().to_owned();
        test.ctl().run(&["node", "rename", &old, name]).await.unwrap();
    }
    let status = test.ctl().try_run(&["status"]).await.unwrap();
    assert!(format!("{status:?}").contains("this host's clock reads"), "{status:?}");
    until_certificate(&test.ctl(), "n1", FROM_TODAY).await;

    // To the daemon, this looks the same as a node that was set up while its clock was ahead.
    test.ctl().run(&["cluster", "rejoin"]).await.unwrap();
    until_certificate(&test.ctl(), "n1", -371..-369).await;
}
