//! What relupctl reports about hosts that are down and apps that are unhealthy.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::witness::AppSnapshot;
use chaos_tests::{http, wait};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_down_is_reported_as_unreachable_and_its_app_as_unknown() {
    let mut test = TestCluster::installed(3, &["0.1.0"]).await;
    let ctl = test.ctl();
    let off = AppSnapshot::take_all(&test.cluster.apps()).await.unwrap().remove(1);
    test.cluster.kill_daemon(1).unwrap();
    off.process.signal(Signal::KILL, false);
    let noticed = async || Ok((ctl.status().await?.instance("n2", APP)?.health == "unknown").then_some(()));
    wait::until("the health of the app on n2 is unknown", PATIENCE, noticed).await.unwrap();
    // On a busy machine, n3 may look unreachable for a moment, too.
    for (command, parts) in [
        (&["app", "list"][..], &["2 of 3", "0.1.0 on 2, unknown on 1"][..]),
        (&["status"], &["3 voters, n2 unreachable: one more failure would lose the quorum"]),
    ] {
        let says_it = async || {
            let shown = ctl.run(command).await?.stdout;
            anyhow::ensure!(parts.iter().all(|part| shown.contains(part)), "{shown}");
            Ok(Some(()))
        };
        wait::until("only n2 is unreachable", PATIENCE, says_it).await.unwrap();
    }

    // The wrong node: it is alive, and the quorum depends on it.
    let refused = ctl.expect_refusal(&["node", "remove", "n3", "--yes"]).await.unwrap();
    assert_says(&refused, &["only 1 of 3 voters", "n2"]);
    ctl.run(&["node", "remove", "n2", "--yes"]).await.unwrap();
    ctl.run(&["cluster", "token"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unhealthy_app_is_explained_from_every_host() {
    let test = TestCluster::installed(2, &["0.3.0"]).await;
    fs::write(test.cluster.unhealthy_file(0), "").unwrap();
    let other = test.cluster.ctl(1);
    for command in [&["app", "show", APP][..], &["node", "show", "n1"], &["status"]] {
        let explained = async || {
            let shown = other.run(command).await?.stdout;
            Ok((shown.contains("health check ready failed") && shown.contains("500")).then_some(()))
        };
        wait::until(&format!("{command:?} shows why"), PATIENCE, explained).await.unwrap();
    }
    let logs = other.run(&["app", "logs", APP, "--node", "n1", "--lines", "3"]).await.unwrap().stdout;
    assert!((1..=3).contains(&logs.lines().count()), "{logs}");
    fs::remove_file(test.cluster.unhealthy_file(0)).unwrap();
    let clear = async || Ok((!other.run(&["status"]).await?.stdout.contains("health check")).then_some(()));
    wait::until("the failure is cleared", PATIENCE, clear).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_kept_and_found() {
    let mut test = TestCluster::installed(1, &["0.1.0"]).await;
    let ctl = test.ctl();
    let all = ctl.run(&["events", "--last", "0"]).await.unwrap().stdout;
    assert_says(&all, &["n1", "rollout r1 completed"]);
    let of_app = ctl.run(&["events", "--app", APP, "--since", "1h", "--last", "0"]).await.unwrap().stdout;
    assert!(of_app.lines().count() < all.lines().count(), "{of_app}");
    assert!(of_app.lines().all(|line| line.contains(APP)), "{of_app}");
    test.cluster.stop_daemon(0).await.unwrap();
    test.cluster.start_daemon(0).await.unwrap();
    let again = ctl.run(&["events", "--last", "0"]).await.unwrap().stdout;
    assert!(again.starts_with(&all), "events were duplicated or lost: {again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_is_reported_without_secrets_and_its_dump_is_fetched_from_another_host() {
    let spec = SpecConfig { environment: "TOKEN = \"{{secret.TOKEN}}\"", ..quick() };
    let test = TestCluster::formed(2).await;
    test.apply(&spec).await;
    test.ctl().run_with_input(&["app", "secret", "set", APP, "TOKEN"], "hunter2hunter2").await.unwrap();
    test.install(&["0.1.0"], &spec).await;
    let other = test.cluster.ctl(1);
    http::get(test.cluster.apps()[0].1, "/crash/TOKEN").await.unwrap_err();
    let shows = async |command: &[&str], part: &str| {
        let has_it = async || Ok(Some(other.run(command).await?.stdout).filter(|shown| shown.contains(part)));
        let shown = wait::until(part, PATIENCE, has_it).await.unwrap();
        assert!(!shown.contains("hunter2"), "{shown}");
        shown
    };
    let events = shows(&["events", "--node", "n1"], "wrote crash dump").await;
    assert_says(&events, &["went down at", "Z: gave up with $TOKEN"]);
    shows(&["node", "show", "n1"], "last output").await;

    // The dump is complete once the next VM serves.
    AppSnapshot::wait_for_version(test.cluster.apps()[0].1, "0.1.0", PATIENCE).await.unwrap();
    let list = shows(&["app", "dumps", APP], "gave up with $TOKEN").await;
    let (name, file) = (list.split_whitespace().last().unwrap(), test.path().join("fetched"));
    let fetch = ["app", "dumps", APP, "--fetch", name, "--to", file.to_str().unwrap()];
    other.run(&fetch).await.unwrap();
    let dump = fs::read(&file).unwrap();
    assert!(dump.starts_with(b"=erl_crash_dump") && dump.ends_with(b"=end\n"));
    assert_eq!(file.metadata().unwrap().mode() & 0o077, 0);
    assert_says(&other.expect_refusal(&fetch).await.unwrap(), &["exists"]);
}
