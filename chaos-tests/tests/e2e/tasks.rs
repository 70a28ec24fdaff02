//! Tasks, hooks and secrets, with an app that has a database.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::NO_BUSY_WAIT;
use chaos_tests::cluster::free_port;
use chaos_tests::ctl::{Ctl, RolloutJson, TaskJson};
use chaos_tests::report::RunReport;
use chaos_tests::{scenes, wait};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

const APP: &str = "guestbook";

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

/// Pushes these versions of the guestbook, and applies a spec for it that ends with `programs`. There, DIR stands for the
/// test's directory.
async fn apply_guestbook(test: &TestCluster, versions: &[&str], programs: &str) {
    let archives = test.samples.guestbooks().await.unwrap();
    for version in versions {
        let archive = archives.join(format!("guestbook-{version}.tar.gz"));
        test.ctl().run(&["release", "push", &archive.to_string_lossy()]).await.unwrap();
    }
    let ipv4 = |address| if let IpAddr::V4(address) = address { Some(address) } else { None };
    let addresses: Vec<Ipv4Addr> =
        test.cluster.members().iter().filter_map(|member| ipv4(member.listen().ip())).collect();
    let text = format!(
        r#"name = "guestbook"
root = "DIR/{{{{node.name}}}}/opt/guestbook"

[environment]
DATABASE = "DIR/guestbook.db"
DATABASE_PASSWORD = "none"
ERL_FLAGS = "{NO_BUSY_WAIT}"
LISTEN_IP = "{{{{node.address}}}}"
PORT = "{}"
RELEASE_DISTRIBUTION = "none"

[health]
interval = "200ms"

[upgrade]
bake = "200ms"

{programs}"#,
        free_port(&addresses).unwrap()
    );
    let path = test.path().join("guestbook.toml");
    fs::write(&path, text.replace("DIR", &test.cluster.directory().display().to_string())).unwrap();
    test.ctl().run(&["app", "apply", &path.to_string_lossy()]).await.unwrap();
}

