//! Every host has the digested assets of both releases of a rollout.

use crate::support::{TestCluster, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::witness::AppSnapshot;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

const FIRST: &str = "0.1.0";
const SECOND: &str = "0.2.0";
const THIRD: &str = "0.4.0";

fn digested(version: &str) -> [String; 2] {
    ["css", "css.gz"].map(|ending| format!("app-{:a>32}.{ending}", version.replace('.', "")))
}

fn undigested(version: &str) -> String {
    format!("notes-{version}.txt")
}

fn assets_in(tree: &Path) -> PathBuf {
    let mut libraries = fs::read_dir(tree.join("lib")).unwrap().map(|entry| entry.unwrap());
    let app = libraries.find(|entry| entry.file_name().to_string_lossy().starts_with("shop-")).unwrap();
    app.path().join("priv/static/assets")
}

/// Pushes the sample with static files, each of which contains its name.
async fn push(test: &TestCluster, version: &str) {
    let tree = test.path().join(format!("build-{version}"));
    fs::create_dir(&tree).unwrap();
    let unpacked =
        Command::new("tar").arg("-xf").arg(test.samples.archive(version)).current_dir(&tree).status();
    assert!(unpacked.await.unwrap().success());
    let assets = assets_in(&tree);
    fs::create_dir_all(&assets).unwrap();
    for name in digested(version).into_iter().chain([undigested(version)]) {
        fs::write(assets.join(&name), &name).unwrap();
    }
    test.ctl().run(&["release", "push", &tree.to_string_lossy()]).await.unwrap();
}

#[track_caller]
fn assert_has(test: &TestCluster, version: &str, others: &[&str]) {
    let shared = others.iter().copied().chain([version]).flat_map(digested);
    let expected = BTreeSet::from_iter(shared.chain([undigested(version)]));
    for node in test.cluster.members() {
        let assets =
            assets_in(&node.state_dir().with_file_name("opt").join(APP).join("versions").join(version));
        let read = |entry: fs::DirEntry| fs::read_to_string(entry.path()).unwrap();
        let found = BTreeSet::from_iter(fs::read_dir(assets).unwrap().flatten().map(read));
        assert_eq!(found, expected, "{version} on {}", node.name());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_host_has_the_assets_of_both_releases_and_drops_older_ones() {
    let test = TestCluster::formed(2).await;
    let (ctl, spec) = (test.ctl(), SpecConfig { bake: Duration::from_millis(200), ..quick() });
    for version in [FIRST, SECOND, THIRD] {
        push(&test, version).await;
    }
    test.apply(&spec).await;
    assert_eq!(ctl.roll(APP, FIRST).await.unwrap().summary.phase, "completed");
    test.wait_until_app_is_healthy(APP).await;
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();

    test.apply(&SpecConfig { promote: "manual", ..spec.clone() }).await;
    let id = ctl.start(&ctl.plan(APP, SECOND).await.unwrap()).await.unwrap();
    let held =
        ctl.wait_for_rollout(&id, "the canary is healthy", |rollout| rollout.nodes[0].step == "healthy");
    assert_eq!(held.await.unwrap().nodes[1].step, "prepared");
    assert_has(&test, FIRST, &[SECOND]);
    assert_has(&test, SECOND, &[FIRST]);
    ctl.run(&["rollout", "promote", &id]).await.unwrap();
    assert_eq!(ctl.watch_to_end(&id).await.unwrap().summary.phase, "completed");
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before));
    assert_has(&test, SECOND, &[FIRST]);

    // These rollouts also verify that the releases with added files are intact.
    test.apply(&spec).await;
    assert_eq!(ctl.roll(APP, THIRD).await.unwrap().summary.phase, "completed");
    assert_has(&test, SECOND, &[FIRST, THIRD]);
    assert_has(&test, THIRD, &[SECOND]);

    assert_eq!(ctl.roll_by(&["rollback", APP]).await.unwrap().summary.phase, "completed");
    assert_has(&test, SECOND, &[THIRD]);
    assert_has(&test, THIRD, &[SECOND]);
}
