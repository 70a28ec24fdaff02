//! Disks written by released versions (`chaos-tests/released`) open completely, and their apps keep working.

mod answers;
mod disks;
mod needs_hosts;
mod paused;

use crate::support::assert_says;
use answers::{
    add_old_gates_to_recorded_spec, expect_recorded_answers, forget_recorded_relups, reword_recorded_events,
};
use chaos_tests::checkout::Visitor;
use chaos_tests::choir::Choir;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use disks::{Disks, FOLDER, wait_until_live};
use paused::{Ending, expect_paused_rollout_to_end, expect_recovered_rollout_to_end};
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

/// Lists that depend only on the replicated state, so a backup has them, too.
const LISTS: [&str; 4] = ["operator list", "quarantine list", "release list", "rollout list"];

const LIVE_VIEWS: [&str; 3] = ["app show shop", "events", "node list"];

const LISTS_SINCE_0_2_0: [&str; 2] = ["app secret list shop", "app show shop --history"];

const LISTS_SINCE_0_3_0: [&str; 2] = ["app show hello --history", "cluster ca"];

fn of_0_1_0(cluster: &str) -> Disks {
    Disks::unpack("0.1.0.tar.gz", cluster, "2026-12-18T12:00:00Z")
}

fn of_0_2_0(cluster: &str) -> Disks {
    let disks = Disks::unpack("0.2.0.tar.xz", cluster, "2026-12-26T06:30:00Z");
    disks.set_clock_of("choir");
    disks
}

fn of_0_3_0(cluster: &str) -> Disks {
    let disks = Disks::unpack("0.3.0.tar.xz", cluster, "2026-12-29T08:00:00Z");
    disks.fill_in_shared_files("0.3.0.tar.xz", &[("0.2.0.tar.xz", "")]);
    disks.set_clock_of("choir");
    disks.separate_node_names_of("hello");
    disks
}

/// Retries a command that a daemon refuses while it is still starting.
async fn run_when_ready(ctl: &Ctl, arguments: &[&str]) {
    wait::until(&arguments.join(" "), PATIENCE, async || ctl.run(arguments).await.map(Some)).await.unwrap();
}

async fn wait_for_phase(ctl: &Ctl, rollout: &str, phase: &str) -> Value {
    let what = format!("{rollout} is {phase}");
    let ended = wait::until(&what, PATIENCE, async || {
        let summary = ctl.json::<Value>(&["rollout", "show", rollout]).await?["summary"].take();
        anyhow::ensure!(summary["phase"] == phase, "{summary}");
        Ok(Some(summary))
    });
    ended.await.unwrap()
}

async fn restore_backup(disks: &mut Disks) {
    restore_with(disks, &[&format!("{FOLDER}/three/backup")]).await;
}

/// Loses all hosts, and restores a new one with these arguments of `cluster restore`.
async fn restore_with(disks: &mut Disks, arguments: &[&str]) {
    disks.kill_all();
    fs::remove_dir_all(disks.node(1).join("state")).unwrap();
    disks.start(1);
    let ctl = disks.ctl();
    run_when_ready(&ctl, &[&["cluster", "restore", "--keep-operators", "all"], arguments].concat()).await;
    let leads = async || Ok((!ctl.status().await?.cluster.leader.is_empty()).then_some(()));
    wait::until("the node leads", PATIENCE, leads).await.unwrap();
    wait_until_live(&ctl).await;
    forget_recorded_relups();
    expect_recorded_answers(&ctl, &LISTS).await;
}

fn address(node: u8, port: u16) -> SocketAddr {
    ([127, 0, 91, node], port).into()
}

/// Reads the environment of the VM that serves clients from the kernel, not from relupd.
async fn expect_shop(nodes: &[u8], version: &str, password: &str) {
    for node in nodes {
        let vm = AppSnapshot::wait_for_version(address(*node, 18080), version, PATIENCE).await.unwrap();
        assert_eq!(vm.process.environment()["PASSWORD"], password, "on web-{node}");
    }
}

