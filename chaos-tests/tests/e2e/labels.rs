//! Labels that are set with `relupctl node label`.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use chaos_tests::witness::AppSnapshot;
use std::fs;
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_label_moves_an_app_and_outlives_a_restart_of_the_daemon() {
    let mut test = TestCluster::installed_as(2, &["0.1.0"], &quick()).await;
    let (ctl, apps) = (test.ctl(), test.cluster.apps());
    let first = AppSnapshot::take_all(&apps).await.unwrap();
    let changed = ctl.run(&["node", "label", "n2", "role=db"]).await.unwrap();
    assert_says(&changed.stdout, &["role=db"]);
    let refusal = ctl.expect_refusal(&["node", "label", "n1", "role-"]).await.unwrap();
    assert_says(&refusal, &["app shop would have no node in service"]);

    // The new label in the file shows when the daemon has reported its configuration.
    let config = test.cluster.members()[1].config();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("role = \"web\"", "role = \"web\", zone = \"a\"")).unwrap();
    test.cluster.stop_daemon(1).await.unwrap();
    test.cluster.start_daemon(1).await.unwrap();
    let reported = async || {
        let listed = ctl.run(&["node", "label", "n2"]).await?.stdout;
        Ok(Some(listed).filter(|listed| listed.contains("zone=a")))
    };
    let listed = wait::until("n2 reports its labels", PATIENCE, reported).await.unwrap();
    assert_eq!(listed.trim_end(), "role=db\nzone=a");
    assert!(first[1].process.is_alive());

    let plan = ctl.plan_settings(APP).await.unwrap();
    ctl.carry_out(&plan).await.unwrap();
    let is_gone = async || Ok((!first[1].process.is_alive()).then_some(()));
    wait::until("the app stops on n2", PATIENCE, is_gone).await.unwrap();
    ctl.run(&["node", "label", "n2", "role=web"]).await.unwrap();
    AppSnapshot::wait_for_version(apps[1].1, "0.1.0", PATIENCE).await.unwrap();
    assert!(AppSnapshot::take(apps[0].1).await.unwrap().is_same_vm(&first[0]));
}
