//! What programs rely on: exit codes, the use of stdout and stderr, and JSON.

use crate::daemon::{Prepared, relupctl, text};
use assert_cmd::assert::Assert;
use relupd_proto::api::v1;
use tempfile::TempDir;

fn change(phase: v1::Phase) -> v1::WatchRolloutResponse {
    let summary = v1::RolloutSummary {
        id: "r7".to_owned(),
        app: "shop".to_owned(),
        version: "0.2.0".to_owned(),
        phase: phase.into(),
        ..Default::default()
    };
    let node = v1::NodeProgress {
        node_id: "1".to_owned(),
        node_name: "beam1".to_owned(),
        step: v1::NodeStep::Baking.into(),
        ..Default::default()
    };
    let rollout = v1::Rollout { summary: Some(summary), nodes: vec![node], ..Default::default() };
    v1::WatchRolloutResponse { rollout: Some(rollout), waiting_for: Vec::new() }
}

/// Runs relupctl against a daemon whose only rollout goes through these phases, and stays in the last one.
async fn against(phases: &[v1::Phase], arguments: &[&str]) -> Assert {
    let changes: Vec<v1::WatchRolloutResponse> = phases.iter().map(|phase| change(*phase)).collect();
    Prepared::default().with(changes).listen().run(arguments).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_reflects_how_the_rollout_ended() {
    use v1::Phase::{Completed, Held, NeedsOperator, Refused, Reverted, Reverting, Rolling};
    for (ended, code) in [(Completed, 0), (Refused, 1), (Reverted, 3), (Held, 3), (NeedsOperator, 4)] {
        let assert = against(&[Rolling, Reverting, ended], &["rollout", "watch"]).await;
        assert.code(code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_timeout_leaves_the_rollout_running() {
    // Name the rollout, because the watch may time out before the first change identifies it.
    let watch = ["rollout", "watch", "r7", "--timeout", "200ms"];
    let assert = against(&[v1::Phase::Rolling], &watch).await.code(5);
    let stderr = text(&assert.get_output().stderr);
    assert!(stderr.contains("the rollout continues"), "{stderr}");
    assert!(stderr.contains("relupctl rollout watch r7"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_terminal_changes_are_lines() {
    let phases = [v1::Phase::Rolling, v1::Phase::Completed];
    let assert = against(&phases, &["rollout", "watch", "r7"]).await.success();
    let stdout = text(&assert.get_output().stdout);
    assert!(stdout.contains("beam1: baking\n"), "{stdout}");
    assert!(stdout.contains("rollout r7 is rolling\n"), "{stdout}");
    assert!(stdout.contains("rollout r7 is completed: "), "{stdout}");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_has_one_change_per_line() {
    let phases = [v1::Phase::Rolling, v1::Phase::NeedsOperator];
    let assert = against(&phases, &["rollout", "watch", "-o", "json"]).await.code(4);
    let stdout = text(&assert.get_output().stdout);
    let lines: Vec<serde_json::Value> =
        stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[1]["rollout"]["summary"]["phase"], "needs_operator");
    assert_eq!(lines[1]["rollout"]["nodes"][0]["step"], "baking");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_is_printed_once_with_its_hint_and_exits_with_1() {
    let assert = against(&[], &["rollout", "start", "p1"]).await.code(1);
    let output = assert.get_output();
    assert_eq!(text(&output.stderr), "error: plan p1 is stale\nhint: create the plan again\n");
    assert!(output.stdout.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_get_the_error_as_json() {
    let assert = against(&[], &["rollout", "pause", "--output", "json"]).await.code(1);
    let error: serde_json::Value = serde_json::from_slice(&assert.get_output().stderr).unwrap();
    assert_eq!(error["error"]["code"], "rejected");
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_get_nothing_but_the_token() {
    let token = v1::CreateTokenResponse { token: "TOKEN".to_owned(), expires_at: None };
    let assert = Prepared::default().with(token).listen().run(&["cluster", "token"]).await.success();
    assert_eq!(text(&assert.get_output().stdout), "TOKEN\n");
}

#[test]
fn a_missing_socket_is_reported_with_a_hint() {
    let assert = relupctl().args(["--socket", "/nonexistent/relupd.sock", "status"]).assert().code(1);
    let stderr = text(&assert.get_output().stderr);
    assert!(stderr.contains("/nonexistent/relupd.sock") && stderr.contains("hint: start relupd"), "{stderr}");
}

#[test]
fn wrong_usage_exits_with_2() {
    relupctl().args(["rollout", "abort", "--hold", "--revert"]).assert().code(2);
    relupctl().args(["frobnicate"]).assert().code(2);
}

#[test]
fn an_invalid_archive_is_rejected_before_anything_is_sent() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("shop.tar.gz");
    std::fs::write(&file, b"no archive").unwrap();
    let listener = std::os::unix::net::UnixListener::bind(directory.path().join("socket")).unwrap();
    let mut command = relupctl();
    command.arg("--socket").arg(directory.path().join("socket")).args(["release", "push"]).arg(&file);
    let assert = command.timeout(std::time::Duration::from_secs(20)).assert().code(1);
    let stderr = text(&assert.get_output().stderr);
    assert!(stderr.contains(&format!("cannot push {}", file.display())), "{stderr}");
    drop(listener);
}

#[test]
fn completions_exist_for_every_shell() {
    for shell in ["bash", "zsh", "fish"] {
        let assert = relupctl().args(["completion", shell]).assert().success();
        let script = text(&assert.get_output().stdout);
        assert!(script.contains("quarantine") && script.contains("output"), "{shell}: {script}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_comparison_of_migrations_is_a_warning() {
    let assert = against(&[v1::Phase::Reverted], &["rollout", "watch", "r7"]).await.code(3);
    let stderr = text(&assert.get_output().stderr);
    assert!(stderr.contains("warning: cannot tell whether migrations stay applied"), "{stderr}");
}
