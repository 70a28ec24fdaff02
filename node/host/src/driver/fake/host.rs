//! The in-memory host that the test driver operates on, and the faults that tests script on it.

use crate::settings::pointers::Pointers;
use relupd_core::driver::{CheckResult, Condition, Liveness, Revision, RollbackStrategy};
use relupd_core::ids::{BootNonce, ReleaseVersion, SettingsId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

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
pub(super) struct HostState {
    pub(super) placed: BTreeSet<ReleaseVersion>,
    pub(super) permanent: Option<ReleaseVersion>,
    pub(super) running: Option<(ReleaseVersion, BootNonce)>,
    #[serde(rename = "lives")]
    boots: u64,
    pub(super) condition: Option<Condition>,
    /// Only tests in this process read them.
    #[serde(skip)]
    pub(super) effects: BTreeMap<String, u32>,
    #[serde(default)]
    pub(super) pointers: Pointers,
    /// Cleared by a reboot.
    #[serde(default)]
    pub(super) trial: Option<Revision>,
    #[serde(default)]
    pub(super) started_with: SettingsId,
}

#[derive(Debug, Default)]
pub(super) struct Inner {
    pub(super) state: HostState,
    pub(super) script: BTreeMap<FakeStep, VecDeque<Fault>>,
    file: Option<PathBuf>,
    /// The file's content. Most steps change nothing, and a write would count as relupd's own time in benchmarks.
    saved: Vec<u8>,
}

/// A host for one app. It outlives its drivers.
#[derive(Clone, Debug)]
pub struct FakeHost {
    pub(super) inner: Arc<Mutex<Inner>>,
    pub(super) liveness: watch::Sender<Liveness>,
    pub(super) changes: watch::Sender<()>,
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

    pub(super) fn boot(&self, inner: &mut Inner, version: ReleaseVersion) {
        let pointers = Pointers { trial: inner.state.trial.clone(), ..inner.state.pointers.clone() };
        inner.state.started_with = pointers.start_of(pointers.next_start(&version));
        inner.state.boots += 1;
        let nonce = BootNonce(format!("life-{}", inner.state.boots));
        inner.state.running = Some((version, nonce));
        inner.state.condition = None;
        self.changed(inner);
    }

    pub(super) fn down(&self, inner: &mut Inner) {
        inner.state.running = None;
        self.changed(inner);
    }

    pub(super) fn restart(&self, inner: &mut Inner) {
        match inner.state.permanent.clone() {
            Some(version) => self.boot(inner, version),
            None => self.down(inner),
        }
    }

    pub(super) fn changed(&self, inner: &mut Inner) {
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