async fn expect_tls_peers(disks: &Disks, nodes: &[u8]) {
    let choir = Choir {
        app: "choir",
        ctl: disks.ctl(),
        nodes: nodes.iter().map(|node| address(*node, 18090)).collect(),
        directory: FOLDER.into(),
        head: String::new(),
        slots: None,
    };
    choir.in_tune().await.unwrap();
    let peers = choir.ctl.run(&["app", "peers", "choir"]).await.unwrap().stdout;
    assert_says(&peers, &[&format!("choir@web-{} over TLS", nodes.len())]);
}

async fn wait_until_healthy(ctl: &Ctl, app: &str, nodes: &[u8]) {
    let healthy = async || {
        let status = ctl.status().await?;
        let is_healthy =
            |node: &u8| status.instance(&format!("web-{node}"), app).is_ok_and(|one| one.health == "healthy");
        Ok(nodes.iter().all(is_healthy).then_some(()))
    };
    wait::until(&format!("{app} is healthy"), PATIENCE, healthy).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_of_0_1_0_are_read_completely_before_and_after_the_raise() {
    let mut disks = of_0_1_0("three");
    add_old_gates_to_recorded_spec();
    let ctl = disks.start_all().await;
    let questions = [&LISTS[..], &LIVE_VIEWS].concat();
    expect_recorded_answers(&ctl, &questions).await;
    run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
    expect_recorded_answers(&ctl, &questions).await;
    restore_backup(&mut disks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_0_1_0_left_unfinished_ends() {
    let mut disks = of_0_1_0("midway");
    // The archive has no releases, so the node cannot roll back.
    let rollout = wait_for_phase(&disks.start_all().await, "r4", "needs_operator").await;
    let started = ["version", "started_by", "started_at"].map(|field| rollout[field].as_str().unwrap());
    assert_eq!(started, ["0.1.0", "uid 0 (local)", "2026-12-18T03:34:00.765230877Z"]);
    assert_says(rollout["reason"].as_str().unwrap(), &["the host rebooted"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_of_0_2_0_keep_their_lists_secrets_and_tls_peers() {
    let mut disks = of_0_2_0("three");
    reword_recorded_events();
    add_old_gates_to_recorded_spec();
    let ctl = disks.start_all().await;
    let questions = [&LISTS[..], &LIVE_VIEWS, &LISTS_SINCE_0_2_0].concat();
    expect_recorded_answers(&ctl, &questions).await;
    // web-3 is drained.
    expect_shop(&[1, 2], "0.2.0", "second-password").await;
    expect_tls_peers(&disks, &[1, 2]).await;
    assert!(AppSnapshot::take(address(3, 18080)).await.is_err(), "the drained node runs its app");

    let rollback = ctl.roll_by(&["rollback", "shop"]).await.unwrap().summary;
    assert_eq!(rollback.phase, "completed", "{}", rollback.reason);
    expect_shop(&[1, 2], "0.2.0", "first-password").await;

    run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
    expect_recorded_answers(&ctl, &["operator list", "quarantine list", "release list"]).await;
    restore_backup(&mut disks).await;
}

/// The power failed while the canary baked, and a reboot fails a trial.
async fn expect_rollback_and_repeat(mut disks: Disks, rollout: &str, started_at: &str) {
    let ctl = disks.start_all().await;
    let rollout = wait_for_phase(&ctl, rollout, "reverted").await;
    assert_eq!(rollout["started_at"], started_at);
    assert_says(rollout["reason"].as_str().unwrap(), &["the host rebooted"]);
    expect_shop(&[1, 2, 3], "0.2.0", "second-password").await;
    expect_tls_peers(&disks, &[1, 2, 3]).await;

    wait_until_healthy(&ctl, "shop", &[1, 2, 3]).await;
    let repeated = ctl.roll("shop", "0.4.0").await.unwrap().summary;
    assert_eq!(repeated.phase, "completed", "{}", repeated.reason);
    expect_shop(&[1, 2, 3], "0.4.0", "second-password").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_rollout_that_0_2_0_left_unfinished_ends_and_can_be_repeated() {
    expect_rollback_and_repeat(of_0_2_0("midway"), "r6", "2026-12-26T06:00:38.626104070Z").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_of_0_3_0_keep_their_lists_secrets_and_tls_peers_before_and_after_the_raise() {
    let mut disks = of_0_3_0("three");
    reword_recorded_events();
    add_old_gates_to_recorded_spec();
    let ctl = disks.start_all().await;
    let questions = [&LISTS[..], &LIVE_VIEWS, &LISTS_SINCE_0_2_0, &LISTS_SINCE_0_3_0].concat();
    expect_recorded_answers(&ctl, &questions).await;
    // web-3 is drained.
    expect_shop(&[1, 2], "0.2.0", "second-password").await;
    expect_tls_peers(&disks, &[1, 2]).await;
    assert!(AppSnapshot::take(address(3, 18080)).await.is_err(), "the drained node runs its app");

    run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
    expect_recorded_answers(&ctl, &questions).await;
    let rollback = ctl.roll_by(&["rollback", "shop"]).await.unwrap().summary;
    assert_eq!(rollback.phase, "completed", "{}", rollback.reason);
    expect_shop(&[1, 2], "0.2.0", "first-password").await;
    restore_backup(&mut disks).await;
}

/// Nothing listens at the webhook's address, so its queue can only grow.
async fn expect_freeze_and_undelivered_events(ctl: &Ctl) {
    let recorded = fs::read(format!("{FOLDER}/three/expected-notify-list.json")).unwrap();
    let recorded: Value = serde_json::from_slice(&recorded).unwrap();
    let webhooks: Value = ctl.json(&["notify", "list"]).await.unwrap();
    assert_eq!(webhooks[0]["name"], "ops");
    let pending = |webhooks: &Value| webhooks[0]["pending"].as_u64().unwrap();
    assert!(pending(&webhooks) >= pending(&recorded), "{webhooks}");
    assert_says(&ctl.run(&["status"]).await.unwrap().stdout, &["hello was frozen by uid 0 (local): sale"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_of_0_3_0_keep_a_freeze_a_derived_relup_and_undelivered_events() {
    let mut disks = of_0_3_0("three");
    let ctl = disks.start_all().await;
    wait_until_healthy(&ctl, "hello", &[1, 2]).await;
    expect_freeze_and_undelivered_events(&ctl).await;
    let mut visitors = Vec::new();
    for node in [1, 2] {
        let connect = async || Visitor::connect(address(node, 18070)).await.map(Some);
        let mut visitor = wait::until("hello listens", PATIENCE, connect).await.unwrap();
        assert_eq!(visitor.visit().await.unwrap(), "Welcome, visitor 1");
        visitors.push(visitor);
    }

    // A freeze allows rollbacks. Only the derived relup keeps the connections and the count.
    let rollback = ctl.roll_by(&["rollback", "hello"]).await.unwrap().summary;
    assert_eq!(rollback.phase, "completed", "{}", rollback.reason);
    for visitor in &mut visitors {
        assert_eq!(visitor.visit().await.unwrap(), "Hello, visitor 2");
    }

    run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
    expect_freeze_and_undelivered_events(&ctl).await;
    let plan = ctl.plan("hello", "1.0.0+g24562ce").await.unwrap();
    assert_says(&ctl.expect_refusal(&["rollout", "start", &plan.id]).await.unwrap(), &["is frozen: sale"]);

    // The first spec after the raise gets the remaining defaults.
    expect_json_to_reapply(&ctl, "shop", "\nhealth.restart_stuck: takes effect immediately").await;
    let applied = ctl.run(&["app", "apply", &format!("{FOLDER}/three/shop.toml")]).await.unwrap().stdout;
    assert_says(&applied, &["already_unhealthy", "unreachable", "old_code", "http_5xx", "latency"]);
    expect_json_to_reapply(&ctl, "shop", "").await;
}

/// Applying the `spec` of the app's JSON must report only these `changes`.
async fn expect_json_to_reapply(ctl: &Ctl, app: &str, changes: &str) {
    let shown: Value = ctl.json(&["app", "show", app]).await.unwrap();
    let file = format!("{FOLDER}/shown.toml");
    fs::write(&file, shown["spec"].as_str().unwrap()).unwrap();
    let applied = ctl.run(&["app", "apply", &file]).await.unwrap().stdout;
    assert_eq!(applied.trim(), format!("spec applied to app {app} (3 nodes){changes}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_0_3_0_left_unfinished_ends_and_can_be_repeated() {
    expect_rollback_and_repeat(of_0_3_0("midway"), "r8", "2026-12-29T07:41:24.873864423Z").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_0_1_0_paused_can_be_resumed_or_aborted_after_the_raise() {
    for ending in [Ending::Resumed, Ending::Aborted] {
        expect_recovered_rollout_to_end(of_0_1_0("midway"), "r4", ending).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_0_2_0_paused_can_be_resumed_or_aborted_after_the_raise() {
    for ending in [Ending::Resumed, Ending::Aborted] {
        expect_paused_rollout_to_end(of_0_2_0("midway"), "r6", ending).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_0_3_0_paused_can_be_resumed_or_aborted_after_the_raise() {
    for ending in [Ending::Resumed, Ending::Aborted] {
        expect_paused_rollout_to_end(of_0_3_0("midway"), "r8", ending).await;
    }
}

/// Unpacks a cluster that an earlier version created, and that 0.6.0 has run since.
fn upgraded_to_0_6_0(archive: &str) -> Disks {
    let disks = Disks::unpack(archive, "three", "2027-01-08T17:00:00Z");
    disks.fill_in_shared_files(archive, &[("0.2.0.tar.xz", "0.2.0")]);
    disks
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_0_6_0_raised_from_format_1_keeps_its_lists_and_can_roll_back() {
    let mut disks = upgraded_to_0_6_0("0.6.0-raised-from-format-1.tar.xz");
    let ctl = disks.start_all().await;
    let questions = [&LISTS[..], &LIVE_VIEWS, &["app show shop --history"]].concat();
    expect_recorded_answers(&ctl, &questions).await;
    run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
    expect_recorded_answers(&ctl, &questions).await;

    let rollback = ctl.roll_by(&["rollback", "shop"]).await.unwrap().summary;
    assert_eq!(rollback.phase, "completed", "{}", rollback.reason);
    for node in 1..=3 {
        AppSnapshot::wait_for_version(address(node, 18080), "0.2.0", PATIENCE).await.unwrap();
    }
    restore_backup(&mut disks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_0_6_0_ran_in_format_11_keeps_its_lists_secrets_and_tls_peers() {
    let mut disks = upgraded_to_0_6_0("0.6.0-in-format-11.tar.xz");
    disks.set_clock_of("choir");
    add_old_gates_to_recorded_spec();
    let ctl = disks.start_all().await;
    let questions = [&LISTS[..], &LIVE_VIEWS, &LISTS_SINCE_0_2_0].concat();
    expect_recorded_answers(&ctl, &questions).await;
    // web-3 is drained.
    expect_shop(&[1, 2], "0.2.0", "first-password").await;
    expect_tls_peers(&disks, &[1, 2]).await;

    run_when_ready(&ctl, &["cluster", "raise-format", "--yes"]).await;
    expect_recorded_answers(&ctl, &[&LISTS[..], &LISTS_SINCE_0_2_0].concat()).await;
    restore_backup(&mut disks).await;
}
