//! The driver of one app on this host. It knows nothing of rollouts: it observes the app, and runs one step at a time.

pub mod assets;
pub mod backend;
pub mod checks;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
pub mod hooks;
pub mod pointer;
pub mod removal;
pub mod start;
mod steps;

pub use steps::Steps;

use crate::settings::start::StartSettings;
use backend::{NextStart, Preflight, Process, ReleaseFiles, ReleaseStore, SettingsSource};
use checks::{host_variables, relax_for_new_settings, unusable_settings};
use hooks::{AppHooks, HookTrigger, StepGuard};
use relupd_core::Message;
use relupd_core::driver::{
    Check, Condition, DriverError, Liveness, Measured, Method, Observation, Running, Transition,
};
use relupd_core::instance::Contact;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio_util::sync::DropGuard;

/// The driver of one app. Only a [`Locked`] reference reaches the steps that install, start, stop or remove something.
pub struct Driver {
    pub files: Arc<dyn ReleaseFiles>,
    pub checks: Arc<dyn Preflight>,
    store: Arc<dyn ReleaseStore>,
    steps: Steps,
    hooks: Option<Arc<AppHooks>>,
    lock: Mutex<()>,
    _workers: Option<DropGuard>,
}

/// A kind of app, which implements the traits in [`backend`].
pub trait Backend: Process {
    fn into_driver(self: Arc<Self>, source: Arc<dyn SettingsSource>) -> Driver;
}

/// A part of the driver, with the lock that allows changes.
pub struct Locked<'a, T: ?Sized> {
    part: &'a T,
    _step: Option<StepGuard>,
    _lock: MutexGuard<'a, ()>,
}

impl<T: ?Sized> Deref for Locked<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.part
    }
}

impl Driver {
    pub fn new(
        files: Arc<dyn ReleaseFiles>,
        checks: Arc<dyn Preflight>,
        store: Arc<dyn ReleaseStore>,
        steps: Steps,
        hooks: Option<Arc<AppHooks>>,
    ) -> Self {
        Self { files, checks, store, steps, hooks, lock: Mutex::new(()), _workers: None }
    }

    /// Cancels the app's background workers when the driver is dropped.
    #[must_use]
    pub fn with_workers(self, workers: DropGuard) -> Self {
        Self { _workers: Some(workers), ..self }
    }

