//! An update of the host replaces a library that an app has loaded.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd};
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

/// Waits until the only instance reports these replaced libraries.
async fn wait_for(ctl: &Ctl, paths: Value) {
    let is_reported = async || {
        let status: Value = ctl.json(&["status"]).await?;
        Ok((status["apps"][0]["instances"][0]["replaced_libraries"]["paths"] == paths).then_some(()))
    };
    wait::until("the status lists the libraries", Duration::from_secs(90), is_reported).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_a_replaced_library_until_the_app_is_restarted() {
    let test = TestCluster::formed(1).await;
    // The VM loads a private copy of a library that this test has loaded too.
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let original = maps.split_whitespace().find(|word| word.contains("/libgcc_s")).unwrap();
    // The test's own directory may be in /dev/shm, and relupd ignores what a VM maps from there.
    let temporary = tempfile::tempdir_in("/tmp").unwrap();
    let directory = temporary.path().canonicalize().unwrap().join("libraries");
    let (library, update) = (directory.join("libpreloaded.so"), directory.join("update"));
    fs::create_dir(&directory).unwrap();
    fs::copy(original, &library).unwrap();
    let spec = format!("environment.LD_PRELOAD = \"{}\"", library.display());
    let crowd = Crowd::install(&test.cluster, &spec).await.unwrap();
    wait_for(&crowd.ctl, json!([])).await;

    fs::copy(original, &update).unwrap();
    fs::rename(&update, &library).unwrap();
    wait_for(&crowd.ctl, json!([library])).await;
    let status = crowd.ctl.run(&["status"]).await.unwrap().stdout;
    assert_says(&status, &["runs on n1 with libraries", "libpreloaded.so", "`relupctl app restart crowd`"]);

    crowd.ctl.run(&["app", "restart", APP, "--watch"]).await.unwrap();
    wait_for(&crowd.ctl, json!([])).await;
}
