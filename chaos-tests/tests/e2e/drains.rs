//! Draining hosts for maintenance: other nodes take over, and the drained ones catch up when they return.

use crate::support::{TestCluster, assert_says};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_drained_misses_a_rollout_and_catches_up() {
    let mut test = TestCluster::without_vms(3).await;
    let node = test.ctl().status().await.unwrap().leader().unwrap().to_owned();
    let index = test.cluster.index_of(&node).unwrap();
    let ctl = test.cluster.ctl((index + 1) % 3);
    // On a busy machine, the node may look unreachable for a moment.
    let is_safe = async || {
        let drained = ctl.run(&["node", "drain", &node]).await.unwrap().stdout;
        Ok((!drained.contains("drained but unreachable")).then_some(drained))
    };
    let drained = wait::until("the node is safe to shut down", PATIENCE, is_safe).await.unwrap();
    assert_says(&drained, &[&node, "safe to shut down"]);
    let is_reachable = async || {
        let status = ctl.status().await?;
        status.leader()?;
        Ok((status.instance(&node, APP)?.condition != "unknown").then_some(status))
    };
    let status = wait::until("the node is reachable", PATIENCE, is_reachable).await.unwrap();
    assert_ne!(status.leader().unwrap(), node);
    assert_eq!(status.instance(&node, APP).unwrap().condition, "stopped");
    let refused = ctl.expect_refusal(&["node", "drain", status.leader().unwrap()]).await.unwrap();
    assert_says(&refused, &["only 1 of 3 voters"]);

    let plan = ctl.run(&["plan", APP, "0.2.0"]).await.unwrap().stdout;
    assert_says(&plan, &["on 2 nodes", &format!("skipping drained nodes: {node}")]);
    assert_eq!(ctl.roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");
    test.cluster.stop_daemon(index).await.unwrap();
    test.cluster.start_daemon(index).await.unwrap();
    let here = test.cluster.ctl(index);
    wait::until("the node knows the new state", PATIENCE, async || {
        Ok(here.run(&["rollout", "list"]).await?.stdout.contains("0.2.0").then_some(()))
    })
    .await
    .unwrap();
    assert_eq!(here.status().await.unwrap().instance(&node, APP).unwrap().condition, "stopped");

    ctl.run(&["node", "undrain", &node]).await.unwrap();
    wait::until("the node has caught up", PATIENCE, async || {
        let status = ctl.status().await?;
        let instance = status.instance(&node, APP)?;
        Ok((instance.permanent == "0.2.0" && instance.health == "healthy").then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_hosts_the_voter_can_be_shut_down_and_a_timed_drain_expires() {
    let mut test = TestCluster::formed(2).await;
    let ctl = test.cluster.ctl(1);
    ctl.run(&["node", "drain", "n1", "--keep-apps"]).await.unwrap();
    test.cluster.kill_daemon(0).unwrap();
    ctl.run(&["cluster", "token"]).await.unwrap();
    ctl.run(&["node", "drain", "n1", "--for", "1s"]).await.unwrap();
    wait::until("the drain is over", PATIENCE, async || {
        Ok((!ctl.run(&["status"]).await?.stdout.contains("drained")).then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_voters_that_are_drained_at_once_one_is_refused() {
    let test = TestCluster::formed(3).await;
    let drain = async |index: usize| {
        let node = test.cluster.members()[index].name();
        test.cluster.ctl(index).try_run(&["node", "drain", node]).await.unwrap()
    };
    for _ in 0..5 {
        // Both are refused if n1 looks unreachable for a moment.
        let is_accepted = async || {
            let (second, third) = tokio::join!(drain(1), drain(2));
            Ok((second.code == 0 || third.code == 0).then_some((second, third)))
        };
        let (second, third) = wait::until("a drain is accepted", PATIENCE, is_accepted).await.unwrap();
        assert_ne!(second.code == 0, third.code == 0, "{second:?} {third:?}");
        let (drained, refused) = if second.code == 0 { ("n2", third) } else { ("n3", second) };
        assert_says(&refused.stderr, &["only 1 of 3 voters"]);
        test.ctl().run(&["node", "undrain", drained]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_healthy_instance_is_drained_only_with_consent_and_undrain_waits_for_health() {
    let test = TestCluster::installed(2, &["0.3.0"]).await;
    let ctl = test.ctl();
    let health = async |node| ctl.status().await.unwrap().instance(node, APP).unwrap().health.clone();
    std::fs::write(test.cluster.unhealthy_file(0), "").unwrap();
    let has_failed = async || Ok((health("n1").await == "failed").then_some(()));
    wait::until("the app is unhealthy on n1", PATIENCE, has_failed).await.unwrap();
    for flags in [&[][..], &["--force"]] {
        let refused = ctl.expect_refusal(&[&["node", "drain", "n2"], flags].concat()).await.unwrap();
        assert_says(&refused, &["would take shop down", "--allow-downtime"]);
    }
    assert!(!ctl.run(&["status"]).await.unwrap().stdout.contains("drained"));

    let drained = ctl.run(&["node", "drain", "n2", "--allow-downtime"]).await.unwrap();
    assert_says(&drained.stderr, &["accepted risk", "would take shop down"]);
    assert!(!drained.stdout.contains("safe"), "{drained:?}");

    std::fs::write(test.cluster.unhealthy_file(1), "").unwrap();
    let late = ctl.expect_refusal(&["node", "undrain", "n2", "--wait", "--timeout", "5s"]).await.unwrap();
    assert_says(&late, &["n2 is not serving shop yet"]);
    std::fs::remove_file(test.cluster.unhealthy_file(1)).unwrap();
    assert_says(&test.on_terminal(0, "node undrain n2", "").await, &["n2 is back in service"]);
    assert_eq!(chaos_tests::http::get(test.cluster.apps()[1].1, "/health").await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_person_is_asked_before_the_site_goes_down_and_a_script_needs_a_flag() {
    let test = TestCluster::without_vms(1).await;
    let ctl = test.ctl();
    for (command, harm) in
        [("node drain n1 --force", "it has no other host"), ("app stop shop", "the site goes down")]
    {
        assert_says(&test.on_terminal(1, command, "n\n").await, &[harm, "[y/N]", "nothing was changed"]);
        let words = Vec::from_iter(command.split(' '));
        assert_says(&ctl.expect_refusal(&words).await.unwrap(), &[harm, "`--allow-downtime`"]);
    }
    let refusal = ctl.expect_refusal(&["app", "stop", APP, "--yes", "--output", "json"]).await.unwrap();
    assert_says(&refusal, &[r#""code":"risk""#, r#""name":"downtime""#]);
    ctl.run(&["node", "drain", "n1", "--force", "--allow-downtime"]).await.unwrap();
    ctl.run(&["node", "undrain", "n1", "--wait"]).await.unwrap();
    assert_says(&test.on_terminal(0, "app stop shop", "y\n").await, &["stop of app shop requested"]);
}
