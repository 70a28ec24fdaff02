//! `relupctl app logs`.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, OLD};
use chaos_tests::wait;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn every_requested_line_arrives_even_without_a_quorum() {
    let mut test = TestCluster::formed(2).await;
    let crowd = Crowd::install(&test.cluster, "").await.unwrap();
    let print = r#"[io:format(user, "line ~b ~s~n", [N, binary:copy(<<"x">>, 200)]) || N <- lists:seq(1, 6000)], ok."#;
    crowd.ctl.run(&["app", "rpc", APP, "--node", "n2", print]).await.unwrap();
    test.cluster.kill_daemon(0).unwrap();

    let ctl = test.cluster.ctl(1);
    let read = async || {
        let logs = ctl.run(&["app", "logs", APP, "--node", "n2", "--lines", "5000"]).await?.stdout;
        Ok(Some(logs).filter(|logs| logs.contains("line 6000 ")))
    };
    let logs = wait::until("the last line is written", Duration::from_secs(60), read).await.unwrap();
    let numbers: Vec<u32> =
        logs.lines().map(|line| line.split(' ').nth(1).unwrap().parse().unwrap()).collect();
    assert_eq!(numbers, (1001..=6000).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_boot_is_explained_by_its_cause() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    crowd.apply("environment.CROWD_SIZE = \"many\"").await.unwrap();
    let reason = crowd.ctl.roll(APP, OLD).await.unwrap().summary.reason;
    assert_says(&reason, &["badarg"]);
    assert!(!reason.contains("Crash dump"), "{reason}");
}
