//! The app's own Erlang cluster.

use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::choirs;
use chaos_tests::choir::{Choir, PATIENCE, let_in};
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
async fn erlang_nodes_stay_one_cluster_through_rollouts_and_renewals_and_let_nobody_else_in() {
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
    assert_says(
        &choir.ctl.run(&["app", "peers", "choir"]).await.unwrap().stdout,
        &["3 of 3", "choir@n2, choir@n3 by TLS"],
    );

    let pid = choir.in_tune().await.unwrap()[2].pid;
    let (roster, doors) = (root_of(pid).join("versions/.roster"), ports(&test, port));
    assert!(!fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap().contains("-setcookie"));
    assert_eq!(roster.metadata().unwrap().mode() & 0o077, 0);
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, epmd)).is_err(), "an epmd runs");
    assert!(TcpStream::connect(("127.0.0.9", port)).is_err(), "it listens on other addresses");
    assert_eq!(let_in(&roster, &roster, &doors).await.unwrap(), 3, "a member gets in");

    choir.ctl.run(&["cluster", "remove", "n3", "--yes"]).await.unwrap();
    choir.nodes.pop();
    choir.in_tune().await.unwrap();
    for how in [Path::new("plain"), Path::new("anonymous"), &roster] {
        assert_eq!(let_in(how, &roster, &doors[..2]).await.unwrap(), 0, "{how:?}");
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
    assert_says(
        &radio.ctl.run(&["app", "peers", "radio"]).await.unwrap().stdout,
        &[&format!("127.0.5.2:{port}")],
    );
}
