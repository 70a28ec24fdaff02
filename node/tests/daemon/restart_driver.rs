//! The restart driver with real processes: shell scripts, and the sample app's releases.

use relupd_core::driver::{
    CheckResult, Condition, Drained, DriverError, Liveness, Method, Purge, RollbackStrategy, Running,
    Transition,
};
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_host::driver::backend::{
    Installer as _, Preflight as _, Process as _, ReleaseStore as _, StagedRelease,
};
use relupd_host::restart::{RestartDriver, RestartSettings};
use relupd_host::service::Service;
use relupd_host::service::child::ChildService;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Logs its version, directory and arguments, then keeps running.
const PROGRAM: &str = r#"#!/bin/sh
echo "$RELUPD_VERSION $(pwd) $GREETING $*" >> "$LOG"
exec sleep 120
"#;

/// A host with one app that is a shell script.
struct Host {
    directory: tempfile::TempDir,
    service: Arc<ChildService>,
    driver: RestartDriver,
}

impl Host {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let service = Arc::new(ChildService::open(&directory.path().join("state")).unwrap());
        let driver = open(&directory, &service, "run");
        Self { directory, service, driver }
    }

    /// A host on which `version` runs and is permanent.
    async fn running(version: &str) -> Self {
        let host = Self::new();
        host.place(version).await;
        let first = Transition { from: None, method: Method::First, ..transition(version, version) };
        host.driver.install(&first).await.unwrap();
        host.driver.verify(&first).await.unwrap();
        host.driver.commit(&first).await.unwrap();
        // A program that is stopped too early never logs anything.
        host.log_lines(1).await;
        host
    }

    /// The daemon restarts while the app keeps running.
    fn reopen(&mut self) {
        self.service = Arc::new(ChildService::open(&self.directory.path().join("state")).unwrap());
        self.driver = open(&self.directory, &self.service, "run");
    }

    fn staged(&self, version: &str, program: &str) -> StagedRelease {
        let tree = self.directory.path().join("staged").join(version);
        fs::create_dir_all(tree.join("bin")).unwrap();
        let path = tree.join("bin/shop");
        fs::write(&path, program).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        StagedRelease { version: vsn(version), manifest: Digest::of(program.as_bytes()), tree, whole: true }
    }

    async fn place(&self, version: &str) {
        let staged = self.staged(version, PROGRAM);
        self.driver.place(&staged).await.unwrap();
        assert!(self.driver.is_placed(&staged.version, &staged.manifest).await.unwrap());
    }

    /// The log lines of the programs in the order of their starts, once there are this many. A program is
    /// started before it logs.
    async fn log_lines(&self, starts: usize) -> Vec<String> {
        loop {
            let text = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            let lines: Vec<_> = text.lines().map(str::to_owned).collect();
            if lines.len() >= starts && text.ends_with('\n') {
                return lines;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn assert_state(&self, permanent: Option<&str>, running: Option<&str>, condition: Condition) {
        let observed = self.driver.observe().await.unwrap();
        assert_eq!(observed.permanent_version().cloned(), permanent.map(vsn), "{observed:?}");
        assert_eq!(observed.version(), running.map(vsn).as_ref(), "{observed:?}");
        assert_eq!(observed.condition, condition, "{observed:?}");
    }

    async fn end(self) {
        self.driver.stop().await.unwrap();
    }
}

fn open(directory: &tempfile::TempDir, service: &Arc<ChildService>, run: &str) -> RestartDriver {
    let path = directory.path();
    let settings = RestartSettings {
        app: "shop".parse().unwrap(),
        root: path.join("root"),
        run_directory: path.join(run),
        relupd: PathBuf::from(env!("CARGO_BIN_EXE_relupd")),
        command: PathBuf::from("bin/shop"),
        arguments: vec!["serve".to_owned(), "--fast".to_owned()],
        environment: BTreeMap::from([
            ("GREETING".to_owned(), "hello".to_owned()),
            ("LOG".to_owned(), path.join("log").to_string_lossy().into_owned()),
        ]),
        user: None,
        stop_grace: Duration::from_secs(5),
        start_timeout: Duration::from_secs(30),
        variables: None,
        hooks: None,
    };
    fs::create_dir_all(&settings.root).unwrap();
    RestartDriver::open(settings, Arc::clone(service) as Arc<dyn Service>).unwrap()
}

fn vsn(text: &str) -> ReleaseVersion {
    text.parse().unwrap()
}

fn transition(from: &str, to: &str) -> Transition {
    let operation = format!("test/{from}-{to}");
    Transition {
        from: Some(vsn(from).into()),
        to: vsn(to).into(),
        method: Method::Restart,
        operation,
        hot: Default::default(),
    }
}

#[tokio::test]
async fn a_repair_ends_a_leftover_trial() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    host.driver.install(&transition("0.1.0", "0.2.0")).await.unwrap();
    host.assert_state(Some("0.1.0"), Some("0.2.0"), Condition::Trial).await;
    for _ in 0..2 {
        host.driver.repair(Some(&vsn("0.1.0"))).await.unwrap();
    }
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    host.end().await;
}

#[tokio::test]
async fn a_repair_removes_a_leftover_first_installation() {
    let host = Host::new();
    host.place("0.1.0").await;
    let first = Transition { from: None, method: Method::First, ..transition("0.0.0", "0.1.0") };
    host.driver.install(&first).await.unwrap();
    host.assert_state(None, Some("0.1.0"), Condition::Trial).await;
    for _ in 0..2 {
        host.driver.repair(None).await.unwrap();
    }
    host.assert_state(None, None, Condition::Absent).await;
}

#[tokio::test]
async fn a_restart_is_a_trial_until_it_is_committed() {
    let host = Host::running("0.1.0").await;
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    host.place("0.2.0").await;
    let over = transition("0.1.0", "0.2.0");
    let checks = host.driver.preflight(&over).await.unwrap();
    assert!(checks.iter().all(|check| check.result == CheckResult::Passed), "{checks:?}");
    for _ in 0..2 {
        host.driver.install(&over).await.unwrap();
        host.driver.verify(&over).await.unwrap();
    }
    host.assert_state(Some("0.1.0"), Some("0.2.0"), Condition::Trial).await;
    let drained = host.driver.drain(&over, Purge::Soft).await.unwrap();
    let Liveness::Up { boot_nonce } = host.driver.liveness().borrow().clone() else { panic!() };
    assert_eq!(drained, Drained::Clear(boot_nonce));
    for _ in 0..2 {
        host.driver.commit(&over).await.unwrap();
    }
    host.assert_state(Some("0.2.0"), Some("0.2.0"), Condition::Clean).await;
    let root = fs::canonicalize(host.directory.path().join("root")).unwrap();
    let line = |version: &str| {
        format!("{version} {} hello serve --fast", root.join("versions").join(version).display())
    };
    // Each was started once, as itself, in its own directory.
    assert_eq!(host.log_lines(2).await, [line("0.1.0"), line("0.2.0")]);
    let mut liveness = host.driver.liveness();
    host.driver.stop().await.unwrap();
    assert!(matches!(*liveness.borrow_and_update(), Liveness::Down));
    host.assert_state(Some("0.2.0"), None, Condition::Stopped).await;
}

#[tokio::test]
async fn a_trial_is_rolled_back() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    let over = transition("0.1.0", "0.2.0");
    host.driver.install(&over).await.unwrap();
    for _ in 0..2 {
        host.driver.restore(&over, RollbackStrategy::Restart).await.unwrap();
        host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    }
    // Also one that is permanent already.
    host.driver.install(&over).await.unwrap();
    host.driver.commit(&over).await.unwrap();
    host.driver.restore(&over, RollbackStrategy::Restart).await.unwrap();
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    let refused = host.driver.restore(&over, RollbackStrategy::RelupDown).await.unwrap_err();
    assert!(matches!(refused, DriverError::Refused { .. }), "{refused}");
    host.end().await;
}

