//! A test driver that changes versions instantly, in memory. Tests script its faults, and count its effects by
//! operation to prove that no step ran twice.

use super::backend::{
    Installer, PlannedTransition, Preflight, Process, ReleaseFiles, ReleaseStore, SettingsSource,
    SettingsStore, StagedRelease,
};
use super::steps::Steps;
use super::{Backend, Driver};
use crate::settings::pointers::Pointers;
use crate::settings::start::StartSettings;
use async_trait::async_trait;
use relupd_core::agent::action::RootFate;
use relupd_core::driver::{
    Check, CheckResult, Condition, Drained, DriverError, Liveness, Measured, Method, Observation,
    PlannedCheck, Purge, Revision, RollbackStrategy, Running, Transition,
};
use relupd_core::ids::{BootNonce, Digest, ReleaseVersion, SettingsId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, watch};

/// Operates on a [`FakeHost`]. A restarted daemon opens a new driver on the same host.
#[derive(Clone, Debug)]
pub struct FakeDriver {
    host: FakeHost,
}

impl FakeDriver {
    const fn new(host: FakeHost) -> Self {
        Self { host }
    }

    /// Runs a step and counts its effect under `key`, unless a scripted fault prevents the effect.
    async fn step(
        &self,
        step: FakeStep,
        what: &'static str,
        key: &str,
        effect: impl FnOnce(&FakeHost, &mut Inner) + Send,
    ) -> Result<(), DriverError> {
        let mut inner = self.host.inner.lock().await;
        let fault = inner.script.get_mut(&step).and_then(VecDeque::pop_front);
        match fault {
            None => {
                self.apply(&mut inner, step, key, effect);
                Ok(())
            }
            Some(Fault::Lie) => Ok(()),
            Some(Fault::Check(_)) => unreachable!("only a preflight has checks"),
            Some(Fault::Fail(reason)) => Err(DriverError::Failed { what, reason }),
            Some(Fault::FailAfter(reason)) => {
                self.apply(&mut inner, step, key, effect);
                Err(DriverError::Failed { what, reason })
            }
            Some(Fault::TimeOut) => {
                self.apply(&mut inner, step, key, effect);
                Err(DriverError::TimedOut { what, after: Duration::ZERO })
            }
            Some(Fault::Crash) => {
                *inner.state.effects.entry(key.to_owned()).or_default() += 1;
                self.host.restart(&mut inner);
                Err(DriverError::VmGone { what })
            }
            Some(Fault::Die) => {
                *inner.state.effects.entry(key.to_owned()).or_default() += 1;
                self.host.down(&mut inner);
                Err(DriverError::VmGone { what })
            }
            Some(Fault::HangBefore) => hang(inner).await,
            Some(Fault::HangAfter) => {
                self.apply(&mut inner, step, key, effect);
                hang(inner).await
            }
        }
    }

    fn apply(
        &self,
        inner: &mut Inner,
        step: FakeStep,
        key: &str,
        effect: impl FnOnce(&FakeHost, &mut Inner),
    ) {
        *inner.state.effects.entry(key.to_owned()).or_default() += 1;
        effect(&self.host, inner);
        match step {
            // These only read, so there is nothing to save.
            FakeStep::Observe | FakeStep::Verify => self.host.changes.send_replace(()),
            _ => self.host.changed(inner),
        }
    }
}

fn fake_check(fault: Option<Fault>) -> Check {
    let result = match fault {
        Some(Fault::Check(result)) => result,
        Some(_) | None => CheckResult::Passed,
    };
    Check { name: "fake".to_owned(), result }
}

async fn hang(inner: MutexGuard<'_, Inner>) -> Result<(), DriverError> {
    drop(inner);
    std::future::pending().await
}

/// Upgrades the running VM to `to`, or starts one on it.
fn switch_to(host: &FakeHost, inner: &mut Inner, hot: bool, to: &ReleaseVersion) {
    match &mut inner.state.running {
        Some((version, _)) if hot => {
            to.clone_into(version);
            inner.state.condition = None;
        }
        Some(_) | None => host.boot(inner, to.clone()),
    }
}

impl Backend for FakeDriver {
    fn into_driver(self: Arc<Self>, source: Arc<dyn SettingsSource>) -> Driver {
        Driver::new(self.clone(), Steps::new(self.clone(), self, source), None)
    }
}

impl ReleaseFiles for FakeDriver {}

