//! Keys that expire, and limits that cannot be given.

use super::shared_cluster::add_key;
use crate::support::{TestCluster, assert_says};
use chaos_tests::wait;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_key_is_refused_and_cannot_be_renewed() {
    let test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let trial = add_key(&test, "trial", &["--expires-in", "2d"]).await;
    let brief = add_key(&test, "brief", &["--expires-in", "1s"]).await;
    let is_refused = async || Ok(ctl.expect_refusal(&["--identity", &brief, "app", "list"]).await.ok());
    let refusal = wait::until("the key has expired", Duration::from_secs(60), is_refused).await.unwrap();
    assert_says(&refusal, &["expired on"]);
    assert_says(
        &ctl.expect_refusal(&["operator", "renew", "brief", "--print"]).await.unwrap(),
        &["has expired"],
    );

    // A new identity does not extend a key.
    let until = async || {
        let operators: Vec<serde_json::Value> = ctl.json(&["operator", "list"]).await.unwrap();
        operators.into_iter().find(|operator| operator["name"] == "trial").unwrap()["expires_at"].clone()
    };
    let before = until().await;
    ctl.run(&["--identity", &trial, "app", "list"]).await.unwrap();
    ctl.run(&["operator", "renew", "trial", "--print"]).await.unwrap();
    assert_eq!(until().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_not_issued_with_limits_that_would_not_hold() {
    let test = TestCluster::without_vms(1).await;
    for (options, reason) in [
        ("--role admin --app shop", "an admin can add other keys"),
        ("--role admin --expires-in 1d", "an admin can add other keys"),
        ("--role operator --app shpo", "did you mean shop?"),
        ("--role operator --expires-in 0s", "lifetime"),
    ] {
        let line = format!("operator add ci --print {options}");
        assert_says(&test.ctl().expect_refusal(&Vec::from_iter(line.split(' '))).await.unwrap(), &[reason]);
    }
}