#[tokio::test]
async fn a_reboot_returns_to_the_old_version() {
    let mut host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    host.driver.install(&transition("0.1.0", "0.2.0")).await.unwrap();
    host.driver.stop().await.unwrap();
    fs::remove_dir_all(host.directory.path().join("run")).unwrap();
    host.reopen();
    host.assert_state(Some("0.1.0"), None, Condition::Stopped).await;
    host.driver.start().await.unwrap();
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    host.end().await;
}

#[tokio::test]
async fn a_trial_that_died_is_started_as_the_old_version() {
    let host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    host.driver.install(&transition("0.1.0", "0.2.0")).await.unwrap();
    let mut liveness = host.driver.liveness();
    kill(liveness.borrow_and_update().clone());
    let died = liveness.wait_for(|liveness| *liveness == Liveness::Down);
    tokio::time::timeout(Duration::from_secs(60), died).await.expect("pushed").unwrap();
    host.assert_state(Some("0.1.0"), None, Condition::Stopped).await;
    host.driver.start().await.unwrap();
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    host.end().await;
}

fn pid_of(liveness: &Liveness) -> i32 {
    let Liveness::Up { boot_nonce } = liveness else { panic!("{liveness:?}") };
    boot_nonce.0.split(':').next().unwrap().parse().unwrap()
}

fn kill(liveness: Liveness) {
    let pid = rustix::process::Pid::from_raw(pid_of(&liveness)).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}

