//! Relups that the cluster makes for releases built without one.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::{APP, SpecConfig};
use chaos_tests::witness::AppSnapshot;
use serde_json::Value;
use std::fs;
use std::process::Command;

const APPUP: &str = "{\"0.4.0\", [{\"0.2.0\", [{load_module, shop_routes}]}], [{<<\"0\\\\.2\\\\..*\">>, [{load_module, shop_routes}]}]}.\n";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_relup_made_by_the_cluster_upgrades_hot_both_ways() {
    let test = TestCluster::installed(1, &["0.2.0", "0.4.0"]).await;
    let ctl = test.ctl();
    let (_, app) = test.cluster.apps().remove(0);
    let before = AppSnapshot::take(app).await.unwrap();
    let without: Value = ctl.json(&["release", "show", "0.4.0"]).await.unwrap();
    assert_eq!(without["up"], Value::Array(vec![]), "{without}");
    let make = ["release", "relup", "--from", "0.2.0", "--to", "0.4.0"];

    // Without an appup the command prints a template, and changes nothing.
    let missing = ctl.try_run(&make).await.unwrap();
    assert_ne!(missing.code, 0, "{missing:?}");
    assert_says(
        &format!("{}{}", missing.stdout, missing.stderr),
        &["shop", "no appup", "load_module, shop_routes"],
    );
    assert_eq!(ctl.json::<Value>(&["release", "show", "0.4.0"]).await.unwrap(), without);

    let appup = test.path().join("shop.appup");
    fs::write(&appup, APPUP).unwrap();
    ctl.run(&[&make[..], &["--appup", &appup.to_string_lossy()]].concat()).await.unwrap();
    let made: Value = ctl.json(&["release", "show", "0.4.0"]).await.unwrap();
    for direction in ["up", "down"] {
        assert_eq!(made[direction][0]["version"], "0.2.0", "{made}");
        assert_eq!(made[direction][0]["restarts_emulator"], false, "{made}");
    }
    let (old, new) = (&without["release"], &made["release"]);
    assert_ne!(old["manifest"], new["manifest"]);
    assert_eq!(new["pushed_manifest"], old["manifest"]);
    assert_eq!(new["relup_made_for"][0], "0.2.0");
    let text = ctl.run(&["release", "show", "0.4.0"]).await.unwrap().stdout;
    assert_says(&text, &["up from 0.2.0: hot", "made by the cluster for 0.2.0"]);

    for version in ["0.4.0", "0.2.0"] {
        let plan = ctl.plan(APP, version).await.unwrap();
        assert_eq!(plan.steps[0].method, "hot", "{plan:?}");
        let rolled = ctl.roll(APP, version).await.unwrap();
        assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
        let after = AppSnapshot::take(app).await.unwrap();
        assert!(after.is_same_vm(&before));
        assert_eq!(after.info.version, version);
        test.wait_until_healthy(0).await.unwrap();
    }
}

/// Adds a child to the supervisor of the new version.
const ANOTHER_CHILD: &str = "s/child(shop_http)/child(shop_http), (child(shop_http))#{id => shop_cache}/";

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_upgrade_that_does_not_start_a_new_child_is_reverted_unless_allowed() {
    let test = TestCluster::installed(1, &["0.2.0"]).await;
    let (ctl, (_, app)) = (test.ctl(), test.cluster.apps().remove(0));
    let before = AppSnapshot::take(app).await.unwrap();
    let tree = test.path().join("shop");
    fs::create_dir(&tree).unwrap();
    run(Command::new("tar").arg("-xzf").arg(test.samples.archive("0.4.0")).arg("-C").arg(&tree));
    let source = fs::read_to_string("sample/base/src/shop_sup.erl").unwrap();
    fs::write(tree.join("shop_sup.erl"), source).unwrap();
    run(Command::new("sed").arg("-i").arg(ANOTHER_CHILD).arg(tree.join("shop_sup.erl")));
    let ebin = tree.join("lib/shop-0.4.0/ebin");
    run(Command::new("erlc").arg("+debug_info").arg("-o").arg(ebin).arg(tree.join("shop_sup.erl")));
    fs::remove_file(tree.join("shop_sup.erl")).unwrap();
    ctl.run(&["release", "push", &tree.to_string_lossy()]).await.unwrap();
    let appup = test.path().join("shop.appup");
    // As rebar3 and others generate it.
    fs::write(&appup, APPUP.replace("]}]", ", {update, shop_sup, supervisor}]}]")).unwrap();
    let make = ["release", "relup", "--from", "0.2.0", "--to", "0.4.0", "--appup"];
    ctl.run(&[&make[..], &[&appup.to_string_lossy()]].concat()).await.unwrap();

    let plan = ctl.plan(APP, "0.4.0").await.unwrap();
    let told = plan.steps[0].preflight_check("P4c").unwrap_or_else(|| panic!("{plan:?}"));
    // The child's id is computed when the supervisor starts, so the files only show that a child may be
    // missing.
    assert_eq!(told.result, "warning", "{told:?}");
    assert_says(&told.reason, &["waits for a restart", "children of shop_sup"]);

    let ended = ctl.roll(APP, "0.4.0").await.unwrap();
    assert_eq!(ended.summary.phase, "reverted", "{}", ended.summary.reason);
    assert_says(&ended.summary.reason, &["the relup has not started shop_cache of shop_sup", "P4c"]);
    let after = AppSnapshot::take(app).await.unwrap();
    assert!(after.is_same_vm(&before) && after.info.version == "0.2.0", "{after:?}");

    let quarantined: Value = ctl.json(&["quarantine", "list"]).await.unwrap();
    let digest = quarantined[0]["digest"].as_str().unwrap();
    ctl.run(&["quarantine", "lift", digest]).await.unwrap();
    test.apply(&SpecConfig { upgrade: "checks = { P4c = \"warn\" }", ..quick() }).await;
    let allowed = ctl.roll(APP, "0.4.0").await.unwrap();
    assert_eq!(allowed.summary.phase, "completed", "{}", allowed.summary.reason);
    assert!(AppSnapshot::take(app).await.unwrap().is_same_vm(&before));
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}
