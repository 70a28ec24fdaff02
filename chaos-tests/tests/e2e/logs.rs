//! `relupctl app logs`.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, OLD, completed};
use chaos_tests::wait;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};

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

#[tokio::test(flavor = "multi_thread")]
async fn a_search_comes_before_the_line_limit_and_after_the_masking_of_secrets() {
    let test = TestCluster::formed(2).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    crowd.apply("environment.PASSWORD = \"{{secret.DB}}\"").await.unwrap();
    crowd.ctl.run_with_input(&["secrets", "set", APP, "DB"], "correct-horse").await.unwrap();
    completed(&crowd.ctl.roll(APP, OLD).await.unwrap()).unwrap();
    let print = async |code: &str| crowd.ctl.run(&["app", "rpc", APP, "--node", "n2", code]).await.unwrap();
    print(
        r#"[io:format(user, "\e[31mneedle\e[0m ~b ~s~n", [N, os:getenv("PASSWORD")]) || N <- [1, 2, 3]],
[io:format(user, "hay ~b ~s~n", [N, binary:copy(<<"x">>, 200)]) || N <- lists:seq(1, 3000)], ok."#,
    )
    .await;
    let command = ["logs", APP, "--node", "n2"];
    let logs = async |options: &[&str]| crowd.ctl.run(&[&command[..], options].concat()).await.unwrap();
    let is_written = async || Ok(logs(&["--lines", "1"]).await.stdout.contains("hay 3000 ").then_some(()));
    wait::until("the last line is written", Duration::from_secs(60), is_written).await.unwrap();

    let found = logs(&["--grep", "^needle [0-9]", "--lines", "2", "--since", "1h"]).await;
    assert_eq!(found.stdout, "needle 2 $DB\nneedle 3 $DB\n");
    assert_says(&found.stderr, &["last 2 of 3"]);
    assert_eq!(logs(&["--grep", "needle 1 c"]).await.stdout, "");
    let is_old = async || Ok(logs(&["--since", "0s"]).await.stdout.is_empty().then_some(()));
    wait::until("every line is older than now", Duration::from_secs(60), is_old).await.unwrap();

    let mut follow =
        crowd.ctl.command(&[&command[..], &["--grep", "needle", "--lines", "1", "--follow"]].concat());
    let mut follow = follow.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().unwrap(), "needle 3 $DB");
    print(r#"io:format(user, "hay~nneedle 4~n", [])."#).await;
    assert_eq!(lines.next_line().await.unwrap().unwrap(), "needle 4");
}
