//! The app's own Erlang cluster.

use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::choirs;
use chaos_tests::choir::{Choir, PATIENCE, let_in};
use chaos_tests::crowd::{self, Crowd};
use chaos_tests::wait;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Its release roots do not depend on the names of nodes.
pub(crate) async fn cluster(size: u8) -> TestCluster {
    let mut test = TestCluster::prepared(size).await;
    test.cluster.allow_roots_everywhere().unwrap();
    test.cluster.form().await.unwrap();
    test
}

fn ports(test: &TestCluster, port: u16) -> Vec<SocketAddr> {
    test.cluster.apps_at(port).into_iter().map(|(_, address)| address).collect()
}

pub(crate) fn root_of(pid: u32) -> PathBuf {
    fs::read_link(format!("/proc/{pid}/cwd")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn erlang_nodes_stay_one_cluster_through_rollouts_and_renewals_and_reject_non_members() {
    let test = cluster(3).await;
    let (port, epmd) = (test.cluster.another_app_port().unwrap(), test.cluster.another_app_port().unwrap());
    let mut choir = Choir::on(&test.cluster, "choir", &format!("ERL_EPMD_PORT = \"{epmd}\"")).unwrap();
    choir.prepare(&choirs(None).await.unwrap(), "").await.unwrap();
    let warned = async || {
        Ok(choir.ctl.run(&["plan", "choir", "1.0.0"]).await?.stdout.contains("without TLS").then_some(()))
    };
    wait::until("the plan warns of the release's own distribution", PATIENCE, warned).await.unwrap();

    let tls = format!("mode = \"tls\"\nport = {port}\n");
    choir.apply(&format!("{tls}certificate_lifetime = \"40s\"")).await.unwrap();
    choir.roll(Some("1.0.0")).await.unwrap();
    choir.roll_around().await.unwrap();
    assert_eq!([choir.ask(0, "/world").await.unwrap(), choir.ask(0, "/mnesia").await.unwrap()], ["3", "3"]);
    choir.outlive_certificates().await.unwrap();
    choir.apply(&tls).await.unwrap();
    // A node does not answer while it reopens the app for the new spec.
    let all_listed = async || {
        let peers = choir.ctl.run(&["app", "peers", "choir"]).await?.stdout;
        Ok(peers.contains("3 of 3").then_some(peers))
    };
    let peers = wait::until("all nodes are listed as connected", PATIENCE, all_listed).await.unwrap();
    assert_says(&peers, &["choir@n2, choir@n3 over TLS"]);

    let pid = choir.in_tune().await.unwrap()[2].pid;
    let (peer_list, addresses) = (root_of(pid).join("versions/.roster"), ports(&test, port));
    assert!(!fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap().contains("-setcookie"));
    assert_eq!(peer_list.metadata().unwrap().mode() & 0o077, 0);
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, epmd)).is_err(), "an epmd runs");
    assert!(TcpStream::connect(("127.0.0.9", port)).is_err(), "it listens on other addresses");
    assert_eq!(let_in(&peer_list, &peer_list, &addresses).await.unwrap(), 3, "a member is accepted");

    choir.ctl.run(&["cluster", "remove", "n3", "--yes"]).await.unwrap();
    choir.nodes.pop();
    choir.in_tune().await.unwrap();
    for how in [Path::new("plain"), Path::new("anonymous"), &peer_list] {
        assert_eq!(let_in(how, &peer_list, &addresses[..2]).await.unwrap(), 0, "{how:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn elixir_nodes_keep_their_names_when_a_host_is_renamed_and_moves() {
    let mut test = cluster(2).await;
    let (mut radio, port) =
        (Choir::on(&test.cluster, "radio", "").unwrap(), test.cluster.another_app_port().unwrap());
    radio.prepare(&choirs(None).await.unwrap(), &format!("mode = \"tls\"\nport = {port}")).await.unwrap();
    radio.roll(Some("1.0.0")).await.unwrap();
    radio.roll_around().await.unwrap();

    radio.ctl.run(&["node", "rename", "n2", "other"]).await.unwrap();
    test.cluster.stop_daemon(1).await.unwrap();
    test.cluster.move_host(1, Ipv4Addr::new(127, 0, 5, 2)).unwrap();
    test.cluster.spawn_daemon(1).unwrap();
    radio.nodes = ports(&test, radio.nodes[0].port());
    assert_eq!(radio.in_tune().await.unwrap()[1].node, "radio@n2");
    let peers = radio.ctl.run(&["app", "peers", "radio"]).await.unwrap().stdout;
    assert_says(&peers, &[&format!("127.0.5.2:{port}")]);
}

/// Three hosts stay while others join and are removed. The daemon of the third is down for every other round, so its VM
/// has an outdated peer list.
async fn remaining_nodes_stay_connected(rounds: u8) {
    const STAYING: usize = 3;
    let mut test = TestCluster::prepared(3 + rounds).await;
    for index in 0..STAYING {
        test.cluster.start_daemon(index).await.unwrap();
    }
    let ctl = test.ctl();
    ctl.run(&["cluster", "init"]).await.unwrap();
    let join = async |test: &TestCluster, index| {
        test.cluster.ctl(index).run(&["cluster", "join", &ctl.token().await.unwrap()]).await.unwrap();
    };
    join(&test, 1).await;
    join(&test, 2).await;
    let tls = format!(
        "distribution.mode = \"tls\"\ndistribution.port = {}",
        test.cluster.another_app_port().unwrap()
    );
    Crowd::install(&test.cluster, &format!("upgrade.unreachable = \"skip\"\n{tls}")).await.unwrap();
    let ask = async |node: &str, expression: &str| {
        anyhow::Ok(
            ctl.try_run(&["app", "rpc", crowd::APP, "--node", node, expression])
                .await?
                .stdout
                .trim()
                .to_owned(),
        )
    };
    let until =
        async |node: &str, expression: &str| {
            wait::until(expression, PATIENCE, async || {
                Ok((ask(node, expression).await? == "true").then_some(()))
            })
            .await
            .unwrap();
        };
    let watch =
        "register(watcher, spawn(fun() -> net_kernel:monitor_nodes(true), timer:sleep(infinity) end)).";
    for node in ["n1", "n2", "n3"] {
        until(node, "length(nodes()) == 2.").await;
        assert_eq!(ask(node, watch).await.unwrap(), "true");
    }

    for index in STAYING..STAYING + usize::from(rounds) {
        let (name, is_down) = (format!("n{}", index + 1), index % 2 == 0);
        test.cluster.start_daemon(index).await.unwrap();
        join(&test, index).await;
        if is_down {
            test.cluster.kill_daemon(2).unwrap();
        }
        until("n1", &format!("lists:member(crowd@{name}, nodes()).")).await;
        ctl.run(&["cluster", "remove", &name, "--yes"]).await.unwrap();
        for node in ["n1", "n2"] {
            until(node, "length(nodes()) == 2.").await;
        }
        test.cluster.kill_daemon(index).ok();
        if is_down {
            test.cluster.start_daemon(2).await.unwrap();
        }
    }
    let lost = "{messages, All} = process_info(whereis(watcher), messages), [Node || {nodedown, Node} <- All, lists:member(Node, [crowd@n1, crowd@n2, crowd@n3])].";
    for node in ["n1", "n2", "n3"] {
        until(node, "true.").await;
        assert_eq!(ask(node, lost).await.unwrap(), "[]", "{node}");
    }

    let peers = async || anyhow::Ok(ctl.run(&["app", "peers", crowd::APP]).await?.stdout);
    let before = peers().await.unwrap();
    assert!(!before.contains("reconnected"), "{before}");
    assert_eq!(ask("n1", "disconnect_node(crowd@n2).").await.unwrap(), "true");
    let reported = async || Ok(peers().await?.contains("crowd@n1 reconnected to crowd@n2").then_some(()));
    wait::until("the lost connection is reported", PATIENCE, reported).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_join_and_leave_without_disconnecting_the_others() {
    remaining_nodes_stay_connected(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn fifty_hosts_join_and_leave_without_disconnecting_the_others() {
    remaining_nodes_stay_connected(50).await;
}
