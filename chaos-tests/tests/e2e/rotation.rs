//! Rotations of the CA, and renewals of operators' certificates. `chaos hosts rotation` adds VMs, faults and clocks.

use crate::support::{TestCluster, assert_says};
use chaos_tests::cluster::APP;
use chaos_tests::ctl::Ctl;
use chaos_tests::intruder::{Loot, add_node, api_let_in, nodes_let_in};
use chaos_tests::wait;
use relupd_sys::clock::wall;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::Duration;

async fn until_ca(ctl: &Ctl, pointer: &str, expected: Value) {
    let shows = async || {
        let shown: Value = ctl.json(&["cluster", "ca"]).await?;
        anyhow::ensure!(shown.pointer(pointer) == Some(&expected), "{shown}");
        Ok(Some(()))
    };
    wait::until(pointer, Duration::from_secs(90), shows).await.unwrap();
}

/// Whether the node can decrypt the secret: it reports a value that it already has as unchanged.
async fn opens_secret(ctl: &Ctl) -> bool {
    let set =
        ctl.run_with_input(&["app", "secret", "set", APP, "KEY", "--output", "json"], "value").await.unwrap();
    serde_json::from_str::<Value>(&set.stdout).unwrap()["unchanged"] == true
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_waits_for_hosts_and_operators_and_leaves_a_backup_with_nothing() {
    let mut test = TestCluster::without_vms(3).await;
    let ctl = test.ctl();
    let (ada, away) =
        (ctl.add_admin("ada", test.path()).await.unwrap(), ctl.add_admin("away", test.path()).await.unwrap());
    let ci = ctl.run(&["operator", "add", "ci", "--role", "operator", "--print"]).await.unwrap().stdout;
    let status_as = async |identity: &str| {
        ctl.command(&["status"]).env("RELUPCTL_IDENTITY_DATA", identity).output().await.unwrap()
    };
    assert!(!opens_secret(&ctl).await);
    ctl.run_with_input(&["notify", "set", "ops"], "http://127.0.0.1:1/").await.unwrap();
    let backup = Loot::take(&ctl).await.unwrap();

    test.cluster.stop_daemon(2).await.unwrap();
    let started =
        ctl.try_run(&["--identity", &ada, "cluster", "rotate-ca", "--yes", "--timeout", "1s"]).await.unwrap();
    assert_eq!(started.code, 5, "{started:?}");
    until_ca(&ctl, "/rotation/waiting_for_nodes", json!(["n3"])).await;
    test.cluster.start_daemon(2).await.unwrap();
    until_ca(&ctl, "/rotation/waiting_for_operators", json!(["ada", "away", "ci"])).await;
    let warned = status_as(&ci).await;
    assert!(warned.status.success());
    assert_says(&String::from_utf8_lossy(&warned.stderr), &["will stop working", "read-only"]);
    let replacement =
        ctl.run(&["operator", "add", "ci2", "--role", "operator", "--print"]).await.unwrap().stdout;

    let done: Value =
        ctl.json(&["--identity", &ada, "cluster", "rotate-ca", "--force", "--yes"]).await.unwrap();
    assert_eq!(done["locked_out_operators"], json!(["away", "ci"]));
    assert!(!status_as(&ci).await.status.success());
    let replaced = status_as(&replacement).await;
    assert!(
        replaced.status.success()
            && String::from_utf8_lossy(&replaced.stderr).contains("still trusts a retired CA")
    );
    assert_says(&ctl.expect_refusal(&["--identity", &away, "status"]).await.unwrap(), &["rejoin --ca"]);
    ctl.expect_refusal(&["--identity", &away, "cluster", "rejoin", "--ca", &"0".repeat(64)]).await.unwrap();
    ctl.run(&["--identity", &away, "cluster", "rejoin", "--ca", done["fingerprint"].as_str().unwrap()])
        .await
        .unwrap();
    ctl.run(&["--identity", &away, "status"]).await.unwrap();

    let now = Loot::take(&ctl).await.unwrap().state;
    assert_eq!(fs::read_to_string(Path::new(&ada).join("ca.pem")).unwrap(), now.authority.certificate);
    assert!(backup.opens(&backup.state) > 0 && backup.opens(&now) == 0);
    assert_eq!(nodes_let_in(&backup.identity, &now).await.unwrap(), 0);
    assert!(
        now.all_secrets()
            .zip(backup.state.all_secrets())
            .all(|(new, old)| new.secret.value != old.secret.value)
    );
    assert!(opens_secret(&test.cluster.ctl(2)).await);
    assert_says(&ctl.expect_refusal(&["notify", "test", "ops"]).await.unwrap(), &["the request failed"]);
    assert_eq!(ctl.roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compromise_during_a_rotation_keeps_only_what_is_confirmed() {
    let test = TestCluster::without_vms(3).await;
    let (ctl, taken) = (test.ctl(), test.cluster.ctl(2));
    let (ada, eve) = (
        ctl.add_admin("ada", test.path()).await.unwrap(),
        taken.add_admin("eve", test.path()).await.unwrap(),
    );
    assert!(!opens_secret(&ctl).await);
    ctl.run_with_input(&["notify", "set", "ops"], "http://127.0.0.1:1/").await.unwrap();
    ctl.try_run(&["cluster", "rotate-ca", "--yes", "--timeout", "1s"]).await.unwrap();
    until_ca(&ctl, "/rotation/step", json!(3)).await;
    ctl.run(&["--identity", &eve, "status"]).await.unwrap();
    let (disk, token) = (Loot::take(&taken).await.unwrap(), taken.token().await.unwrap());
    let added = add_node(&taken.token().await.unwrap()).await.unwrap();
    let is_sealed = async || Ok(Loot::take(&ctl).await?.state.ever_readable_by(added.node).next().map(drop));
    wait::until("the secret is sealed for the added node", Duration::from_secs(90), is_sealed).await.unwrap();

    let now = ["cluster", "rotate-ca", "--now", "--yes"];
    let refused = async |more: &[&str]| ctl.expect_refusal(&[&now, more].concat()).await.unwrap();
    assert_says(&refused(&[]).await, &["--keep-nodes"]);
    assert_says(&refused(&["--keep-nodes", "n1"]).await, &["no quorum"]);
    assert_says(&refused(&["--keep-nodes", "n2,n3"]).await, &["not among the nodes to keep"]);
    assert_says(&refused(&["--keep-nodes", "n1,n2", "--identity", &ada]).await, &["as root on a voter"]);
    let done: Value =
        ctl.json(&[&now[..], &["--keep-nodes", "n1,n2", "--keep-operators", "ada"]].concat()).await.unwrap();
    assert_eq!(done["revoked_operators"], json!(["eve"]));
    assert_eq!(
        done["exposed"],
        json!([{ "app": "", "name": "ops", "nodes": ["n3"] }, { "app": APP, "name": "KEY", "nodes": ["added", "n3"] }])
    );

    let state = Loot::take(&ctl).await.unwrap().state;
    let forged = disk.forge_node(state.present_nodes().next().unwrap().id).unwrap();
    for identity in [&disk.identity, &added, &forged] {
        assert_eq!(nodes_let_in(identity, &state).await.unwrap(), 0);
    }
    assert_eq!(api_let_in(&ctl, Path::new(&eve), &state).await.unwrap(), 0);
    add_node(&token).await.unwrap_err();
    ctl.expect_refusal(&["--identity", &ada, "cluster", "rejoin"]).await.unwrap();
    ctl.run(&["--identity", &ada, "cluster", "rejoin", "--ca", done["fingerprint"].as_str().unwrap()])
        .await
        .unwrap();
    ctl.run(&["--identity", &ada, "status"]).await.unwrap();
    assert!(opens_secret(&ctl).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_stops_voting_can_no_longer_open_the_key_or_foreign_secrets() {
    let test = TestCluster::without_vms(4).await;
    let ctl = test.ctl();
    ctl.run_with_input(&["app", "secret", "set", "other", "KEY"], "value").await.unwrap();
    assert!(!opens_secret(&ctl).await);
    let before = Loot::take(&test.cluster.ctl(1)).await.unwrap();
    ctl.run(&["node", "drain", "n2", "--keep-apps"]).await.unwrap();
    let deleted =
        async || Ok(ctl.try_run(&["audit"]).await?.stdout.contains("n2 (has deleted it)").then_some(()));
    wait::until("n2 has deleted the key", Duration::from_secs(90), deleted).await.unwrap();

    // The new voter gets the key and the secret separately, so n2 may delete them separately.
    let has_deleted = async || {
        let kept = Loot::take(&ctl).await?.state.sealed_for(before.identity.node);
        Ok(Some(kept).filter(|kept| kept.secrets.len() < 2))
    };
    let kept = wait::until("n2 has deleted the secret", Duration::from_secs(90), has_deleted).await.unwrap();
    assert_eq!((kept.authority_key, kept.secrets.len()), (None, 1));
    assert!(opens_secret(&test.cluster.ctl(1)).await);
    // Its log still has the old copies, so the key that opens them must be gone.
    let old = data_encoding::HEXLOWER.encode(&before.identity.sealing.to_bytes());
    let file = test.cluster.members()[1].state_dir().join("identity.json");
    let is_gone = async || Ok((!fs::read_to_string(&file)?.contains(&old)).then_some(()));
    wait::until("the old sealing key is gone", Duration::from_secs(90), is_gone).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_certificate_is_renewed_in_its_last_third_and_cannot_be_forged() {
    let test = TestCluster::without_vms(1).await;
    let ctl = test.ctl();
    let (ada, loot) = (ctl.add_admin("ada", test.path()).await.unwrap(), Loot::take(&ctl).await.unwrap());
    let certificate = || fs::read_to_string(Path::new(&ada).join("certificate.pem")).unwrap();
    for (days, is_renewed) in [(230, false), (250, true)] {
        loot.reissue(Path::new(&ada), wall() - jiff::SignedDuration::from_hours(24 * days), false).unwrap();
        let old = certificate();
        assert_eq!(ctl.run(&["--identity", &ada, "cluster", "ca"]).await.unwrap().stderr, "");
        assert_eq!(certificate() != old, is_renewed);
    }
    loot.reissue(Path::new(&ada), wall(), true).unwrap();
    assert_eq!(api_let_in(&ctl, Path::new(&ada), &loot.state).await.unwrap(), 0);
}
