//! Recovers a cluster whose quorum is permanently lost.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::APP;
use chaos_tests::crowd::{self, Crowd};
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

/// Repeats the command until the losses are noticed, then waits until the restarted daemon leads.
async fn recover(ctl: &Ctl, lost: &[&str]) {
    let mut command = vec!["cluster", "recover", "--yes"];
    for node in lost {
        command.extend(["--lost", node]);
    }
    wait::until("the survivor recovers", PATIENCE, async || {
        Ok((ctl.try_run(&command).await?.code == 0).then_some(()))
    })
    .await
    .unwrap();
    wait_until_it_leads(ctl).await;
}

async fn wait_until_it_leads(ctl: &Ctl) {
    wait::until("the cluster accepts changes again", PATIENCE, async || {
        Ok((ctl.try_run(&["cluster", "token"]).await?.code == 0).then_some(()))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_survivor_recovers_with_apps_and_releases_and_accepts_new_nodes() {
    let mut test = TestCluster::prepared(4).await;
    for index in 0..3 {
        test.cluster.start_daemon(index).await.unwrap();
    }
    let ctl = test.ctl();
    ctl.run(&["cluster", "init"]).await.unwrap();
    for index in 1..3 {
        let token = ctl.token().await.unwrap();
        test.cluster.ctl(index).run(&["cluster", "join", &token]).await.unwrap();
    }
    test.install(&["0.1.0", "0.2.0"], &quick()).await;
    let output = ctl.expect_refusal(&["cluster", "recover", "--yes"]).await.unwrap();
    assert_says(&output, &["still has a quorum", "relupctl node remove"]);

    for index in 1..3 {
        test.cluster.kill_daemon(index).unwrap();
    }
    let output = wait::until("the losses are noticed", PATIENCE, async || {
        let ended = ctl.try_run(&["cluster", "recover", "--yes", "--lost", "n2"]).await?;
        Ok(ended.stderr.contains("unreachable voters: n3").then_some(ended.stderr))
    })
    .await
    .unwrap();
    assert_says(&output, &["hint: bring them back", "--lost"]);
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();
    recover(&ctl, &["n2", "n3"]).await;
    let status = ctl.status().await.unwrap();
    let nodes: Vec<_> = status.cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(nodes, ["n1"]);
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before), "the app was restarted");

    test.cluster.start_daemon(3).await.unwrap();
    let token = ctl.token().await.unwrap();
    test.cluster.ctl(3).run(&["cluster", "join", &token]).await.unwrap();
    let (_, joined) = test.cluster.apps().remove(3);
    AppSnapshot::wait_for_version(joined, "0.1.0", PATIENCE).await.unwrap();
    wait::until("the node is up to date", PATIENCE, async || {
        Ok((ctl.try_run(&["plan", APP, "0.2.0"]).await?.code == 0).then_some(()))
    })
    .await
    .unwrap();
    let rolled = ctl.roll(APP, "0.2.0").await.unwrap();
    assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_learner_of_two_nodes_can_recover_the_cluster() {
    let mut test = TestCluster::formed(2).await;
    let other = test.cluster.ctl(1);
    let out = test.path().join("ada");
    let out = out.to_string_lossy();
    wait::until("the node has the CA's key and can sign", PATIENCE, async || {
        let added = other.try_run(&["operator", "add", "ada", "--role", "viewer", "--out", &out]).await?;
        Ok((added.code == 0).then_some(()))
    })
    .await
    .unwrap();
    let output = other.expect_refusal(&["node", "remove", "n1", "--yes"]).await.unwrap();
    assert_says(&output, &["only voter", "relupctl cluster recover --lost n1", "on n2"]);
    test.cluster.kill_daemon(0).unwrap();
    recover(&other, &["n1"]).await;
    let status = other.status().await.unwrap();
    assert_eq!(status.cluster.nodes.len(), 1);
    let out = test.path().join("eve");
    other
        .run(&["operator", "add", "eve", "--role", "viewer", "--out", &out.to_string_lossy()])
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_from_a_backup_on_a_fresh_host() {
    let mut test = TestCluster::formed(2).await;
    let ctl = test.ctl();
    let archive = test.samples.archive("0.1.0");
    let archive = archive.to_string_lossy();
    ctl.run(&["release", "push", &archive]).await.unwrap();
    let cluster = ctl.status().await.unwrap().cluster.cluster_id;
    let file = test.path().join("backup");
    let backup = file.to_string_lossy();
    ctl.run(&["cluster", "backup", &backup, "--unencrypted"]).await.unwrap();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_says(
        &ctl.expect_refusal(&["cluster", "backup", &backup, "--unencrypted"]).await.unwrap(),
        &["already exists"],
    );
    let output = ctl.expect_refusal(&["cluster", "restore", &backup]).await.unwrap();
    assert_says(&output, &["already belongs to cluster"]);

    for index in [0, 1] {
        test.cluster.kill_daemon(index).unwrap();
        fs::remove_dir_all(test.cluster.members()[index].state_dir()).unwrap();
        test.cluster.start_daemon(index).await.unwrap();
    }
    let half = test.path().join("half");
    let whole = fs::read(&file).unwrap();
    fs::write(&half, &whole[..whole.len() / 2]).unwrap();
    let output = ctl.expect_refusal(&["cluster", "restore", &half.to_string_lossy()]).await.unwrap();
    assert_says(&output, &["corrupt, or was not created by `relupctl cluster backup FILE`"]);
    let output = test.cluster.ctl(1).expect_refusal(&["cluster", "restore", &backup]).await.unwrap();
    assert_says(&output, &["node \"n1\"", "node.name"]);

    ctl.run(&["cluster", "restore", &backup]).await.unwrap();
    wait_until_it_leads(&ctl).await;
    let status = ctl.status().await.unwrap();
    assert_eq!(status.cluster.cluster_id, cluster);
    let nodes: Vec<_> = status.cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(nodes, ["n1"]);
    // The cluster knows the release, but its files come with the archive.
    ctl.run(&["release", "push", &archive]).await.unwrap();
    let token = ctl.token().await.unwrap();
    test.cluster.ctl(1).run(&["cluster", "join", &token]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_from_an_encrypted_backup() {
    let mut test = TestCluster::formed(1).await;
    let ctl = test.ctl();
    let cluster = ctl.status().await.unwrap().cluster.cluster_id;
    let key = test.path().join("key").to_string_lossy().into_owned();
    let backup = test.path().join("backup.age").to_string_lossy().into_owned();
    let created = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &key]).status();
    assert!(created.unwrap().success());
    ctl.run(&["cluster", "backup", &backup, "--encrypt-to", &format!("{key}.pub")]).await.unwrap();
    test.cluster.kill_daemon(0).unwrap();
    fs::remove_dir_all(test.cluster.members()[0].state_dir()).unwrap();
    test.cluster.start_daemon(0).await.unwrap();

    assert_says(&ctl.expect_refusal(&["cluster", "restore", &backup]).await.unwrap(), &["--decrypt-with"]);
    ctl.run(&["cluster", "restore", &backup, "--decrypt-with", &key]).await.unwrap();
    wait_until_it_leads(&ctl).await;
    assert_eq!(ctl.status().await.unwrap().cluster.cluster_id, cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_only_the_chosen_operators() {
    let mut test = TestCluster::formed(1).await;
    let (ctl, backup) = (test.ctl(), test.path().join("backup").to_string_lossy().into_owned());
    for name in ["ada", "mallory"] {
        ctl.add_admin(name, test.path()).await.unwrap();
    }
    ctl.run(&["cluster", "backup", &backup, "--unencrypted"]).await.unwrap();
    test.cluster.kill_daemon(0).unwrap();
    fs::remove_dir_all(test.cluster.members()[0].state_dir()).unwrap();
    test.cluster.start_daemon(0).await.unwrap();

    let refusal = ctl.expect_refusal(&["cluster", "restore", &backup]).await.unwrap();
    assert_says(&refusal, &["--keep-operators ada,mallory"]);
    ctl.run(&["cluster", "restore", &backup, "--keep-operators", "ada"]).await.unwrap();
    wait_until_it_leads(&ctl).await;
    let listed = ctl.run(&["operator", "list"]).await.unwrap().stdout;
    assert!(listed.contains("ada") && !listed.contains("mallory"), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_host_installs_its_apps_again() {
    let mut test = TestCluster::formed(1).await;
    let crowd = Crowd::install(&test.cluster, "").await.unwrap();
    let (ctl, backup) = (test.ctl(), test.path().join("backup").to_string_lossy().into_owned());
    ctl.run(&["cluster", "backup", &backup, "--unencrypted"]).await.unwrap();
    // The drain returns once the VM has stopped.
    ctl.run(&["node", "drain", "n1", "--force", "--allow-downtime"]).await.unwrap();
    test.cluster.kill_daemon(0).unwrap();
    fs::remove_dir_all(test.cluster.members()[0].state_dir()).unwrap();
    fs::remove_dir_all(crowd.directory.join("n1/opt")).unwrap();
    test.cluster.start_daemon(0).await.unwrap();

    ctl.run(&["cluster", "restore", &backup]).await.unwrap();
    wait_until_it_leads(&ctl).await;
    Crowd::push(&test.cluster).await.unwrap();
    let runs = async || Ok(crowd.rpc("application:get_key(crowd, vsn).").await.ok());
    assert_says(&wait::until("the app runs again", PATIENCE, runs).await.unwrap(), &[crowd::OLD]);
}
