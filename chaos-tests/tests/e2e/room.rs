//! Removing a release deletes its files from the hosts, and nothing else.

use crate::support::{TestCluster, assert_says, crash, quick};
use chaos_tests::artifacts::ReleaseSeries;
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::wait;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(90);

fn root(test: &TestCluster, node: &str) -> PathBuf {
    test.cluster.directory().join(node).join("opt/shop")
}

async fn wait_for_names(directory: &Path, expected: &[&str]) {
    let has_them = async || {
        let names = fs::read_dir(directory)?.flatten().map(|entry| entry.file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
        names.sort();
        anyhow::ensure!(names == expected, "{} has {names:?}", directory.display());
        Ok(Some(()))
    };
    wait::until("removed releases are gone", PATIENCE, has_them).await.unwrap();
}

async fn roll(test: &TestCluster, version: &str) {
    let rolled = test.ctl().roll(APP, version).await.unwrap().summary;
    assert_eq!(rolled.phase, "completed", "{}", rolled.reason);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn keep_frees_disk_space_even_on_a_host_that_was_down_and_preserves_other_files() {
    let spec =
        SpecConfig { bake: Duration::from_millis(200), upgrade: "[paths]\nwritable = [\"log\"]", ..quick() };
    let mut test = TestCluster::installed_as(2, &["0.1.0"], &spec).await;
    let (ctl, mut series) = (test.ctl(), ReleaseSeries::new(&test.samples).await.unwrap());
    for number in 1..=5 {
        roll(&test, &series.push(&ctl).await.unwrap()).await;
        if number == 2 {
            assert_eq!(ctl.roll_by(&["app", "restart", APP]).await.unwrap().summary.phase, "completed");
        }
    }
    let refused = ctl.expect_refusal(&["release", "rm", "1.4"]).await.unwrap();
    assert_says(&refused, &["rollback target of app shop"]);
    fs::write(root(&test, "n2").join("versions/1.1/bin/upload.png"), "a user's").unwrap();
    fs::write(root(&test, "n1").join("versions/1.1/log/today"), "the app's").unwrap();
    test.cluster.kill_daemon(1).unwrap();

    let path = test.cluster.write_spec(&spec).unwrap();
    fs::write(&path, format!("keep = 2\n{}", fs::read_to_string(&path).unwrap())).unwrap();
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await.unwrap();
    // The VMs have booted from 1.2, and have run 1.3 since.
    wait_for_names(&root(&test, "n1").join("versions"), &["1.2", "1.3", "1.4", "1.5"]).await;
    test.cluster.start_daemon(1).await.unwrap();
    wait_for_names(&root(&test, "n2").join("releases"), &["1.2", "1.3", "1.4", "1.5", "RELEASES"]).await;
    let listed =
        async || Ok(Some(ctl.run(&["status"]).await?.stdout).filter(|shown| shown.contains("upload.png")));
    let shown = wait::until("the foreign file is listed", PATIENCE, listed).await.unwrap();
    assert_eq!(shown.matches(".left/").count(), 1, "{shown}");
    assert_eq!(fs::read(root(&test, "n2").join("versions/.left/1.1/bin/upload.png")).unwrap(), b"a user's");
    assert_eq!(fs::read(root(&test, "n1").join("versions/1.5/log/today")).unwrap(), b"the app's");
    assert!(root(&test, "n2").join("versions/1.3").is_dir());

    crash(&test, 0).await;
    test.wait_until_healthy(0).await.unwrap();
    assert_eq!(ctl.roll_by(&["rollback", APP]).await.unwrap().summary.phase, "completed");
    wait_for_names(&root(&test, "n1").join("versions"), &["1.4", "1.5"]).await;
    let shards = test.cluster.members()[0].state_dir().join("store/manifests");
    let swept = async || {
        let files = fs::read_dir(&shards)?.flatten().flat_map(|shard| fs::read_dir(shard.path()).unwrap());
        Ok((files.count() == 2).then_some(()))
    };
    wait::until("the store has two releases", PATIENCE, swept).await.unwrap();

    ctl.run(&["release", "push", &test.samples.archive("0.1.0").to_string_lossy()]).await.unwrap();
    roll(&test, "0.1.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_release_keeps_the_libraries_that_it_shares() {
    let mut test = TestCluster::prepared(1).await;
    test.cluster.set_environment("RELUPD_SHARED_LAYOUT", "0.1.0 0.2.0 0.4.0");
    test.cluster.form().await.unwrap();
    test.install(&["0.1.0", "0.2.0", "0.4.0"], &quick()).await;
    // The rollback target cannot be removed, so another release comes between.
    roll(&test, "0.2.0").await;
    roll(&test, "0.4.0").await;
    let (ctl, root) = (test.ctl(), root(&test, "n1"));
    assert!(root.join("lib/shop-0.1.0").exists());
    ctl.run(&["release", "rm", "0.1.0"]).await.unwrap();
    wait_for_names(&root.join("releases"), &["0.2.0", "0.4.0", "RELEASES", "start_erl.data"]).await;
    wait_for_names(&root.join("versions/.removed"), &[]).await;
    assert!(!root.join("lib/shop-0.1.0").exists() && !root.join("versions/.left").exists());
    crash(&test, 0).await;
}
