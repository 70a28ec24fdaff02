//! Tasks, hooks, configuration and hot upgrades of a rebar3 release.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, NEW, OLD, completed};
use chaos_tests::wait;
use std::fs;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn tasks_run_in_the_new_release_and_a_hot_upgrade_keeps_the_hosts_configuration() {
    let test = TestCluster::formed(1).await;
    fs::write(test.cluster.directory().join("site.config"), "[{crowd, [{greeting, \"site\"}]}].").unwrap();
    let spec = r#"upgrade.method = "hot"
environment.RELX_CONFIG_PATH = "DIR/site.config"
[[task]]
name = "migrate"
run = ["bin/crowd", "eval", "{code:lib_dir(crowd), application:get_env(crowd, greeting), whereis(crowd)}."]"#;
    let crowd = Crowd::install(&test.cluster, spec).await.unwrap();
    let ask = "{os:getpid(), application:get_env(crowd, greeting), file:native_name_encoding()}.";
    let before = crowd.rpc(ask).await.unwrap();
    assert_says(&before, &["site", "utf8"]);

    let rolled = crowd.ctl.roll(APP, NEW).await.unwrap();
    completed(&rolled).unwrap();
    assert_says(&rolled.tasks[0].output, &["crowd-2.0.0", "site", "undefined"]);
    assert_eq!(crowd.rpc(ask).await.unwrap(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_are_programs_of_the_version_that_starts_or_stops_and_a_drain_reports_a_failed_one() {
    let test = TestCluster::formed(1).await;
    let spec = r#"upgrade.method = "restart"
hooks.after_start = ["bin/announce", "in", "DIR/output/hooks"]
hooks.before_stop = ["bin/announce", "out", "DIR/output/hooks"]"#;
    let output = test.cluster.directory().join("output");
    fs::create_dir(&output).unwrap();
    let crowd = Crowd::install(&test.cluster, spec).await.unwrap();
    let plan = crowd.ctl.run(&["plan", APP, NEW]).await.unwrap().stdout;
    assert_says(plan.lines().next().unwrap(), &["by restart"]);
    completed(&crowd.ctl.roll(APP, NEW).await.unwrap()).unwrap();
    assert_eq!(fs::read_to_string(output.join("hooks")).unwrap(), "in 1.0.0\nout 1.0.0\nin 2.0.0\n");

    fs::remove_dir_all(output).unwrap();
    let drained = crowd.ctl.try_run(&["node", "drain", "n1", "--force", "--allow-downtime"]).await.unwrap();
    assert_eq!(drained.code, 1, "{}", drained.stdout);
    assert_says(&drained.stdout, &["before_stop", "output/hooks"]);
    assert_says(&crowd.ctl.run(&["events"]).await.unwrap().stdout, &["before_stop"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_that_outlasts_max_suspend_ends_in_a_restart_of_the_old_version() {
    let test = TestCluster::formed(1).await;
    let crowd =
        Crowd::install(&test.cluster, "upgrade.max_suspend = \"1s\"\nenvironment.CROWD_HANGS = \"1\"")
            .await
            .unwrap();
    let rolled = crowd.ctl.roll(APP, NEW).await.unwrap().summary;
    assert_eq!(rolled.phase, "reverted", "{}", rolled.reason);
    assert_says(&rolled.reason, &["max_suspend"]);
    let ask = "[{_, Pid, _, _}] = supervisor:which_children(crowd), gen_server:call(Pid, version).";
    assert_says(&crowd.rpc(ask).await.unwrap(), &[OLD]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_missed_a_rollout_never_starts_its_old_version() {
    let test = TestCluster::formed(2).await;
    let spec = r#"hooks.after_start = ["bin/announce", "in", "DIR/hooks-{{node.name}}"]"#;
    let crowd = Crowd::install(&test.cluster, spec).await.unwrap();
    crowd.ctl.run(&["node", "drain", "n2"]).await.unwrap();
    completed(&crowd.ctl.roll(APP, NEW).await.unwrap()).unwrap();
    crowd.ctl.run(&["node", "undrain", "n2"]).await.unwrap();
    let started = async || {
        Ok(Some(fs::read_to_string(crowd.directory.join("hooks-n2"))?).filter(|log| log.contains(NEW)))
    };
    assert_eq!(
        wait::until("n2 runs the new version", PATIENCE, started).await.unwrap(),
        "in 1.0.0\nin 2.0.0\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_user_can_be_corrected_before_the_first_installation() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    crowd.apply("user = \"no-such-user\"").await.unwrap();
    let named = async || {
        Ok(crowd
            .ctl
            .run(&["app", "show", APP])
            .await?
            .stdout
            .split("spec:")
            .next()
            .unwrap()
            .contains("no-such-user")
            .then_some(()))
    };
    wait::until("the node reports the unknown user", PATIENCE, named).await.unwrap();
    crowd.apply("").await.unwrap();
    completed(&crowd.ctl.roll(APP, OLD).await.unwrap()).unwrap();
}
