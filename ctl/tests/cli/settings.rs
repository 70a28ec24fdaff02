//! The part of the tour about settings: pending changes, history, restarts and rollbacks.

use crate::answers::{ago, app, passed, plan_with, rollout, running, step, summary};
use crate::daemon::{Prepared, text};
use crate::tour::snapshot;
use relupd_proto::api::v1;
use std::fs;

fn names(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// A revision in the history. Newer ones have higher `settings` numbers.
fn past(version: &str, settings: u8, changed: &str) -> v1::PastPair {
    v1::PastPair {
        version: version.to_owned(),
        settings: format!("s{settings}"),
        since: ago(100_000 / i64::from(settings)),
        by: "ada".to_owned(),
        changed: names(changed),
        ..Default::default()
    }
}

fn quarantined(past: v1::PastPair) -> v1::PastPair {
    v1::PastPair { unusable: "quarantined: health check ready failed: 500".to_owned(), ..past }
}

/// A daemon that also starts the plan.
fn planned(steps: Vec<v1::PlanStep>, change: impl FnOnce(&mut v1::Plan)) -> Prepared {
    let started = v1::StartRolloutResponse { rollout: Some(rollout(running(), Vec::new())) };
    plan_with(steps, change).with(started)
}

fn restarts(number: u8, because: &str) -> v1::PlanStep {
    v1::PlanStep {
        from: "0.2.0".to_owned(),
        method: v1::Method::Restart.into(),
        because: because.to_owned(),
        way_back: vec![v1::Rung::Restart.into()],
        ..step(number, passed())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_a_spec_shows_what_changes_and_when() {
    let change = |effect: v1::Effect, text: &str, leaving: &str| v1::SpecChange {
        names: names(text),
        effect: effect.into(),
        leaving: names(leaving),
    };
    let changes = vec![
        change(v1::Effect::Restart, "LANG PORT", ""),
        change(v1::Effect::OncePassed, "health.check.ready", ""),
        change(v1::Effect::Leave, "nodes.labels", "web-3"),
        change(v1::Effect::AtOnce, "upgrade.canary", ""),
    ];
    let applied = v1::ApplyAppResponse { app: Some(app()), changes, ..Default::default() };
    let daemon = Prepared::default().with(applied).listen();
    fs::write(daemon.directory().join("app.toml"), "name = \"shop\"\n").unwrap();
    snapshot(&daemon, "app_apply_changes", "app apply app.toml").await;
    let assert = daemon.run(&["app", "apply", "app.toml", "-o", "json"]).await.success();
    let json: serde_json::Value = serde_json::from_slice(&assert.get_output().stdout).unwrap();
    assert_eq!(json["name"], "shop");
    assert_eq!(json["changes"][0]["effect"], "restart");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_is_compared_with_its_spec_and_shows_its_history() {
    let change = |key: &str, runs: &str, spec: &str| v1::SettingDiff {
        key: key.to_owned(),
        runs: runs.to_owned(),
        spec: spec.to_owned(),
    };
    let same = v1::DiffAppResponse {
        app: "shop".to_owned(),
        version: "0.2.0".to_owned(),
        settings: "s2".to_owned(),
        ..Default::default()
    };
    let host = v1::HostDiff { node_name: "web-2".to_owned(), names: names("PASSWORD"), ..Default::default() };
    let diff = v1::DiffAppResponse {
        changes: vec![
            change("environment.LANG", "", "\"C.UTF-8\""),
            change("environment.PORT", "\"8080\"", "\"8081\""),
            change("health.interval", "\"5s\"", "\"1s\""),
        ],
        hosts: vec![host],
        ..same.clone()
    };
    let history = vec![
        past("0.2.0", 5, "PORT"),
        quarantined(past("0.3.0", 4, "version")),
        past("0.2.0", 3, "version health"),
        past("0.1.0", 1, ""),
    ];
    let daemon =
        Prepared::default().with(diff).with(v1::GetAppResponse { app: Some(app()), history }).listen();
    snapshot(&daemon, "app_diff", "app diff shop").await;
    snapshot(&daemon, "app_show_history", "app show shop --history").await;
    let daemon = Prepared::default()
        .with(same)
        .with(v1::GetAppResponse { app: Some(app()), history: Vec::new() })
        .listen();
    snapshot(&daemon, "app_diff_same", "app diff shop").await;
    snapshot(&daemon, "app_show_without_history", "app show shop --history").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_is_removed_once_that_is_confirmed() {
    let daemon = Prepared::default().with(v1::RemoveAppResponse { remaining: names("web-1 web-2") }).listen();
    snapshot(&daemon, "app_remove_unconfirmed", "app remove shop").await;
    snapshot(&daemon, "app_remove", "app remove shop --yes").await;
    let daemon = Prepared::default().with(v1::RemoveAppResponse::default()).listen();
    snapshot(&daemon, "app_remove_ended", "app remove shop --purge --yes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_settings_plan_shows_why_nodes_restart_and_which_ones_leave() {
    let steps = vec![restarts(1, "changed: LANG, PORT"), restarts(2, "changed: LANG, PORT")];
    let settings = |plan: &mut v1::Plan| {
        plan.set_goal(v1::PlanGoal::Settings);
        plan.leaving = names("web-3");
    };
    snapshot(&planned(steps, settings).listen(), "plan_settings", "plan shop").await;
    let leaves = |plan: &mut v1::Plan| plan.leaving = names("web-3");
    snapshot(&planned(Vec::new(), leaves).listen(), "plan_leaving", "plan shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_and_rollback_each_take_one_command() {
    let restart = |plan: &mut v1::Plan| plan.set_goal(v1::PlanGoal::Restart);
    let running = |daemon: Prepared| {
        daemon
            .with(v1::GetAppResponse { app: Some(app()), history: Vec::new() })
            .with(v1::ListRolloutsResponse::default())
            .with(v1::DiffAppResponse::default())
    };
    let daemon = running(planned(vec![restarts(1, "a restart was requested")], restart)).listen();
    snapshot(&daemon, "app_restart", "app restart shop --node web-1 --detach").await;
    let back = |plan: &mut v1::Plan| {
        plan.set_goal(v1::PlanGoal::Earlier);
        plan.settings = "s3".to_owned();
        plan.passed_over = vec![quarantined(past("0.3.0", 4, ""))];
    };
    let daemon = running(planned(vec![step(1, passed()), step(2, passed())], back)).listen();
    snapshot(&daemon, "rollback_dry_run", "rollback shop --dry-run").await;
    snapshot(&daemon, "rollback", "rollback shop --detach").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_exits_with_the_result_of_its_rollout() {
    let reverted = rollout(summary("r2", v1::Phase::Reverted, ""), Vec::new());
    let changes = vec![v1::WatchRolloutResponse { rollout: Some(reverted), waiting_for: Vec::new() }];
    let daemon = planned(vec![restarts(1, "a restart was requested")], |_| {}).with(changes).listen();
    let assert = daemon.run(&["app", "restart", "shop"]).await.code(3);
    let stdout = text(&assert.get_output().stdout);
    assert!(stdout.contains("rollout r2 is rolled back"), "{stdout}");
}
