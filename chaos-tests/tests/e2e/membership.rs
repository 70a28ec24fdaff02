//! Nodes that join, leave, return, and change their addresses.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use rustix::process::Signal;
use std::net::Ipv4Addr;
use std::time::Duration;

/// It takes a second or two, but the machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_installs_the_apps_release() {
    let mut test = TestCluster::prepared(2).await;
    test.cluster.start_daemon(0).await.unwrap();
    test.ctl().run(&["cluster", "init"]).await.unwrap();
    test.install(&["0.1.0"], &quick()).await;
    test.cluster.start_daemon(1).await.unwrap();
    let token = test.ctl().token().await.unwrap();
    test.cluster.ctl(1).run(&["cluster", "join", &token]).await.unwrap();
    let (_, app) = test.cluster.apps().remove(1);
    AppSnapshot::wait_for_version(app, "0.1.0", PATIENCE).await.unwrap();
    // One voter and one learner: the status explains what that means.
    let status = test.cluster.wait_until_settled().await.unwrap();
    assert_says(&status.cluster.notes.join("\n"), &["one voter", "n1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_missed_a_rollout_catches_up_when_it_returns() {
    let mut test = TestCluster::without_vms(3).await;
    test.apply_fake("unreachable = \"skip\"\nprogress_deadline = \"10s\"\nbake = \"100ms\"").await;
    test.cluster.kill_daemon(2).unwrap();
    let ctl = test.ctl();
    wait::until("the loss is noticed", Duration::from_secs(30), async || {
        let nodes = ctl.status().await?.cluster.nodes;
        Ok(nodes.iter().any(|node| node.name == "n3" && node.liveness == "dead").then_some(()))
    })
    .await
    .unwrap();
    let rolled = ctl.roll(APP, "0.2.0").await.unwrap();
    assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
    assert_eq!(ctl.status().await.unwrap().instance("n3", APP).unwrap().permanent, "0.1.0");
    test.cluster.start_daemon(2).await.unwrap();
    wait::until("the node has caught up", PATIENCE, async || {
        Ok((ctl.status().await?.instance("n3", APP)?.permanent == "0.2.0").then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_cannot_return() {
    let mut test = TestCluster::formed(3).await;
    let ctl = test.ctl();
    let output = ctl.expect_refusal(&["node", "remove", "n9", "--yes"]).await.unwrap();
    assert_says(&output, &["n9"]);
    ctl.run(&["node", "remove", "n3", "--yes"]).await.unwrap();
    wait::until("the node is gone", Duration::from_secs(30), async || {
        let nodes = ctl.status().await?.cluster.nodes;
        Ok((nodes.len() == 2 && nodes.iter().all(|node| node.name != "n3")).then_some(()))
    })
    .await
    .unwrap();
    // A restart does not bring it back in.
    test.cluster.kill_daemon(2).unwrap();
    test.cluster.spawn_daemon(2).unwrap();
    let removed = test.cluster.ctl(2);
    let output = wait::until("its daemon responds or exits", Duration::from_secs(30), async || {
        let ended = removed.try_run(&["cluster", "token", "--timeout", "5s"]).await?;
        Ok((ended.code != 0).then_some(ended.stderr))
    })
    .await
    .unwrap();
    assert!(!output.is_empty());
    assert_eq!(ctl.status().await.unwrap().cluster.nodes.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_rejoin_with_other_addresses() {
    let mut test = TestCluster::formed(3).await;
    let leader = test.ctl().status().await.unwrap().leader().unwrap().to_owned();
    let leader = test.cluster.index_of(&leader).unwrap();
    move_hosts(&mut test, &[(leader + 1) % 3], 1).await;
    move_hosts(&mut test, &[leader], 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_listens_on_the_new_address_of_its_host() {
    let mut test = TestCluster::installed(1, &["0.1.0"]).await;
    move_hosts(&mut test, &[0], 1).await;
    AppSnapshot::wait_for_version(test.cluster.apps()[0].1, "0.1.0", PATIENCE).await.unwrap();
}

/// Restarts these daemons on 127.0.`network`.0/24.
async fn move_hosts(test: &mut TestCluster, moved: &[usize], network: u8) {
    for &index in moved {
        test.cluster.stop_daemon(index).await.unwrap();
        let host = u8::try_from(index).unwrap();
        test.cluster.move_host(index, Ipv4Addr::new(127, 0, network, host + 1)).unwrap();
    }
    for &index in moved {
        test.cluster.spawn_daemon(index).unwrap();
    }
    wait_until_connected(test).await;
}

/// Waits until every node knows the current address of every node.
async fn wait_until_connected(test: &TestCluster) {
    let members = test.cluster.members();
    let mut expected: Vec<String> = members.iter().map(|member| member.listen().to_string()).collect();
    expected.sort();
    wait::until("all nodes know all addresses", PATIENCE, async || {
        for index in 0..members.len() {
            let status = test.cluster.ctl(index).status().await?;
            let nodes = &status.cluster.nodes;
            let mut known: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
            known.sort();
            if known != expected || nodes.iter().any(|node| node.liveness != "alive") {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_removed_node_reports_its_removal_and_keeps_its_app() {
    let mut test = TestCluster::installed(3, &["0.1.0"]).await;
    let (_, app) = test.cluster.apps().remove(2);
    test.ctl().run(&["node", "remove", "n3", "--yes", "--force"]).await.unwrap();
    let removed = test.cluster.ctl(2);
    for _ in 0..2 {
        wait::until("the node knows that it was removed", PATIENCE, async || {
            let notes = removed.status().await?.cluster.notes;
            Ok(notes.iter().any(|note| note.contains("removed from its cluster")).then_some(()))
        })
        .await
        .unwrap();
        let refused = removed.expect_refusal(&["cluster", "token"]).await.unwrap();
        assert_says(&refused, &["removed from its cluster", "relupctl setup HOST"]);
        // A dead VM is started again, even by a daemon that has nothing but its state file.
        let before = AppSnapshot::take(app).await.unwrap();
        before.process.signal(Signal::KILL, false);
        let after = AppSnapshot::wait_for_version(app, "0.1.0", PATIENCE).await.unwrap();
        assert!(!after.is_same_vm(&before));
        test.cluster.stop_daemon(2).await.unwrap();
        test.cluster.start_daemon(2).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_responds_is_drained_before_it_is_removed() {
    let test = TestCluster::installed(2, &["0.1.0"]).await;
    test.wait_until_app_is_healthy(APP).await;
    let (ctl, apps) = (test.ctl(), test.cluster.apps());
    let before = AppSnapshot::take(apps[1].1).await.unwrap();
    let removed = ctl.run(&["node", "remove", "n2", "--yes"]).await.unwrap();
    assert_says(&removed.stderr, &["draining n2"]);
    assert!(!before.process.is_alive() && AppSnapshot::take(apps[1].1).await.is_err());
    assert_eq!(ctl.status().await.unwrap().cluster.nodes.len(), 1);
    AppSnapshot::take(apps[0].1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_that_joins_again_takes_over_its_running_vm() {
    let mut test = TestCluster::installed(2, &["0.1.0", "0.2.0"]).await;
    let (ctl, (_, app)) = (test.ctl(), test.cluster.apps().remove(1));
    let old = AppSnapshot::take(app).await.unwrap();
    ctl.run(&["node", "remove", "n2", "--yes", "--force"]).await.unwrap();
    let rolled = ctl.roll(APP, "0.2.0").await.unwrap();
    assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);

    test.cluster.stop_daemon(1).await.unwrap();
    // Moved, so that the new directory cannot get the same inode. The harness finds its records there if the test fails.
    let lost = test.cluster.directory().join("lost");
    std::fs::create_dir(&lost).unwrap();
    std::fs::rename(test.cluster.members()[1].state_dir(), lost.join("state")).unwrap();
    test.cluster.start_daemon(1).await.unwrap();
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&old));
    test.cluster.ctl(1).run(&["cluster", "join", &ctl.token().await.unwrap()]).await.unwrap();

    wait::until("the node has caught up", PATIENCE, async || {
        Ok((ctl.status().await?.instance("n2", APP)?.settled == "0.2.0").then_some(()))
    })
    .await
    .unwrap();
    let new = AppSnapshot::wait_for_version(app, "0.2.0", PATIENCE).await.unwrap();
    assert!(new.is_same_vm(&old) || !old.process.is_alive());
    let log = std::fs::read_to_string(test.cluster.members()[1].log()).unwrap();
    assert!(log.contains("took over a process"), "{log}");
    let root = test.cluster.directory().join("n2/opt/shop");
    let is_vm = |process: &std::fs::DirEntry| {
        let program = process.path().join("exe").read_link().unwrap_or_default();
        program.starts_with(&root) && program.ends_with("beam.smp")
    };
    assert_eq!(std::fs::read_dir("/proc").unwrap().flatten().filter(is_vm).count(), 1);
}

mod needs_multicast {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn all_nodes_rejoin_with_other_addresses_at_once() {
        move_hosts(&mut TestCluster::formed(3).await, &[0, 1, 2], 3).await;
    }
}