#[tokio::test]
async fn a_restarted_daemon_knows_what_runs() {
    let mut host = Host::running("0.1.0").await;
    host.place("0.2.0").await;
    host.driver.install(&transition("0.1.0", "0.2.0")).await.unwrap();
    let before = host.driver.liveness().borrow().clone();
    // A process has no environment during an exec, and the script ends with one.
    let read = |file: &str| fs::read(format!("/proc/{}/{file}", pid_of(&before))).unwrap();
    while read("comm") != b"sleep\n" || read("environ").is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // First from the record, then from the process itself.
    for _ in 0..2 {
        host.reopen();
        assert_eq!(*host.driver.liveness().borrow(), Liveness::Unknown);
        host.assert_state(Some("0.1.0"), Some("0.2.0"), Condition::Trial).await;
        assert_eq!(*host.driver.liveness().borrow(), before);
        fs::remove_file(host.directory.path().join("run/shop/life")).unwrap_or_default();
    }
    host.end().await;
}

#[tokio::test]
async fn a_first_installation_is_undone_without_a_trace() {
    let host = Host::new();
    host.assert_state(None, None, Condition::Absent).await;
    host.place("0.1.0").await;
    let first = Transition { from: None, method: Method::First, ..transition("0.1.0", "0.1.0") };
    host.driver.install(&first).await.unwrap();
    host.assert_state(None, Some("0.1.0"), Condition::Trial).await;
    host.driver.commit(&first).await.unwrap();
    for _ in 0..2 {
        host.driver.restore(&first, RollbackStrategy::Unplace).await.unwrap();
        host.assert_state(None, None, Condition::Absent).await;
    }
    assert_eq!(fs::read_dir(host.directory.path().join("root/versions")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_program_that_exits_immediately_or_is_missing_fails_the_installation() {
    let host = Host::running("0.1.0").await;
    let crashing = host.staged("0.2.0", "#!/bin/sh\nexit 3\n");
    host.driver.place(&crashing).await.unwrap();
    let over = transition("0.1.0", "0.2.0");
    // It may live just long enough to be seen running. Then `verify` fails instead.
    let proven = match host.driver.install(&over).await {
        Ok(()) => {
            let mut liveness = host.driver.liveness();
            liveness.wait_for(|liveness| *liveness == Liveness::Down).await.unwrap();
            host.driver.verify(&over).await.map(drop)
        }
        failed => failed,
    };
    assert!(proven.is_err());
    host.driver.restore(&over, RollbackStrategy::Restart).await.unwrap();
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;

    let empty = host.staged("0.3.0", PROGRAM);
    fs::rename(empty.tree.join("bin/shop"), empty.tree.join("bin/other")).unwrap();
    host.driver.place(&empty).await.unwrap();
    let checks = host.driver.preflight(&transition("0.1.0", "0.3.0")).await.unwrap();
    let is_reported = checks.iter().any(|check| {
        matches!(&check.result, CheckResult::Failed { reason, remedy }
            if reason.contains("bin/shop does not exist") && remedy.contains("restart.command"))
    });
    assert!(is_reported, "{checks:?}");
    host.end().await;
}

#[tokio::test]
async fn a_torn_pointer_is_written_again() {
    let host = Host::running("0.1.0").await;
    let pointer = host.directory.path().join("root/permanent");
    for torn in ["", "../../etc\n"] {
        fs::write(&pointer, torn).unwrap();
        let observed = host.driver.observe().await.unwrap();
        assert!(matches!(observed.condition, Condition::TornPointers { .. }), "{observed:?}");
        assert!(matches!(observed.running, Running::Up { .. }), "{observed:?}");
        assert!(host.driver.repair(None).await.is_err(), "the version to run is unknown");
        host.driver.repair(Some(&vsn("0.1.0"))).await.unwrap();
        host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    }
    assert_eq!(host.log_lines(1).await.len(), 1, "what ran was left alone");
    host.end().await;
}

#[tokio::test]
async fn other_content_never_replaces_what_is_in_use() {
    let host = Host::running("0.1.0").await;
    let other = host.staged("0.1.0", "#!/bin/sh\nexit 0\n");
    let refused = host.driver.place(&other).await.unwrap_err();
    assert!(matches!(refused, DriverError::Refused { .. }), "{refused}");
    // The remains of an interrupted placement are replaced, and removed by a repair.
    let torn = host.directory.path().join("root/versions/0.2.0");
    fs::create_dir_all(&torn).unwrap();
    let observed = host.driver.observe().await.unwrap();
    assert!(matches!(observed.condition, Condition::Debris { .. }), "{observed:?}");
    host.place("0.2.0").await;
    fs::create_dir_all(host.directory.path().join("root/versions/0.3.0")).unwrap();
    host.driver.repair(Some(&vsn("0.1.0"))).await.unwrap();
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    host.end().await;
}

#[tokio::test]
async fn a_release_that_was_deleted_while_in_use_can_be_placed_again() {
    let host = Host::running("0.1.0").await;
    fs::remove_dir_all(host.directory.path().join("root/versions/0.1.0")).unwrap();
    host.place("0.1.0").await;
    host.assert_state(Some("0.1.0"), Some("0.1.0"), Condition::Clean).await;
    host.end().await;
}