#[track_caller]
fn assert_phase(rollout: &RolloutJson, phase: &str) {
    assert_eq!(rollout.summary.phase, phase, "{}", rollout.summary.reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_runs_once_and_a_failed_one_changes_no_node() {
    let test = TestCluster::formed(2).await;
    let mut report = RunReport::default();
    report.extend(scenes::migrate_database(&test).await.unwrap());
    assert!(report.observed(), "{}", report.table());
    let ctl = test.ctl();
    let refused = ctl.expect_refusal(&["app", "secret", "remove", APP, "DATABASE_PASSWORD"]).await.unwrap();
    assert_says(&refused, &["DATABASE_PASSWORD", "environment"]);
    // The app is one release back, and its database is not.
    let back = ctl.roll_by(&["rollback", APP]).await.unwrap();
    assert_phase(&back, "completed");
    assert!(back.tasks.is_empty(), "a rollback runs no tasks: {:?}", back.tasks);
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_around_every_stop_and_start() {
    let test = TestCluster::formed(1).await;
    let hooks = r#"[hooks]
before_stop = ["/bin/sh", "-c", "test ! -e DIR/refuse && echo out $0 $1 >> DIR/hooks", "{{node.name}}"]
after_start = ["/bin/sh", "-c", "echo in $0 $1 >> DIR/hooks", "{{node.name}}"]
"#;
    apply_guestbook(&test, &["1.0.0"], hooks).await;
    let (ctl, directory) = (test.ctl(), test.cluster.directory().to_owned());
    let log = || fs::read_to_string(directory.join("hooks")).unwrap_or_default();
    let expect = async |lines: &str| {
        wait::until(lines, PATIENCE, async || Ok((log() == lines).then_some(())))
            .await
            .unwrap_or_else(|error| panic!("{error:#}: {}", log()));
        fs::remove_file(directory.join("hooks")).unwrap();
    };
    assert_phase(&ctl.roll(APP, "1.0.0").await.unwrap(), "completed");
    expect("in n1 restart\n").await;
    assert_phase(&ctl.roll_by(&["app", "restart", APP]).await.unwrap(), "completed");
    expect("out n1 restart\nin n1 restart\n").await;
    ctl.run(&["app", "stop", APP, "--allow-downtime"]).await.unwrap();
    expect("out n1 stop\n").await;
    ctl.run(&["app", "start", APP]).await.unwrap();
    expect("in n1 start\n").await;
    ctl.run(&["node", "drain", "n1", "--force", "--allow-downtime"]).await.unwrap();
    expect("out n1 drain\n").await;
    ctl.run(&["node", "undrain", "n1"]).await.unwrap();
    expect("in n1 start\n").await;
    test.wait_until_app_is_healthy(APP).await;

    fs::write(directory.join("refuse"), "").unwrap();
    let refused = ctl.roll_by(&["app", "restart", APP]).await.unwrap();
    assert_phase(&refused, "reverted");
    assert_says(&refused.summary.reason, &["before_stop", "exit status: 1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn eval_by_hand_has_the_callers_variables_and_the_apps_locale() {
    let test = TestCluster::formed(1).await;
    apply_guestbook(&test, &["1.0.0"], "").await;
    assert_phase(&test.ctl().roll(APP, "1.0.0").await.unwrap(), "completed");
    let print = r#"IO.inspect({byte_size(System.get_env("WORD")), System.get_env("DATABASE_PASSWORD")})"#;
    let mut eval =
        tokio::process::Command::new(test.cluster.directory().join("n1/opt/guestbook/bin/guestbook"));
    let output = eval.args(["eval", print]).env("WORD", "Köln").env("LANG", "C").output().await.unwrap();
    assert_says(&String::from_utf8_lossy(&output.stdout), &[r#"{5, "none"}"#]);
}

/// A task that prints its process id and waits for a file.
const WAITS: &str = r#"[[task]]
name = "migrate"
run = ["bin/guestbook", "eval", "IO.puts(System.pid()); File.write!(\"DIR/runs\", \"x\", [:append]); Stream.repeatedly(fn -> Process.sleep(20) end) |> Enum.find(fn _ -> File.exists?(\"DIR/go\") end)"]
"#;

/// The task, once it has printed its process id.
async fn running_task(ctl: &Ctl, id: &str) -> (TaskJson, u32) {
    let started = async || {
        let task = ctl.rollout(id).await?.tasks.pop();
        Ok(task.and_then(|task| Some((task.clone(), task.output.trim().parse().ok()?))))
    };
    wait::until("the task has started", PATIENCE, started).await.unwrap()
}

fn parent_of(pid: u32) -> u32 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok()).unwrap()
}

fn kill(pid: u32) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_task_outlives_the_daemons_and_an_interrupted_one_waits_for_an_operator() {
    let mut test = TestCluster::formed(3).await;
    apply_guestbook(&test, &["1.0.0"], WAITS).await;
    let runs = test.cluster.directory().join("runs");
    let ctl = test.ctl();
    let id = ctl.start(&ctl.plan(APP, "1.0.0").await.unwrap()).await.unwrap();
    let (task, pid) = running_task(&ctl, &id).await;
    assert_eq!((task.state.as_str(), fs::read_to_string(&runs).unwrap().as_str()), ("running", "x"));

    // Its daemon dies, and with it perhaps the leader.
    let at = test.cluster.index_of(&task.node_name).unwrap();
    test.cluster.kill_daemon(at).unwrap();
    test.cluster.start_daemon(at).await.unwrap();
    assert_eq!(running_task(&ctl, &id).await.1, pid, "the task must keep running");

    // As if the host had lost power.
    test.cluster.kill_daemon(at).unwrap();
    kill(parent_of(pid));
    kill(pid);
    test.cluster.start_daemon(at).await.unwrap();
    let unknown = async || Ok(ctl.rollout(&id).await?.tasks.pop().filter(|task| task.state == "unknown"));
    wait::until("the task's result is unknown", PATIENCE, unknown).await.unwrap();
    let why = ctl.run(&["rollout", "why", APP]).await.unwrap().stdout;
    assert_says(&why, &["migrate", &format!("relupctl rollout task {id} again")]);
    assert_eq!(fs::read_to_string(&runs).unwrap(), "x", "the task must not restart automatically");

    ctl.run(&["rollout", "task", &id, "again"]).await.unwrap();
    running_task(&ctl, &id).await;
    let refused = ctl.expect_refusal(&["rollout", "task", &id, "done"]).await.unwrap();
    assert_says(&refused, &["has no unresolved task"]);
    fs::write(test.cluster.directory().join("go"), "").unwrap();
    assert_phase(&ctl.watch_to_end(&id).await.unwrap(), "completed");
    assert_eq!(fs::read_to_string(&runs).unwrap(), "xx");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_stops_a_task_and_no_node_changes() {
    let test = TestCluster::formed(1).await;
    apply_guestbook(&test, &["1.0.0"], WAITS).await;
    let ctl = test.ctl();
    let id = ctl.start(&ctl.plan(APP, "1.0.0").await.unwrap()).await.unwrap();
    let (_, pid) = running_task(&ctl, &id).await;
    ctl.run(&["rollout", "abort", APP]).await.unwrap();
    let ended = async || Ok((!std::path::Path::new(&format!("/proc/{pid}")).exists()).then_some(()));
    wait::until("the task has exited", PATIENCE, ended).await.unwrap();
    assert!(ctl.rollout(&id).await.unwrap().nodes.iter().all(|node| !node.touched));
}
