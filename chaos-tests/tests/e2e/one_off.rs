//! `relupctl app run`.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, NEW, OLD, completed};
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_on_another_node_while_the_app_is_stopped() {
    let test = TestCluster::formed(2).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    crowd.apply("environment.PASSWORD = \"{{secret.DB}}\"").await.unwrap();
    crowd.ctl.run_with_input(&["secrets", "set", APP, "DB"], "correct-horse").await.unwrap();
    let ctl = &crowd.ctl;
    assert_says(&ctl.expect_refusal(&["run", APP, "eval", "ok."]).await.unwrap(), &["not installed"]);
    completed(&ctl.roll(APP, OLD).await.unwrap()).unwrap();
    ctl.run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();

    let code = r#"P = os:getenv("PASSWORD"), io:format("~s has ~b~n", [P, length(P)]), halt(7)."#;
    let ended = ctl.try_run(&["app", "run", APP, "--node", "n2", "eval", code]).await.unwrap();
    assert_eq!(ended.code, 7, "{}", ended.stderr);
    assert_says(&ended.stdout, &["$DB has 13\n"]);
    assert_says(&ended.stderr, &["the output was changed", "--raw"]);
    let piped =
        ctl.run_with_input(&["run", APP, "--", "/bin/sh", "-c", "echo oops >&2"], "rows").await.unwrap();
    assert_says(&piped.stderr, &["does not get the piped input", "stderr was mixed into stdout", "--raw"]);
    assert_eq!(ctl.run(&["run", APP, "/bin/echo", "plain"]).await.unwrap().stderr, "");
    assert_raw_streams_are_unchanged(ctl, test.path()).await;

    let json = ctl.run(&["run", "-o", "json", APP, "--", "/bin/sh", "-c", "echo one"]).await.unwrap().stdout;
    let parts: Vec<serde_json::Value> =
        json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(parts.iter().map(|part| part["text"].as_str().unwrap()).collect::<String>(), "one\n");
    assert_eq!(parts.last().unwrap()["exit_code"], 0);
    assert_eq!(parts[0]["version"], OLD);

    assert_says(&ctl.expect_refusal(&["run", APP, "bin/missing"]).await.unwrap(), &["1.0.0/bin/missing"]);
    let events = ctl.run(&["events"]).await.unwrap().stdout;
    assert_says(&events, &["one-off command in app crowd started"]);
    assert!(!events.contains("PASSWORD"), "{events}");
}

async fn assert_raw_streams_are_unchanged(ctl: &Ctl, directory: &Path) {
    let path = directory.join("input");
    let input = Vec::from_iter((0..1_000_000_u32).flat_map(u32::to_le_bytes));
    std::fs::write(&path, &input).unwrap();
    let run = async |script: &str| {
        let mut relupctl = ctl.command(&["run", APP, "--node", "n2", "--raw", "--", "/bin/sh", "-c", script]);
        relupctl.stdin(std::fs::File::open(&path).unwrap()).output().await.unwrap()
    };
    let copied = run(r#"cat; cat /dev/stdin; printf "$PASSWORD\374" >&2; exit 5"#).await;
    assert_eq!(copied.stderr, b"correct-horse\xfc", "{}", String::from_utf8_lossy(&copied.stderr));
    assert_eq!(copied.status.code(), Some(5));
    assert!(copied.stdout == input, "{} bytes arrived", copied.stdout.len());

    let unread = run("head -c 8").await;
    assert_eq!((unread.status.code(), unread.stdout.as_slice()), (Some(0), &input[..8]));
}

/// relupctl, and the directory in /proc of the command that it waits for.
async fn waiting(ctl: &Ctl, flags: &[&str]) -> (Child, PathBuf) {
    let mut relupctl =
        ctl.command(&[&["run", APP], flags, &["--", "/bin/sh", "-c", "echo $$; exec sleep 600"]].concat());
    let mut relupctl = relupctl.stdout(Stdio::piped()).spawn().unwrap();
    let mut pid = String::new();
    BufReader::new(relupctl.stdout.as_mut().unwrap()).read_line(&mut pid).await.unwrap();
    assert!(pid.trim().parse::<u32>().is_ok(), "{pid:?}");
    (relupctl, Path::new("/proc").join(pid.trim()))
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_run_beside_each_other_and_a_task_and_end_with_their_caller() {
    let test = TestCluster::formed(1).await;
    let task = "[[task]]\nname = \"migrate\"\nrun = [\"bin/crowd\", \"eval\", \"migrated.\"]";
    let crowd = Crowd::install(&test.cluster, task).await.unwrap();
    let (mut interrupted, first) = waiting(&crowd.ctl, &[]).await;
    let (mut killed, second) = waiting(&crowd.ctl, &[]).await;
    let (mut raw, third) = waiting(&crowd.ctl, &["--raw"]).await;
    let rolled = crowd.ctl.roll(APP, NEW).await.unwrap();
    completed(&rolled).unwrap();
    assert_says(&rolled.tasks[0].output, &["migrated"]);

    let pid = Pid::from_raw(interrupted.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    assert_eq!(interrupted.wait().await.unwrap().code(), Some(1));
    assert!(!first.exists() && second.exists());

    killed.kill().await.unwrap();
    raw.kill().await.unwrap();
    let has_ended = async || Ok((!second.exists() && !third.exists()).then_some(()));
    wait::until("the command has ended", PATIENCE, has_ended).await.unwrap();

    let late = crowd.ctl.expect_refusal(&["run", "--timeout", "2s", APP, "/bin/sleep", "600"]).await.unwrap();
    assert_says(&late, &["timed out after"]);
}
