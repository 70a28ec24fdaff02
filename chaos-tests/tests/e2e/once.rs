//! `instances` and `[[schedule]]`. The scene `once` has the outages, which take minutes.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, NEW, OLD, completed};
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(90);

/// Waits until the app is healthy on this many nodes, of which `left` is none, and is on no other. Returns them.
async fn settled_on(ctl: &Ctl, count: usize, left: &str) -> Vec<String> {
    let settled = wait::until("the app has settled", PATIENCE, async || {
        let mut nodes = ctl.status().await?.cluster.nodes;
        nodes.retain(|node| !node.instances.is_empty());
        let is_settled = nodes.iter().all(|node| {
            let instance = &node.instances[0];
            node.name != left && instance.health == "healthy" && instance.settled == instance.running
        });
        let is_idle = ctl.json::<serde_json::Value>(&["app", "show", APP]).await?["rollout"] == "";
        Ok((is_settled && is_idle && nodes.len() == count)
            .then(|| nodes.into_iter().map(|node| node.name).collect()))
    });
    settled.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_keeps_its_number_of_instances_through_a_deploy_a_drain_and_new_specs() {
    let test = TestCluster::formed(3).await;
    let crowd = Crowd::install(&test.cluster, "instances = 1").await.unwrap();
    let ctl = &crowd.ctl;
    let first = settled_on(ctl, 1, "").await.remove(0);
    assert_says(&ctl.run(&["status"]).await.unwrap().stdout, &["1 of 1 healthy", "runs on"]);
    let vm = crowd.rpc("os:getpid()").await.unwrap();
    completed(&ctl.roll(APP, NEW).await.unwrap()).unwrap();
    assert_eq!(crowd.rpc("os:getpid()").await.unwrap(), vm);
    assert_says(
        &ctl.expect_refusal(&["app", "start", APP, "--without-lease"]).await.unwrap(),
        &["has a quorum"],
    );

    ctl.run(&["node", "drain", &first]).await.unwrap();
    let second = settled_on(ctl, 1, &first).await.remove(0);
    assert_eq!(ctl.status().await.unwrap().instance(&second, APP).unwrap().running, NEW);

    crowd.apply("instances = 3").await.unwrap();
    assert!(settled_on(ctl, 2, &first).await.contains(&second));
    let short = format!("app {APP} is short of instances: {first} is drained");
    assert_says(&ctl.run(&["status"]).await.unwrap().stdout, &["2 of 3 healthy", &short]);
    ctl.run(&["node", "undrain", &first]).await.unwrap();
    settled_on(ctl, 3, "").await;

    crowd.apply("instances = 1").await.unwrap();
    settled_on(ctl, 1, "").await;
    let refused = crowd.apply("instances = 1\nnodes.data = \"per-host\"").await.unwrap_err();
    assert_says(&format!("{refused:#}"), &["would leave its `nodes.data` behind"]);
}

const SCHEDULES: &str = r#"environment.PASSWORD = "{{secret.DB}}"
[[schedule]]
name = "report"
cron = "0 0 29 2 *"
time_zone = "Europe/Berlin"
run = ["eval", 'io:format("~s sent~n", [os:getenv("PASSWORD")]).']
[[schedule]]
name = "stuck"
cron = "0 0 29 2 *"
run = ["eval", "timer:sleep(infinity)."]
timeout = "5s"
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_runs_on_request_with_the_apps_secrets_and_within_its_time_limit() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    let ctl = &crowd.ctl;
    let refused = crowd.apply(&SCHEDULES.replace("Europe/Berlin", "Berlin")).await.unwrap_err();
    assert_says(&format!("{refused:#}"), &["schedule report", "unknown time zone \"Berlin\""]);
    crowd
        .apply(&SCHEDULES.replace(r#"["eval", "timer:sleep(infinity)."]"#, r#"["bin/nope"]"#))
        .await
        .unwrap();
    ctl.run_with_input(&["secrets", "set", APP, "DB"], "correct-horse").await.unwrap();
    assert_says(
        &ctl.expect_refusal(&["plan", APP, OLD]).await.unwrap(),
        &["no executable \"bin/nope\" for schedule stuck"],
    );
    crowd.apply(SCHEDULES).await.unwrap();
    completed(&ctl.roll(APP, OLD).await.unwrap()).unwrap();

    // The runs below start while the only instance is on trial with another release.
    crowd
        .apply(&format!("upgrade.canary_bake = \"8m\"\nupgrade.method = \"restart\"\n{SCHEDULES}"))
        .await
        .unwrap();
    let id = ctl.start(&ctl.plan(APP, NEW).await.unwrap()).await.unwrap();
    let on_trial = ctl.wait_for_rollout(&id, "the canary bakes", |rollout| rollout.nodes[0].step == "baking");
    on_trial.await.unwrap();
    let is_healthy =
        async || Ok((ctl.status().await?.instance("n1", APP)?.health == "healthy").then_some(()));
    wait::until("the canary is healthy", PATIENCE, is_healthy).await.unwrap();

    assert_says(
        &ctl.run(&["schedule", "run", APP, "report"]).await.unwrap().stdout,
        &["$DB sent", "succeeded"],
    );
    assert_says(
        &ctl.run(&["schedule", "show", APP, "report"]).await.unwrap().stdout,
        &["-02-28 23:00:00Z", OLD, "$DB sent"],
    );
    assert_says(
        &ctl.expect_refusal(&["schedule", "run", APP, "repor"]).await.unwrap(),
        &["did you mean report?"],
    );

    assert_says(&ctl.expect_refusal(&["schedule", "run", APP, "stuck"]).await.unwrap(), &["time limit"]);
    let failed = "schedule stuck of app crowd has failed";
    assert_says(&ctl.run(&["status"]).await.unwrap().stdout, &[failed]);
    assert_says(&ctl.run(&["events"]).await.unwrap().stdout, &[failed]);
    assert_says(&ctl.run(&["schedule"]).await.unwrap().stdout, &["succeeded", "failed", "Europe/Berlin"]);
}
