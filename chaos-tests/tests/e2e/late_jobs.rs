//! CI jobs that run out of order, or beside another rollout.

use crate::deploys::{hello, says};
use crate::support::TestCluster;
use chaos_tests::checkout::{GREETING, SPEC};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, BufReader};

#[tokio::test(flavor = "multi_thread")]
async fn a_late_job_changes_nothing_and_a_job_can_wait_for_a_rollout() {
    let test = TestCluster::formed(1).await;
    let (mut checkout, _) = hello(&test).await;
    // The job clones before the next commit exists.
    let origin = checkout.directory.clone();
    checkout.shell("git clone -q --depth 1 \"file://$PWD\" ../job").await.unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    says(&checkout, 0, "deploy --yes --only-newer", &["is completed"]).await;

    checkout.directory = origin.with_file_name("job");
    says(
        &checkout,
        0,
        "deploy --yes --only-newer",
        &["is older than the deployed commit", "Welcome visitors"],
    )
    .await;
    assert!(!checkout.directory.join("_build").exists());
    says(&checkout, 0, "deploy --dry-run", &["risk (--force)", "is older than the deployed commit"]).await;
    let refusal = checkout.expect(1, "deploy --yes").await.unwrap();
    let named = refusal.split("name the release: `relupctl ").nth(1).unwrap().split('`').next().unwrap();
    says(&checkout, 0, named, &["is completed"]).await;

    checkout.edit(SPEC, "0s", "1h").unwrap();
    says(&checkout, 0, "app apply relupd.app.toml", &["spec applied"]).await;
    says(&checkout, 0, "restart --detach", &["started"]).await;
    checkout.directory = origin;
    says(&checkout, 1, "deploy --yes --only-newer", &["is in progress", "--wait"]).await;
    let mut job =
        checkout.command("deploy --yes --only-newer --wait").stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(job.stderr.take().unwrap()).lines();
    while !notes.next_line().await.unwrap().unwrap().contains("waiting for rollout") {}
    checkout.expect(0, "rollout abort").await.unwrap();
    assert!(job.wait().await.unwrap().success());
    says(&checkout, 0, "status hello", &["Welcome visitors"]).await;
}
