//! Deploys, restarts and rollbacks while the app is down, a host is dead or a host is slow.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, Visitor, quick_spec};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

const APPLICATION: &str = "lib/application.ex";

/// A checkout that is deployed, and the app's address on each node. The app does not start while `poison` exists.
async fn deployed(test: &TestCluster) -> (Checkout, Vec<SocketAddr>) {
    let ctl = test.ctl();
    let mut checkout = Checkout::of_hello(&test.path().join("developer"), ctl.program()).await.unwrap();
    checkout.socket = ctl.socket().to_owned();
    let root = format!("root = \"{}/{{{{node.name}}}}/opt/hello\"", test.cluster.directory().display());
    let port = test.cluster.another_app_port().unwrap();
    checkout.write(SPEC, &quick_spec(&root, port)).unwrap();
    let guard =
        format!("if File.exists?({:?}), do: raise(\"poisoned\")\n    visits =", test.path().join("poison"));
    checkout.edit(APPLICATION, "visits =", &guard).unwrap();
    checkout.commit("Add a spec").await.unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();
    (checkout, test.cluster.apps_at(port).into_iter().map(|(_, address)| address).collect())
}

async fn says(checkout: &Checkout, code: i32, arguments: &str, parts: &[&str]) {
    assert_says(&checkout.expect(code, arguments).await.unwrap(), parts);
}

async fn visit(app: SocketAddr) -> String {
    Visitor::connect(app).await.unwrap().visit().await.unwrap()
}

