//! Freezes and deploy windows.

use crate::support::{TestCluster, assert_says};
use chaos_tests::cluster::APP;

#[tokio::test(flavor = "multi_thread")]
async fn a_freeze_and_a_closed_window_stop_all_but_rollbacks_and_overrides() {
    let test = TestCluster::without_vms(2).await;
    let ctl = test.cluster.ctl(1);
    let refused = async |expected| {
        assert_says(&ctl.run(&["plan", APP, "0.2.0"]).await.unwrap().stderr, &[expected, "--override"]);
        let plan = ctl.plan(APP, "0.2.0").await.unwrap().id;
        assert_says(
            &ctl.expect_refusal(&["rollout", "start", &plan]).await.unwrap(),
            &[expected, "--override"],
        );
        ctl.run(&["rollout", "start", &plan, "--override", "urgent fix", "--retry", "--watch"])
            .await
            .unwrap();
        assert_says(&ctl.run(&["events", "--last", "0"]).await.unwrap().stdout, &["overridden: urgent fix"]);
        ctl.run(&["rollback", APP, "--watch"]).await.unwrap();
    };
    ctl.run(&["app", "freeze", APP, "--reason", "summer\nsale"]).await.unwrap();
    assert_says(&ctl.run(&["status"]).await.unwrap().stdout, &["was frozen by", "summer sale"]);
    refused("is frozen: summer sale").await;
    ctl.run(&["app", "unfreeze", APP]).await.unwrap();

    let day = (relupd_sys::clock::wall() + jiff::SignedDuration::from_hours(72)).strftime("%a");
    let closed = format!("\"{day} 09:00-16:00 Europe/Berlin\"");
    test.apply_fake(&format!("bake = \"100ms\"\nwindow = [{closed}]")).await;
    refused("outside its deploy window").await;
    test.apply_fake(&format!("bake = \"100ms\"\nwindow = [{closed}, \"Mon-Sun 00:00-24:00 UTC\"]")).await;
    assert_eq!(ctl.roll(APP, "0.2.0").await.unwrap().summary.phase, "completed");

    let path = test.path().join("typo.toml");
    std::fs::write(&path, "name = 'typo'\nupgrade.window = ['Mon 09:00-16:00 Europe/Berln']").unwrap();
    assert_says(
        &ctl.expect_refusal(&["app", "apply", &path.to_string_lossy()]).await.unwrap(),
        &["unknown time zone"],
    );
}