    /// Locks the driver for a step that neither stops nor starts the app.
    pub async fn steps(&self) -> Locked<'_, Steps> {
        Locked { part: &self.steps, _step: None, _lock: self.lock.lock().await }
    }

    /// Locks the driver for a step that may stop or start the app. The hooks receive the trigger.
    pub async fn steps_for(&self, trigger: HookTrigger) -> Locked<'_, Steps> {
        let steps = self.steps().await;
        Locked { _step: self.hooks.as_ref().map(|hooks| hooks.enter(trigger)), ..steps }
    }

    pub async fn store(&self) -> Locked<'_, dyn ReleaseStore> {
        Locked { part: &*self.store, _step: None, _lock: self.lock.lock().await }
    }

    /// Locks the release store if the driver is free. Cleanup should not wait for a step that may take minutes.
    pub fn try_store(&self) -> Option<Locked<'_, dyn ReleaseStore>> {
        Some(Locked { part: &*self.store, _step: None, _lock: self.lock.try_lock().ok()? })
    }

    #[must_use]
    pub fn liveness(&self) -> watch::Receiver<Liveness> {
        self.steps.process.liveness()
    }

    #[must_use]
    pub fn contact(&self) -> watch::Receiver<Contact> {
        self.steps.process.contact()
    }

    pub async fn observe(&self) -> Result<Observation, DriverError> {
        let lock = self.lock.try_lock();
        let observed = self.steps.observe().await?;
        if let Some(running) = observed.revision() {
            self.steps.source.runs_with(running.settings);
            self.hooks.iter().for_each(|hooks| hooks.runs(Some(&running.version)));
            if lock.is_ok() {
                // An older relupd, which does not know the marker, may have started the app.
                self.steps.process.mark_stopped(false).await?;
            }
        }
        self.steps.source.observed(&observed);
        if lock.is_ok() || !observed.condition.is_contradictory() {
            return Ok(observed);
        }
        // The sources are read one after the other, so during a step a contradiction between them means nothing.
        let reason = "a step is in progress".to_owned();
        let running = Running::Unknown { reason: reason.clone() };
        Ok(Observation { running, condition: Condition::Unknown { reason }, ..observed })
    }

    pub async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let settings = self.steps.source.start_settings(transition.to.settings);
        let mut checks = match &settings {
            _ if transition.keeps_vm_as_is() => Vec::new(),
            Ok(settings) => self.checks.preflight_with(transition, &settings.environment).await?,
            Err(_) => self.checks.preflight(transition).await?,
        };
        if transition.changes_settings() {
            relax_for_new_settings(&mut checks);
        }
        if let Err(error) = &settings
            && !transition.to.settings.is_unnumbered()
        {
            checks.push(unusable_settings(Message::of(error)));
        }
        let settings = settings.ok();
        if let Some(settings) = &settings {
            checks.extend(self.checks.settings_checks(settings).await);
        }
        // A hot upgrade may turn out to need a restart.
        let may_overlap = matches!(transition.method, Method::Overlap | Method::Hot)
            && settings.as_ref().is_some_and(|settings| settings.network.listening.is_some());
        if may_overlap {
            checks.extend(self.checks.overlap_checks().await?.into_iter().map(Check::from));
        }
        checks.extend(
            self.start_checks(&NextStart { transition, settings, may_overlap, node_name: None }).await?,
        );
        Ok(checks)
    }

    /// The checks that depend on the new settings. A plan runs the same ones as a rollout.
    pub async fn start_checks(&self, next: &NextStart<'_>) -> Result<Vec<Check>, DriverError> {
        let mut checks = self.checks.data_checks(next).await?;
        if let Some(settings) = &next.settings {
            checks.extend(self.checks.address_check(settings).await?);
        }
        let running = self.settings_before(next.transition);
        checks.extend(self.checks.distribution_check(next, running.as_ref()).await?);
        checks.extend(self.checks.configuration_check(next, running).await?);
        checks.extend(host_variables(self.variable_problems().await));
        Ok(checks)
    }

    /// Repeats the one check whose result a task can change.
    pub async fn check_configuration(&self, transition: &Transition) -> Result<Option<Check>, DriverError> {
        let settings = Some(self.steps.source.start_settings(transition.to.settings)?);
        let next = NextStart { transition, settings, may_overlap: false, node_name: None };
        self.checks.configuration_check(&next, self.settings_before(transition)).await
    }

    fn settings_before(&self, transition: &Transition) -> Option<StartSettings> {
        let settings = self.steps.source.start_settings(transition.from.as_ref()?.settings);
        settings.ok_or_debug("cannot determine the settings before the upgrade")
    }

    pub async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        self.steps.verify(transition).await
    }

    /// Waits until the old instance has no connections. Takes no lock, because it may take as long as the app's clients do.
    pub async fn drain_old(&self) -> Result<(), DriverError> {
        self.steps.overlap()?.drain_old().await
    }

    pub async fn former_address(&self, current: IpAddr) -> Result<Option<IpAddr>, DriverError> {
        self.steps.process.former_address(current).await
    }

    /// The host variables that have changed since the running instance started.
    pub async fn changed_variables(&self) -> Result<BTreeSet<String>, DriverError> {
        self.steps.changed_variables().await
    }

    pub async fn variable_problems(&self) -> Result<Vec<String>, DriverError> {
        self.steps.settings.variable_problems().await
    }

    /// Returns, once, why the hook `before_stop` failed if the app was stopped anyway.
    #[must_use]
    pub fn take_hook_failure(&self) -> Option<String> {
        self.hooks.as_ref()?.take_ignored_failure()
    }
}