pub(crate) async fn signal_vm(checkout: &Checkout, node: &str, signal: Signal) {
    let pid =
        checkout.expect(0, &format!("app rpc --node {node} String.to_integer(System.pid)")).await.unwrap();
    let pid = pid.split_whitespace().find_map(|word| word.parse().ok()).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

async fn wait_until_it_says(test: &TestCluster, arguments: &[&str], part: &str) {
    let says_it = async || Ok(test.ctl().run(arguments).await?.stdout.contains(part).then_some(()));
    wait::until(part, PATIENCE, says_it).await.unwrap();
}

async fn wait_until_dead(test: &TestCluster, name: &str) {
    let is_dead = async || {
        let nodes = test.ctl().status().await?.cluster.nodes;
        Ok(nodes.iter().any(|node| node.name == name && node.liveness == "dead").then_some(()))
    };
    wait::until("the node is dead", PATIENCE, is_dead).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_that_dies_at_every_start_gets_its_fix_with_one_command() {
    let test = TestCluster::formed(2).await;
    let (checkout, apps) = deployed(&test).await;
    fs::write(test.path().join("poison"), "").unwrap();
    for node in ["n1", "n2"] {
        signal_vm(&checkout, node, Signal::KILL).await;
    }
    // A node reports the crash only after it has tried to start the app again.
    for node in ["n1", "n2"] {
        let is_reported =
            async || Ok(test.ctl().status().await?.instance(node, "hello")?.running.is_empty().then_some(()));
        wait::until("the node reports the crash", PATIENCE, is_reported).await.unwrap();
    }

    checkout.edit(APPLICATION, "poisoned", "still poisoned").unwrap();
    checkout.commit("Try something").await.unwrap();
    let parts = [
        "failing now, so upgraded first",
        "is rolled back",
        "still poisoned",
        "not quarantined",
        "`--skip-node n",
    ];
    says(&checkout, 3, "deploy --yes", &parts).await;
    says(&checkout, 0, "quarantine list", &["no releases are quarantined"]).await;

    checkout.edit(APPLICATION, "raise(\"still poisoned\")", ":ok").unwrap();
    checkout.commit("Ignore the poison").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    for app in apps {
        assert_eq!(visit(app).await, "Hello, visitor 1");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn status_says_how_a_skipped_node_that_cannot_recover_gets_the_fix() {
    let test = TestCluster::formed(2).await;
    let (checkout, apps) = deployed(&test).await;
    fs::write(test.path().join("poison"), "").unwrap();
    signal_vm(&checkout, "n2", Signal::KILL).await;
    checkout.edit(APPLICATION, "raise(\"poisoned\")", ":ok").unwrap();
    checkout.commit("Ignore the poison").await.unwrap();
    says(&checkout, 0, "deploy --yes --skip-node n2 --allow-downtime", &["not upgraded: n2"]).await;

    wait_until_it_says(&test, &["status"], "`relupctl node repair n2 --app hello`").await;
    checkout.expect(0, "node repair n2 --app hello").await.unwrap();
    let answers = async || Ok(Some(Visitor::connect(apps[1]).await?.visit().await?));
    assert_eq!(wait::until("n2 answers", PATIENCE, answers).await.unwrap(), "Hello, visitor 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quarantined_build_is_retried_with_the_flag_in_the_hint() {
    let test = TestCluster::formed(1).await;
    let (checkout, apps) = deployed(&test).await;
    let database = test.path().join("database");
    checkout.edit(APPLICATION, "visits =", &format!("File.read!({database:?})\n    visits =")).unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Use a database").await.unwrap();
    says(&checkout, 3, "deploy --yes", &["is rolled back"]).await;

    fs::write(database, "").unwrap();
    says(&checkout, 0, "deploy --dry-run", &["is quarantined", "risk (--retry)"]).await;
    says(&checkout, 1, "deploy --yes", &["is quarantined", "`--retry`"]).await;
    says(&checkout, 0, "deploy --dry-run --retry", &["on 1 node"]).await;
    says(&checkout, 1, "deploy --yes", &["is quarantined"]).await;
    says(&checkout, 0, "deploy --yes --retry", &["is completed"]).await;
    says(&checkout, 0, "quarantine list", &["no releases are quarantined"]).await;
    assert_eq!(visit(apps[0]).await, "Welcome, visitor 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_host_is_left_out_and_catches_up() {
    let mut test = TestCluster::without_vms(3).await;
    let ctl = test.ctl();
    assert_eq!(ctl.roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");
    // A rollout that waited for the host would outlast the test.
    test.apply_fake("bake = \"100ms\"\nprogress_deadline = \"1h\"").await;
    test.cluster.kill_daemon(2).unwrap();
    wait_until_dead(&test, "n3").await;

    let refusal = ctl.expect_refusal(&["app", "restart", APP, "--yes"]).await.unwrap();
    assert_says(&refusal, &["nothing was changed: n3 is unreachable", "`--skip-node n3`"]);
    let restarted = ctl.run(&["app", "restart", APP, "--skip-node", "n3", "--watch"]).await.unwrap().stdout;
    assert_says(&restarted, &["on 2 of 3 nodes", "not upgraded: n3"]);

    let without_n2 = ["app", "restart", APP, "--skip-node", "n3", "--skip-node", "n2"];
    let refusal = ctl.expect_refusal(&[&without_n2[..], &["--skip-node", "n1"]].concat()).await.unwrap();
    assert_says(&refusal, &["all nodes that need a change are unreachable or skipped"]);
    let refusal = ctl.expect_refusal(&["app", "restart", APP, "--skip-node", "n9"]).await.unwrap();
    assert_says(&refusal, &["n9"]);

    let rolled_back = ctl.run(&["rollback", APP, "--yes", "--watch"]).await.unwrap().stdout;
    assert_says(&rolled_back, &["back to 0.1.0 on 2 of 3 nodes", "not upgraded: n3"]);
    test.cluster.start_daemon(2).await.unwrap();
    let has_caught_up =
        async || Ok((ctl.status().await?.instance("n3", APP)?.permanent == "0.1.0").then_some(()));
    wait::until("n3 has caught up", PATIENCE, has_caught_up).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_healthy_instance_is_restarted_only_with_consent() {
    let mut test = TestCluster::without_vms(3).await;
    let ctl = test.ctl();
    ctl.run(&["node", "drain", "n2", "--force"]).await.unwrap();
    test.cluster.kill_daemon(2).unwrap();
    wait_until_dead(&test, "n3").await;

    let restart = ["app", "restart", APP, "--watch"];
    let refusal = ctl.expect_refusal(&restart).await.unwrap();
    assert_says(&refusal, &["no healthy instance besides n1"]);
    let flags = refusal.rsplit('`').nth(1).unwrap();
    assert_eq!(flags, "--skip-node n3 --allow-downtime");
    ctl.run(&Vec::from_iter(restart.into_iter().chain(flags.split(' ')))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spec_that_refuses_unreachable_nodes_keeps_its_meaning_and_the_hints_help() {
    let mut test = TestCluster::without_vms(3).await;
    let ctl = test.ctl();
    assert_eq!(ctl.roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");
    let patient = "bake = \"100ms\"\nunreachable = \"refuse\"";
    test.apply_fake(&format!("{patient}\nprogress_deadline = \"4s\"\nold_code_wait = \"1s\"")).await;
    test.cluster.kill_daemon(2).unwrap();
    wait_until_dead(&test, "n3").await;

    let refused = ctl.try_run(&["rollback", APP, "--watch"]).await.unwrap().stdout;
    assert_says(&refused, &["is refused", "`--skip-node n3`"]);
    let refused = ctl.roll(APP, "0.1.0").await.unwrap().summary;
    assert_eq!(refused.phase, "refused");
    wait_until_it_says(&test, &["rollout", "show", &refused.id], "`relupctl node drain n3 --keep-apps`")
        .await;

    test.apply_fake(patient).await;
    ctl.run(&["rollback", APP, "--to", "0.1.0", "--skip-node", "n3"]).await.unwrap();
    ctl.run(&["node", "drain", "n3", "--keep-apps"]).await.unwrap();
    assert_eq!(ctl.roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_vm_that_hangs_gets_its_fix() {
    let test = TestCluster::formed(1).await;
    let (checkout, apps) = deployed(&test).await;
    signal_vm(&checkout, "n1", Signal::STOP).await;
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    assert_eq!(visit(apps[0]).await, "Welcome, visitor 1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_vm_that_hangs_behind_the_proxy_is_restarted_without_an_overlap() {
    let mut test = TestCluster::prepared(1).await;
    test.cluster.enable_proxies().unwrap();
    test.cluster.form().await.unwrap();
    let (checkout, apps) = deployed(&test).await;
    let ports = [apps[0].port(), test.cluster.another_app_port().unwrap()];
    checkout.overlap_behind_proxy(ports).unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();
    signal_vm(&checkout, "n1", Signal::STOP).await;
    says(&checkout, 0, "app restart --yes --watch", &["is completed"]).await;
    assert_eq!(visit(apps[0]).await, "Hello, visitor 1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn checks_that_take_longer_than_half_a_minute_finish() {
    let test = TestCluster::formed(1).await;
    let (checkout, apps) = deployed(&test).await;
    let slow = test.path().join("slow");
    checkout
        .configure_at_boot(&format!("if File.exists?({slow:?}), do: Process.sleep(16_000)"))
        .await
        .unwrap();
    checkout.expect(0, "deploy --yes --restart").await.unwrap();

    fs::write(slow, "").unwrap();
    let mut visitor = Visitor::connect(apps[0]).await.unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Welcome visitors").await.unwrap();
    let hurried = checkout.expect(0, "deploy --dry-run --verbose --timeout 28s").await.unwrap();
    assert_says(&hurried, &["by a method that is not known yet", "release-present"]);
    assert!(!hurried.contains("Hot upgrade"), "{hurried}");
    says(&checkout, 0, "deploy --yes", &["Hot upgrade", "is completed"]).await;
    assert_eq!(visitor.visit().await.unwrap(), "Welcome, visitor 1");
}
