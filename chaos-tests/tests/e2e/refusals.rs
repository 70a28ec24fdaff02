//! Configurations, specs, join tokens and operators that must be refused.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::wait;
use serde_json::Value;
use std::fs;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_misconfigured_daemon_exits_with_the_reason() {
    let mut test = TestCluster::prepared(1).await;
    let config = test.cluster.members()[0].config();
    let good = fs::read_to_string(&config).unwrap();
    let listen = test.cluster.members()[0].listen();
    for (from, to, expected) in [
        ("[metrics]", "[metrix]", "metrix"),
        ("listen = \"127.0.0.1", "listen = \"0.0.0.0", "every network"),
        ("listen = \"127.0.0.1", "listen = \"192.0.2.7", "192.0.2.7"),
        ("state_dir", "interface = \"nowhere0\"\nstate_dir", "nowhere0"),
    ] {
        fs::write(&config, good.replacen(from, to, 1)).unwrap();
        test.cluster.spawn_daemon(0).unwrap();
        let (failed, output) = test.cluster.wait_for_exit(0).await.unwrap();
        assert!(failed);
        assert_says(&output, &[expected]);
    }
    fs::write(&config, &good).unwrap();
    let taken = std::net::TcpListener::bind(listen).unwrap();
    test.cluster.spawn_daemon(0).unwrap();
    let (failed, output) = test.cluster.wait_for_exit(0).await.unwrap();
    assert!(failed);
    assert_says(&output, &[&listen.to_string()]);
    drop(taken);
    test.cluster.start_daemon(0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_refuses_a_state_directory_that_is_in_use() {
    let mut test = TestCluster::prepared(2).await;
    test.cluster.start_daemon(0).await.unwrap();
    let (config, mine) =
        (test.cluster.members()[1].config(), test.cluster.members()[1].state_dir().to_owned());
    let theirs = test.cluster.members()[0].state_dir().to_owned();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace(&*mine.to_string_lossy(), &theirs.to_string_lossy())).unwrap();
    test.cluster.spawn_daemon(1).unwrap();
    let (failed, output) = test.cluster.wait_for_exit(1).await.unwrap();
    assert!(failed);
    assert_says(&output, &[&*theirs.to_string_lossy()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_refuses_the_state_of_another_node_or_cluster() {
    let mut test = TestCluster::formed(2).await;
    for index in [0, 1] {
        test.cluster.stop_daemon(index).await.unwrap();
    }
    let state = |index: usize| test.cluster.members()[index].state_dir().join("raft.redb");
    let (theirs, mine) = (state(0), state(1));
    let kept = fs::read(&mine).unwrap();
    fs::copy(&theirs, &mine).unwrap();
    test.cluster.spawn_daemon(1).unwrap();
    let (failed, output) = test.cluster.wait_for_exit(1).await.unwrap();
    assert!(failed);
    assert_says(&output, &["raft.redb"]);
    fs::write(&mine, kept).unwrap();

    let other = TestCluster::formed(1).await;
    let kept = fs::read(&theirs).unwrap();
    fs::copy(other.cluster.members()[0].state_dir().join("raft.redb"), &theirs).unwrap();
    test.cluster.spawn_daemon(0).unwrap();
    let (failed, output) = test.cluster.wait_for_exit(0).await.unwrap();
    assert!(failed);
    assert_says(&output, &["raft.redb"]);
    fs::write(&theirs, kept).unwrap();

    // Nothing was lost.
    test.cluster.start_daemon(0).await.unwrap();
    test.cluster.start_daemon(1).await.unwrap();
    test.cluster.wait_until_settled().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_spec_is_refused_with_the_wrong_line() {
    let test = TestCluster::formed(1).await;
    let good = fs::read_to_string(test.cluster.write_spec(&quick()).unwrap()).unwrap();
    let path = test.path().join("bad.toml");
    let file = path.to_string_lossy().into_owned();
    for (from, to, expected) in [
        ("canary = 1", "canery = 1", "canery"),
        ("bake = \"800ms\"", "bake = \"soon\"", "bake"),
        ("status = 200", "status = 200\nbody = \"(\"", "body"),
        ("http = \"http://", "http = \"ht tp://", "http"),
        ("role = \"web\"", "role = \"nobody\"", "nobody"),
    ] {
        assert!(good.contains(from), "{from}");
        fs::write(&path, good.replacen(from, to, 1)).unwrap();
        let output = test.ctl().expect_refusal(&["app", "apply", &file]).await.unwrap();
        assert_says(&output, &[&file, expected]);
    }
    let apps: Vec<serde_json::Value> = test.ctl().json(&["app", "list"]).await.unwrap();
    assert!(apps.is_empty(), "{apps:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_and_expired_tokens_are_refused() {
    let mut test = TestCluster::prepared(2).await;
    for index in [0, 1] {
        test.cluster.start_daemon(index).await.unwrap();
    }
    let (first, second) = (test.cluster.ctl(0), test.cluster.ctl(1));
    let output = second.expect_refusal(&["cluster", "token"]).await.unwrap();
    assert_says(&output, &["relupctl cluster init"]);
    let output = second.expect_refusal(&["cluster", "join", "nonsense"]).await.unwrap();
    assert_says(&output, &["token"]);
    first.run(&["cluster", "init"]).await.unwrap();
    let output = first.expect_refusal(&["cluster", "init"]).await.unwrap();
    assert_says(&output, &["cluster"]);

    let token = first.token().await.unwrap();
    let output = second.expect_refusal(&["cluster", "join", &forged(&token)]).await.unwrap();
    assert_says(&output, &["token"]);
    let brief: Value = first.json(&["cluster", "token", "--ttl", "1s"]).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let output = second.expect_refusal(&["cluster", "join", brief["token"].as_str().unwrap()]).await.unwrap();
    assert_says(&output, &["expired"]);
    // None of this has used up the token.
    second.run(&["cluster", "join", &token]).await.unwrap();
    test.cluster.wait_until_settled().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_admits_only_one_node_and_a_member_cannot_join_again() {
    let mut test = TestCluster::prepared(3).await;
    for index in [0, 1, 2] {
        test.cluster.start_daemon(index).await.unwrap();
    }
    test.ctl().run(&["cluster", "init"]).await.unwrap();
    let token = test.ctl().token().await.unwrap();
    test.cluster.ctl(1).run(&["cluster", "join", &token]).await.unwrap();
    let output = test.cluster.ctl(2).expect_refusal(&["cluster", "join", &token]).await.unwrap();
    assert_says(&output, &["used", "relupctl cluster token"]);
    let fresh = test.ctl().token().await.unwrap();
    let output = test.cluster.ctl(1).expect_refusal(&["cluster", "join", &fresh]).await.unwrap();
    assert_says(&output, &["cluster"]);
    // The refusals have not used up the token.
    test.cluster.ctl(2).run(&["cluster", "join", &fresh]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_of_another_cluster_is_refused_by_the_cluster_at_its_address() {
    let mut test = TestCluster::prepared(2).await;
    test.cluster.start_daemon(0).await.unwrap();
    test.cluster.start_daemon(1).await.unwrap();
    test.ctl().run(&["cluster", "init"]).await.unwrap();
    let token = test.ctl().token().await.unwrap();
    test.cluster.stop_daemon(0).await.unwrap();
    fs::remove_dir_all(test.cluster.members()[0].state_dir()).unwrap();
    test.cluster.start_daemon(0).await.unwrap();
    test.ctl().run(&["cluster", "init"]).await.unwrap();
    let output = test.cluster.ctl(1).expect_refusal(&["cluster", "join", &token]).await.unwrap();
    assert_says(&output, &["token"]);
    let nodes = test.ctl().status().await.unwrap().cluster.nodes;
    assert_eq!(nodes.len(), 1);
}

/// The same token with a wrong secret: its last characters are changed.
fn forged(token: &str) -> String {
    let (head, tail) = token.split_at(token.len() - 8);
    let tail: String = tail.chars().map(|letter| if letter == 'a' { 'b' } else { 'a' }).collect();
    format!("{head}{tail}")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_operator_is_limited_to_its_role_until_revoked() {
    let test = TestCluster::formed(2).await;
    let ctl = test.ctl();
    let out = test.path().join("ada").to_string_lossy().into_owned();
    ctl.run(&["operator", "add", "ada", "--role", "viewer", "--out", &out]).await.unwrap();
    let address = test.cluster.members()[1].listen().to_string();
    let remote = |arguments: &[&'static str]| {
        let options = ["--identity", &out, "--address", &address].map(str::to_owned);
        options
            .into_iter()
            .chain(arguments.iter().map(|&argument| argument.to_owned()))
            .collect::<Vec<String>>()
    };
    let status = remote(&["status"]);
    let status: Vec<&str> = status.iter().map(String::as_str).collect();
    let is_known = async || ctl.run(&status).await.map(Some);
    let seen = wait::until("n2 knows the operator", Duration::from_secs(60), is_known).await.unwrap().stdout;
    assert_says(&seen, &["n1", "n2"]);
    let token = remote(&["cluster", "token"]);
    let output = ctl.expect_refusal(&token.iter().map(String::as_str).collect::<Vec<_>>()).await.unwrap();
    assert_says(&output, &["viewer"]);

    // An operator of another cluster learns nothing.
    let other = TestCluster::formed(1).await;
    let theirs = other.path().join("eve").to_string_lossy().into_owned();
    other.ctl().run(&["operator", "add", "eve", "--role", "admin", "--out", &theirs]).await.unwrap();
    let eve = ["--identity", theirs.as_str(), "--address", address.as_str(), "status"];
    let output = ctl.expect_refusal(&eve).await.unwrap();
    assert!(!output.contains("n1"), "{output}");

    ctl.run(&["operator", "revoke", "ada"]).await.unwrap();
    chaos_tests::wait::until(
        "the revocation is applied on the other node",
        std::time::Duration::from_secs(20),
        async || {
            let ended = ctl.try_run(&status).await?;
            Ok((ended.code == 1 && ended.stderr.contains("it is revoked")).then_some(()))
        },
    )
    .await
    .unwrap();
}