#[async_trait]
impl ReleaseStore for FakeDriver {
    async fn is_placed(&self, version: &ReleaseVersion, _manifest: &Digest) -> Result<bool, DriverError> {
        Ok(self.host.inner.lock().await.state.placed.contains(version))
    }

    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let version = release.version.clone();
        let key = format!("place-{version}");
        self.step(FakeStep::Place, "place", &key, |_, inner| {
            inner.state.placed.insert(version);
        })
        .await
    }
}

#[async_trait]
impl Preflight for FakeDriver {
    async fn preflight(&self, _transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let mut inner = self.host.inner.lock().await;
        let fault = inner.script.get_mut(&FakeStep::Preflight).and_then(VecDeque::pop_front);
        Ok(vec![fake_check(fault)])
    }

    /// Returns the result of the next preflight without consuming its fault.
    async fn dry_run(&self, _planned: &PlannedTransition) -> Result<Vec<PlannedCheck>, DriverError> {
        let inner = self.host.inner.lock().await;
        let fault = inner.script.get(&FakeStep::Preflight).and_then(VecDeque::front);
        Ok(vec![fake_check(fault.cloned()).into()])
    }
}

#[async_trait]
impl Process for FakeDriver {
    async fn observe(&self) -> Result<Observation, DriverError> {
        self.step(FakeStep::Observe, "observe", "observe", |_, inner| {
            // Observing does not count as an effect.
            inner.state.effects.remove("observe");
        })
        .await?;
        let inner = self.host.inner.lock().await;
        let state = &inner.state;
        let running = match &state.running {
            None => Running::Down,
            Some((version, boot_nonce)) => {
                Running::Up { version: version.clone().into(), boot_nonce: boot_nonce.clone() }
            }
        };
        let condition = match (&state.condition, &state.running, &state.permanent) {
            (Some(condition), _, _) => condition.clone(),
            (None, Some((running, _)), permanent) if permanent.as_ref() == Some(running) => Condition::Clean,
            (None, Some(_), _) => Condition::Trial,
            (None, None, Some(_)) => Condition::Stopped,
            (None, None, None) => Condition::Absent,
        };
        Ok(Observation {
            permanent: state.permanent.clone().map(Into::into),
            running,
            condition,
            old_instance: None,
        })
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        self.host.liveness()
    }

    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        Ok(self.host.inner.lock().await.state.started_with)
    }

    async fn start(&self) -> Result<(), DriverError> {
        self.step(FakeStep::Start, "start", "start", |host, inner| {
            if inner.state.running.is_none() {
                host.restart(inner);
            }
        })
        .await
    }

    async fn stop(&self) -> Result<(), DriverError> {
        self.step(FakeStep::Stop, "stop", "stop", |host, inner| host.down(inner)).await
    }

    async fn retire(&self, root: RootFate) -> Result<(), DriverError> {
        self.step(FakeStep::Stop, "retire", "retire", |host, inner| {
            host.down(inner);
            if root == RootFate::Purged {
                inner.state.placed.clear();
                inner.state.permanent = None;
            }
        })
        .await
    }
}

#[async_trait]
impl Installer for FakeDriver {
    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        let done = self.host.inner.lock().await.state.effects.contains_key(&transition.operation);
        if done {
            // Attach to the existing operation with this id.
            return Ok(());
        }
        self.step(FakeStep::Install, "install", &transition.operation, |host, inner| {
            switch_to(host, inner, transition.method == Method::Hot, &transition.to.version);
        })
        .await
    }

    async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        self.step(FakeStep::Verify, "verify", "verify", |_, inner| {
            inner.state.effects.remove("verify");
        })
        .await?;
        match self.host.running().await {
            Some((version, _)) if version == transition.to.version => Ok(None),
            Some((version, _)) => {
                Err(DriverError::Failed { what: "verify", reason: format!("{version} is running") })
            }
            None => Err(DriverError::VmGone { what: "verify" }),
        }
    }

    async fn drain(&self, _transition: &Transition, _purge: Purge) -> Result<Drained, DriverError> {
        self.step(FakeStep::Drain, "drain", "drain", |_, _| {}).await?;
        let running = self.host.running().await;
        running.map(|(_, nonce)| Drained::Clear(nonce)).ok_or(DriverError::VmGone { what: "drain" })
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        self.step(FakeStep::Commit, "commit", &transition.operation, |_, inner| {
            inner.state.permanent = Some(transition.to.version.clone());
        })
        .await
    }

    async fn restore(&self, transition: &Transition, strategy: RollbackStrategy) -> Result<(), DriverError> {
        let key = format!("{}-{strategy}", transition.operation);
        self.step(FakeStep::RollBack(strategy), "roll back", &key, |host, inner| {
            inner.state.permanent = transition.old_version().cloned();
            match (transition.old_version(), strategy) {
                (Some(from), RollbackStrategy::RelupDown) => switch_to(host, inner, true, from),
                (
                    Some(from),
                    RollbackStrategy::Restart | RollbackStrategy::Overlap | RollbackStrategy::Unplace,
                ) => switch_to(host, inner, false, from),
                (None, _) => {
                    inner.state.placed.remove(&transition.to.version);
                    host.down(inner);
                }
            }
        })
        .await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        self.step(FakeStep::Repair, "repair", "repair", |host, inner| {
            inner.state.permanent = decided.cloned();
            inner.state.condition = None;
            let runs = inner.state.running.as_ref().map(|(version, _)| version);
            if runs.is_some() && runs != decided {
                host.restart(inner);
            }
        })
        .await
    }
}

