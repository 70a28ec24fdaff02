//! A host for one VM of the sample app: real releases, the real driver, and a service that starts the app as a child
//! of the test.

use crate::placed_releases::PlacedReleases;
use async_trait::async_trait;
use relupd_core::driver::{Check, CheckResult, Drained, Liveness, Method, Purge, Transition};
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_host::driver::backend::{Installer as _, Process as _, StagedRelease};
use relupd_host::driver::start::AppUser;
use relupd_host::service::{Launch, Service, ServiceError, ServiceState};
use relupd_otp::driver::ErlangDriver;
use relupd_otp::settings::{ErlangSettings, Timeouts};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::process::Child;
use tokio::sync::Mutex;

/// Starts the app as a child process that ends with the test.
#[derive(Default)]
pub(crate) struct TestService {
    child: Mutex<Option<Child>>,
    log: PathBuf,
}

impl TestService {
    /// Loses track of the app, which keeps running until the result is dropped.
    pub(crate) async fn disown(&self) -> Child {
        self.child.lock().await.take().unwrap()
    }
}

#[async_trait]
impl Service for TestService {
    async fn start(&self, launch: &Launch) -> Result<(), ServiceError> {
        if self.state(&launch.instance).await? != ServiceState::Stopped {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        let child = tokio::process::Command::new(&launch.program)
            .args(&launch.arguments)
            .env_clear()
            .envs(&launch.environment)
            .current_dir(&launch.directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        *self.child.lock().await = Some(child);
        Ok(())
    }

    async fn stop(&self, _instance: &str, _grace: Duration) -> Result<(), ServiceError> {
        if let Some(mut child) = self.child.lock().await.take() {
            child.kill().await.unwrap();
        }
        Ok(())
    }

    async fn last_output(&self, _instance: &str) -> String {
        format!("see {}", self.log.display())
    }

    async fn state(&self, _instance: &str) -> Result<ServiceState, ServiceError> {
        let mut child = self.child.lock().await;
        let Some(child) = child.as_mut() else { return Ok(ServiceState::Stopped) };
        Ok(match child.try_wait().unwrap() {
            None => ServiceState::Running { pid: child.id().unwrap_or(0), start_time: 0 },
            Some(_ended) => ServiceState::Stopped,
        })
    }
}

fn is_stopped(pid: Pid) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).unwrap();
    tasks.flatten().all(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with('T'))
    })
}

/// A host with a driver for the sample app.
pub(crate) struct Host {
    pub(crate) directory: tempfile::TempDir,
    pub(crate) driver: ErlangDriver,
    pub(crate) service: Arc<TestService>,
    pub(crate) port: u16,
    environment: BTreeMap<String, String>,
    /// Whether releases get directories of their own, instead of the shared layout.
    pub(crate) whole: bool,
}

impl Host {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    /// A host whose app runs as another user.
    pub(crate) fn for_user(user: Option<AppUser>) -> Self {
        Self::with(|settings| settings.user = user)
    }

    /// A host whose driver has other settings.
    pub(crate) fn with(change: impl FnOnce(&mut ErlangSettings)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = free_port();
        let service =
            Arc::new(TestService { log: directory.path().join("shop.log"), ..TestService::default() });
        let mut settings = settings(directory.path(), port);
        change(&mut settings);
        let environment = settings.environment.clone();
        let driver = ErlangDriver::open(settings, Arc::clone(&service) as Arc<dyn Service>).unwrap();
        Self { directory, driver, service, port, environment, whole: true }
    }

    /// Restarts the daemon. The app continues meanwhile.
    pub(crate) fn reopen(self) -> Self {
        self.reopen_with(|_| {})
    }

    /// Restarts the daemon with other settings.
    pub(crate) fn reopen_with(self, change: impl FnOnce(&mut ErlangSettings)) -> Self {
        let Self { directory, driver, service, port, environment, whole } = self;
        drop(driver);
        let mut settings = settings(directory.path(), port);
        change(&mut settings);
        let driver = ErlangDriver::open(settings, Arc::clone(&service) as Arc<dyn Service>).unwrap();
        Self { directory, driver, service, port, environment, whole }
    }

    /// The app's environment.
    pub(crate) fn environment(&self) -> &BTreeMap<String, String> {
        &self.environment
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.directory.path().join("root")
    }

    /// The directory of a placed release.
    pub(crate) fn tree(&self, version: &str) -> PathBuf {
        self.root().join("versions").join(version)
    }

    /// A host on which `version` runs and is permanent.
    pub(crate) async fn running(version: &str) -> Self {
        let host = Self::new();
        host.first(version).await;
        host
    }

    /// The same, with a release in the shared layout.
    pub(crate) async fn running_shared(version: &str) -> Self {
        let host = Self { whole: false, ..Self::new() };
        host.first(version).await;
        host
    }

    /// Installs `version` on an empty host.
    pub(crate) async fn first(&self, version: &str) {
        self.place(version).await;
        let first = Transition { from: None, ..transition(version, version, Method::First) };
        self.driver.install(&first).await.unwrap();
        self.driver.verify(&first).await.unwrap();
        self.driver.commit(&first).await.unwrap();
    }

