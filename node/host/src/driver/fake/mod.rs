//! A test driver that changes versions instantly, in memory. Tests script its faults, and count its effects by
//! operation to prove that no step ran twice.

mod host;

pub use host::{FakeHost, FakeStep, Fault};

use super::backend::{
    Installer, PlannedTransition, Preflight, Process, ReleaseFiles, ReleaseStore, SettingsSource,
    SettingsStore, StagedRelease,
};
use super::steps::Steps;
use super::{Backend, Driver};
use crate::settings::pointers::Pointers;
use crate::settings::start::StartSettings;
use async_trait::async_trait;
use host::Inner;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Check, CheckResult, Condition, Drained, DriverError, Liveness, Measured, Method, Observation,
    PlannedCheck, Purge, Revision, RollbackStrategy, Running, Transition,
};
use relupd_core::ids::{Digest, ReleaseVersion, SettingsId};
use relupd_core::message;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{MutexGuard, watch};

/// Operates on a [`FakeHost`]. A restarted daemon opens a new driver on the same host.
#[derive(Clone, Debug)]
pub struct FakeDriver {
    host: FakeHost,
}

impl FakeHost {
    #[must_use]
    pub fn driver(&self) -> Arc<FakeDriver> {
        Arc::new(FakeDriver { host: self.clone() })
    }
}

impl FakeDriver {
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
            Some(Fault::Fail(reason)) => Err(DriverError::Failed { what, reason: reason.into() }),
            Some(Fault::FailAfter(reason)) => {
                self.apply(&mut inner, step, key, effect);
                Err(DriverError::Failed { what, reason: reason.into() })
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
    Check { name: "fake".into(), result }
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
        Driver::new(self.clone(), self.clone(), self.clone(), Steps::new(self.clone(), self, source), None)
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

    async fn retire(&self, root: RootPolicy) -> Result<(), DriverError> {
        self.step(FakeStep::Stop, "retire", "retire", |host, inner| {
            host.down(inner);
            if root == RootPolicy::Purged {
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
                Err(DriverError::Failed { what: "verify", reason: message!("{version} is running") })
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
                (Some(from), RollbackStrategy::RelupDown | RollbackStrategy::KeepInstance) => {
                    switch_to(host, inner, true, from)
                }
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