#[async_trait]
impl SettingsStore for FakeDriver {
    /// Its VM starts with the settings that the pointers name, as a systemd unit does.
    async fn prepare(&self, _settings: StartSettings, _process: &dyn Process) -> Result<(), DriverError> {
        Ok(())
    }

    async fn pointers(&self) -> Result<Pointers, DriverError> {
        let inner = self.host.inner.lock().await;
        Ok(Pointers { trial: inner.state.trial.clone(), ..inner.state.pointers.clone() })
    }

    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        let mut inner = self.host.inner.lock().await;
        pointers.clone_into(&mut inner.state.pointers);
        self.host.changed(&mut inner);
        Ok(())
    }

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        let mut inner = self.host.inner.lock().await;
        inner.state.trial = trial.cloned();
        self.host.changed(&mut inner);
        Ok(())
    }
}

/// The steps that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FakeStep {
    Observe,
    Place,
    Preflight,
    Install,
    Verify,
    Drain,
    Commit,
    RollBack(RollbackStrategy),
    Repair,
    Start,
    Stop,
}

/// How a step fails, once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Fails without any effect.
    Fail(String),
    /// Takes effect, then fails.
    FailAfter(String),
    /// Succeeds without any effect.
    Lie,
    /// Hangs without any effect.
    HangBefore,
    /// Takes effect, then hangs.
    HangAfter,
    /// Takes effect, then reports a timeout.
    TimeOut,
    /// The VM restarts as the permanent version, as after a crash in `code_change`.
    Crash,
    /// The VM dies and stays down.
    Die,
    /// A preflight check has this result.
    Check(CheckResult),
}

/// Survives the process if the host has a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct HostState {
    placed: BTreeSet<ReleaseVersion>,
    permanent: Option<ReleaseVersion>,
    running: Option<(ReleaseVersion, BootNonce)>,
    #[serde(rename = "lives")]
    boots: u64,
    condition: Option<Condition>,
    /// Only tests in this process read them.
    #[serde(skip)]
    effects: BTreeMap<String, u32>,
    #[serde(default)]
    pointers: Pointers,
    /// Cleared by a reboot.
    #[serde(default)]
    trial: Option<Revision>,
    #[serde(default)]
    started_with: SettingsId,
}

#[derive(Debug, Default)]
struct Inner {
    state: HostState,
    script: BTreeMap<FakeStep, VecDeque<Fault>>,
    file: Option<PathBuf>,
    /// The file's content. Most steps change nothing, and a write would count as relupd's own time in benchmarks.
    saved: Vec<u8>,
}

/// A host for one app. It outlives its drivers.
#[derive(Clone, Debug)]
pub struct FakeHost {
    inner: Arc<Mutex<Inner>>,
    liveness: watch::Sender<Liveness>,
    changes: watch::Sender<()>,
}

impl Default for FakeHost {
    fn default() -> Self {
        Self {
            inner: Arc::default(),
            liveness: watch::Sender::new(Liveness::Down),
            changes: watch::Sender::new(()),
        }
    }
}

