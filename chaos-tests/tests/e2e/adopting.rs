//! Adopting an app that is already running, unpacked from its archive and started by its own script.

use crate::support::{TestCluster, assert_says, crash, quick};
use chaos_tests::cluster::APP;
use chaos_tests::wait;
use chaos_tests::witness::{AppSnapshot, ProcessId};
use rustix::process::Signal;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

/// An app started manually from a release root. It is killed when the test ends, even on failure.
struct ByHand {
    root: PathBuf,
    script: Child,
}

impl Drop for ByHand {
    fn drop(&mut self) {
        // Erlang's port mapper stays behind, too. Only this test runs programs from this root.
        for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let is_ours = process.path().join("exe").read_link().is_ok_and(|exe| exe.starts_with(&self.root));
            let pid = process.file_name().to_string_lossy().parse().ok().filter(|_| is_ours);
            if let Some(process) = pid.and_then(ProcessId::of) {
                process.signal(Signal::KILL, false);
            }
        }
        let _ended = self.script.wait();
    }
}

/// Unpacks the release as an operator would, and starts it in the background.
fn start_by_hand(name: &str, archive: &Path, root: &Path, environment: &[(&str, &str)]) -> ByHand {
    fs::create_dir_all(root).unwrap();
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(root).status().unwrap();
    assert!(unpacked.success());
    // The script requires a name for its VM, which this release leaves to relupd.
    let arguments = root.with_extension("args");
    fs::write(&arguments, format!("-sname {name}\n-setcookie by-hand\n")).unwrap();
    let mut script = Command::new(root.join("bin/shop"));
    script.env("VMARGS_PATH", arguments);
    script.arg("foreground").envs(environment.iter().copied()).process_group(0);
    script.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    ByHand { root: root.to_owned(), script: script.spawn().unwrap() }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_that_is_already_running_is_reported_and_adopted() {
    let test = TestCluster::formed(1).await;
    let (ctl, (_, address)) = (test.ctl(), test.cluster.apps().remove(0));
    let root = test.cluster.directory().join("n1/opt/shop");
    let (ip, port) = (address.ip().to_string(), address.port().to_string());
    let environment =
        [("LISTEN_IP", ip.as_str()), ("PORT", &port), ("ERL_EPMD_ADDRESS", &ip), ("COLOUR", "old")];
    let _by_hand = start_by_hand("shop-by-hand", &test.samples.archive("0.1.0"), &root, &environment);
    let by_hand = AppSnapshot::wait_for_version(address, "0.1.0", PATIENCE).await.unwrap();

    test.apply(&quick()).await;
    let named = async || {
        let notes = ctl.status().await?.cluster.notes;
        Ok(notes.into_iter().find(|note| note.contains("without relupd")))
    };
    let note = wait::until("the status reports the app", PATIENCE, named).await.unwrap();
    assert_says(&note, &["shop on n1", "relupctl app adopt shop"]);
    assert!(AppSnapshot::take(address).await.unwrap().is_same_vm(&by_hand));
    let output = ctl.expect_refusal(&["app", "adopt", APP]).await.unwrap();
    assert_says(&output, &["0.1.0", "relupctl release push"]);

    for version in ["0.1.0", "0.2.0"] {
        let archive = test.samples.archive(version);
        ctl.run(&["release", "push", &archive.to_string_lossy()]).await.unwrap();
    }
    let preview = ctl.run(&["app", "adopt", APP, "--dry-run"]).await.unwrap().stdout;
    assert_says(&preview, &["shop-by-hand@", "nonode@nohost", "COLOUR"]);
    assert!(AppSnapshot::take(address).await.unwrap().is_same_vm(&by_hand));
    assert_says(&ctl.expect_refusal(&["app", "adopt", APP]).await.unwrap(), &["COLOUR", "`--force`"]);
    let adopted = ctl.roll_by(&["app", "adopt", APP, "--force"]).await.unwrap();
    assert_eq!(adopted.summary.phase, "completed", "{}", adopted.summary.reason);
    assert!(!by_hand.process.is_alive());
    test.wait_until_all_run("0.1.0").await.unwrap();
    crash(&test, 0).await;
    let rolled = ctl.roll(APP, "0.2.0").await.unwrap();
    assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
    test.wait_until_all_run("0.2.0").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn an_app_that_stops_before_it_is_adopted_is_started_by_its_own_script() {
    let test = TestCluster::formed(1).await;
    let (ctl, (_, address)) = (test.ctl(), test.cluster.apps().remove(0));
    let (root, archive) = (test.cluster.directory().join("n1/opt/shop"), test.samples.archive("0.1.0"));
    let (ip, port) = (address.ip().to_string(), address.port().to_string());
    let environment = [("LISTEN_IP", ip.as_str()), ("PORT", &port), ("ERL_EPMD_ADDRESS", &ip)];
    let _by_hand = start_by_hand("shop-stops-early", &archive, &root, &environment);
    let by_hand = AppSnapshot::wait_for_version(address, "0.1.0", PATIENCE).await.unwrap();
    ctl.run(&["release", "push", &archive.to_string_lossy()]).await.unwrap();
    test.apply(&quick()).await;

    crash(&test, 0).await;
    let started = AppSnapshot::take(address).await.unwrap();
    assert!(
        !started.is_same_vm(&by_hand) && started.process.environment().contains_key("RELUPD_SET_BY_SCRIPT")
    );
    test.wait_until_app_is_healthy(APP).await;
    assert_says(&ctl.expect_refusal(&["app", "adopt", APP]).await.unwrap(), &["relupctl deploy"]);
    let rolled = ctl.roll(APP, "0.1.0").await.unwrap();
    assert_eq!(rolled.summary.phase, "completed", "{}", rolled.summary.reason);
}