    /// Sends the VM a signal. Returns after a stop has taken effect.
    pub(crate) async fn signal(&self, signal: Signal) {
        let ServiceState::Running { pid, .. } = self.service.state("shop").await.unwrap() else { panic!() };
        let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
        // One thread handles the signal when it gets a core. Until then the others answer.
        while signal == Signal::STOP && !is_stopped(pid) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until the VM has connected to a restarted daemon.
    pub(crate) async fn settle(&self) {
        let mut liveness = self.driver.liveness();
        liveness.wait_for(|liveness| matches!(liveness, Liveness::Up { .. })).await.unwrap();
    }

    pub(crate) async fn place(&self, version: &str) {
        let staged = self.stage(version);
        self.driver.store.place(&staged).await.unwrap();
        assert!(self.driver.store.is_placed(&staged.version, &staged.manifest).await.unwrap());
    }

    /// Unpacks a release as the store would. The digest of the version stands for that of the manifest.
    pub(crate) fn stage(&self, version: &str) -> StagedRelease {
        self.stage_from(&archive(version), version)
    }

    /// Unpacks any archive.
    pub(crate) fn stage_from(&self, archive: &Path, version: &str) -> StagedRelease {
        let tree = self.directory.path().join("staged").join(version);
        let _ = std::fs::remove_dir_all(&tree);
        std::fs::create_dir_all(&tree).unwrap();
        let unpacked = Command::new("tar").arg("xzf").arg(archive).arg("-C").arg(&tree).status().unwrap();
        assert!(unpacked.success());
        StagedRelease {
            version: vsn(version),
            manifest: Digest::of(version.as_bytes()),
            tree,
            whole: self.whole,
        }
    }

    /// Tries again if a query of the VM timed out, which happens on a busy machine.
    pub(crate) async fn preflight(&self, transition: &Transition) -> Vec<Check> {
        let is_late = |check: &Check| match &check.result {
            CheckResult::Warning { reason } => is_timeout(reason),
            _ => false,
        };
        let mut tries = 1;
        loop {
            let checks = self.driver.checks.preflight(transition).await.unwrap();
            if tries == 5 || !checks.iter().any(is_late) {
                return checks;
            }
            eprintln!("trying again: {:?}", checks.iter().find(|check| is_late(check)));
            tries += 1;
        }
    }

    /// Waits until no process runs old code.
    pub(crate) async fn drained(&self, transition: &Transition) {
        while let Drained::Lingering(_) = self.driver.drain(transition, Purge::Soft).await.unwrap() {}
    }

    pub(crate) fn info(&self) -> serde_json::Value {
        let (status, body) = self.get("/info").unwrap();
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    pub(crate) fn bump(&self) -> u64 {
        let (status, body) = self.get("/bump").unwrap();
        assert_eq!(status, 200, "{body}");
        serde_json::from_str::<serde_json::Value>(&body).unwrap()["count"].as_u64().unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> std::io::Result<(u16, String)> {
        get(self.port, path)
    }
}

pub(crate) fn is_timeout(reason: &str) -> bool {
    reason.contains("it timed out after") || reason.contains("did not answer within")
}

pub(crate) fn get(port: u16, path: &str) -> std::io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_owned()))
}

/// A client that sends requests without a pause until it is stopped.
pub(crate) struct Load {
    stopped: Arc<AtomicBool>,
    client: std::thread::JoinHandle<(u64, Vec<String>)>,
}

impl Load {
    pub(crate) fn start(port: u16) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&stopped);
        let client = std::thread::spawn(move || {
            let (mut answered, mut failures) = (0, Vec::new());
            while !stop.load(Ordering::Relaxed) {
                match get(port, "/bump") {
                    Ok((200, _)) => answered += 1,
                    Ok((status, body)) => failures.push(format!("{status} {body}")),
                    Err(error) => failures.push(error.to_string()),
                }
            }
            (answered, failures)
        });
        Self { stopped, client }
    }

    /// The number of answered requests, and the failures.
    pub(crate) fn stop(self) -> (u64, Vec<String>) {
        self.stopped.store(true, Ordering::Relaxed);
        self.client.join().unwrap()
    }
}

fn settings(directory: &Path, port: u16) -> ErlangSettings {
    ErlangSettings {
        app: "shop".parse().unwrap(),
        release: "shop".parse().unwrap(),
        root: directory.join("root"),
        run_directory: directory.join("run"),
        relupd: PathBuf::from(env!("CARGO_BIN_EXE_relupd")),
        environment: BTreeMap::from([
            ("PORT".to_owned(), port.to_string()),
            ("SHOP_SICK_FILE".to_owned(), directory.join("sick").to_string_lossy().into_owned()),
        ]),
        user: None,
        stop_grace: Duration::from_secs(5),
        timeouts: Timeouts::default(),
        home: directory.join("root"),
        writable: BTreeSet::new(),
        required_hardening: BTreeSet::new(),
        may_leave_children: false,
        hot: Default::default(),
        comparisons: Some(Arc::new(PlacedReleases { root: directory.join("root") })),
        variables: None,
        hooks: None,
        proxy: None,
    }
}

pub(crate) fn vsn(text: &str) -> ReleaseVersion {
    text.parse().unwrap()
}

pub(crate) fn transition(from: &str, to: &str, method: Method) -> Transition {
    Transition {
        from: Some(vsn(from).into()),
        to: vsn(to).into(),
        method,
        operation: format!("test/{from}-{to}"),
        hot: Default::default(),
    }
}

/// A free port outside the kernel's ephemeral range. The app uses it later, and again after
/// each restart.
pub(crate) fn free_port() -> u16 {
    relupd_sys::test_ports::free_port(&[Ipv4Addr::LOCALHOST]).unwrap()
}

/// The archive of one of the sample app's releases.
pub(crate) fn archive(version: &str) -> PathBuf {
    sample().join(format!("shop-{version}.tar.gz"))
}

/// The directory of the sample app's releases, which the end-to-end tests use, too. Builds them if necessary.
fn sample() -> PathBuf {
    let out = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/samples");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos-tests/sample/build.sh");
    let built = Command::new(&script).arg(&out).stdout(Stdio::null()).status().unwrap();
    assert!(
        built.success(),
        "{} failed; it needs erlc and rebar3 (apt-get install erlang rebar3)",
        script.display()
    );
    out
}