impl FakeHost {
    /// A host that stores its state in this file.
    pub fn at(path: &Path) -> io::Result<Self> {
        let state: HostState = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => HostState::default(),
            Err(error) => return Err(error),
        };
        let liveness = watch::Sender::new(liveness_of(&state));
        let inner = Inner { state, script: BTreeMap::new(), file: Some(path.to_owned()), saved: Vec::new() };
        Ok(Self { inner: Arc::new(Mutex::new(inner)), liveness, changes: watch::Sender::new(()) })
    }

    /// Opens a driver. Any number of drivers can share a host.
    #[must_use]
    pub fn driver(&self) -> Arc<FakeDriver> {
        Arc::new(FakeDriver::new(self.clone()))
    }

    /// Runs this version and makes it permanent.
    pub async fn settle(&self, version: &ReleaseVersion) {
        let mut inner = self.inner.lock().await;
        inner.state.placed.insert(version.clone());
        inner.state.permanent = Some(version.clone());
        self.boot(&mut inner, version.clone());
    }

    /// Injects a fault into the next call of this step. Multiple faults are queued.
    pub async fn script(&self, step: FakeStep, fault: Fault) {
        self.inner.lock().await.script.entry(step).or_default().push_back(fault);
    }

    /// Whether this step has a pending fault.
    pub async fn is_scripted(&self, step: FakeStep) -> bool {
        self.inner.lock().await.script.get(&step).is_some_and(|faults| !faults.is_empty())
    }

    pub async fn until_running(&self, version: &str) {
        let mut changes = self.changes.subscribe();
        loop {
            if self.running().await.is_some_and(|(running, _)| running.as_str() == version) {
                return;
            }
            // The sender lives as long as this host.
            let _ = changes.changed().await;
        }
    }

    #[must_use]
    pub fn liveness(&self) -> watch::Receiver<Liveness> {
        self.liveness.subscribe()
    }

    /// Kills the VM, as `kill -9` does.
    pub async fn kill(&self) {
        let mut inner = self.inner.lock().await;
        self.down(&mut inner);
    }

    /// Restarts the VM as the permanent version, as a reboot does.
    pub async fn reboot(&self) {
        let mut inner = self.inner.lock().await;
        inner.state.trial = None;
        self.restart(&mut inner);
    }

    /// Simulates an accidental deletion of a version's files.
    pub async fn lose(&self, version: &ReleaseVersion) {
        self.inner.lock().await.state.placed.remove(version);
    }

    /// Whether a version's files exist.
    pub async fn has(&self, version: &ReleaseVersion) -> bool {
        self.inner.lock().await.state.placed.contains(version)
    }

    /// How often each effect happened, by operation and step.
    pub async fn effects(&self) -> BTreeMap<String, u32> {
        self.inner.lock().await.state.effects.clone()
    }

    pub async fn running(&self) -> Option<(ReleaseVersion, BootNonce)> {
        self.inner.lock().await.state.running.clone()
    }

    /// The settings that the VM was started with.
    pub async fn started_with(&self) -> SettingsId {
        self.inner.lock().await.state.started_with
    }

    pub async fn permanent(&self) -> Option<ReleaseVersion> {
        self.inner.lock().await.state.permanent.clone()
    }

    fn boot(&self, inner: &mut Inner, version: ReleaseVersion) {
        let pointers = Pointers { trial: inner.state.trial.clone(), ..inner.state.pointers.clone() };
        inner.state.started_with = pointers.start_of(pointers.next_start(&version));
        inner.state.boots += 1;
        let nonce = BootNonce(format!("life-{}", inner.state.boots));
        inner.state.running = Some((version, nonce));
        inner.state.condition = None;
        self.changed(inner);
    }

    fn down(&self, inner: &mut Inner) {
        inner.state.running = None;
        self.changed(inner);
    }

    fn restart(&self, inner: &mut Inner) {
        match inner.state.permanent.clone() {
            Some(version) => self.boot(inner, version),
            None => self.down(inner),
        }
    }

    fn changed(&self, inner: &mut Inner) {
        // A hot upgrade changes the version but not the boot nonce, so it is not reported as a crash.
        self.liveness.send_if_modified(|old| {
            let new = liveness_of(&inner.state);
            std::mem::replace(old, new.clone()) != new
        });
        self.changes.send_replace(());
        if let Some(path) = &inner.file
            && let Err(error) = save(path, &inner.state, &mut inner.saved)
        {
            tracing::error!(path = %path.display(), %error, "cannot save the state of the fake host");
        }
    }
}

fn liveness_of(state: &HostState) -> Liveness {
    match &state.running {
        Some((_, boot_nonce)) => Liveness::Up { boot_nonce: boot_nonce.clone() },
        None => Liveness::Down,
    }
}

fn save(path: &Path, state: &HostState, saved: &mut Vec<u8>) -> io::Result<()> {
    let (temporary, bytes) = (path.with_extension("tmp"), serde_json::to_vec(state)?);
    if bytes != *saved {
        std::fs::write(&temporary, &bytes)?;
        std::fs::rename(&temporary, path)?;
        *saved = bytes;
    }
    Ok(())
}
