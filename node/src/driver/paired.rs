//! A driver of pairs: it has the driver of an app change versions, and starts each with its settings. The order of the
//! steps is in `pairs`.

use super::checks::STARTS;
use super::hooks::{Occasion, StepGuard};
use super::revisions::{self, Pointers, RevisionHost, of_versions};
use super::{
    AppHooks, Check, CheckResult, Drained, DriverError, Liveness, Measured, NextStart, Observation,
    OverlapSteps, Purge, ReleaseDriver, RollbackStrategy, StartSettings, Transition,
};
use jiff::Timestamp;
use relupd_core::agent::action::RootFate;
use relupd_core::driver as core;
use relupd_core::driver::{Condition, Method, Revision, Running};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::slots::OldInstance;
use relupd_core::spec::{DistributionMode, Listening, MODE_VARIABLE};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio_util::sync::DropGuard;

/// Knows what an app's settings are on this host.
pub trait SettingsSource: Send + Sync {
    /// `None` in clusters where settings have no numbers.
    ///
    /// # Errors
    /// If the cluster does not know the settings, or they do not work on this host.
    fn start_settings(&self, settings: SettingsId) -> Result<Option<StartSettings>, DriverError>;

    /// The app runs with these settings now, so their health checks judge it.
    fn runs_with(&self, settings: SettingsId);

    /// What an observation has found.
    fn observed(&self, _observation: &core::Observation) {}
}

/// The driver of one app, for its agent.
pub struct RevisionDriver {
    versions: Arc<dyn ReleaseDriver>,
    settings: Arc<dyn SettingsSource>,
    hooks: Option<Arc<AppHooks>>,
    /// Allows one step at a time. Observing does not need it.
    step_lock: Mutex<()>,
    _guard: Option<DropGuard>,
}

impl RevisionDriver {
    #[must_use]
    pub fn new(versions: Arc<dyn ReleaseDriver>, settings: Arc<dyn SettingsSource>) -> Self {
        Self { versions, settings, hooks: None, step_lock: Mutex::new(()), _guard: None }
    }

    /// The hooks that its driver runs.
    #[must_use]
    pub fn with_hooks(self, hooks: Option<Arc<AppHooks>>) -> Self {
        Self { hooks, ..self }
    }

    /// Ends what the guard stands for, when the app is closed.
    #[must_use]
    pub fn with_guard(self, guard: DropGuard) -> Self {
        Self { _guard: Some(guard), ..self }
    }

    /// Waits for the turn of a step, and tells the hooks what it is.
    async fn enter(&self, occasion: Occasion) -> (StepGuard, MutexGuard<'_, ()>) {
        let turn = self.step_lock.lock().await;
        (AppHooks::enter(self.hooks.as_ref(), occasion), turn)
    }

    /// The driver of its versions, for everything that no settings matter to.
    #[must_use]
    pub const fn versions(&self) -> &Arc<dyn ReleaseDriver> {
        &self.versions
    }

    #[must_use]
    pub fn liveness(&self) -> watch::Receiver<Liveness> {
        self.versions.liveness()
    }

    pub async fn observe(&self) -> Result<core::Observation, DriverError> {
        let step_lock = self.step_lock.try_lock();
        let observed = revisions::observe(self).await?;
        if let Some(revision) = observed.version() {
            self.settings.runs_with(revision.settings);
            self.hooks.iter().for_each(|hooks| hooks.runs(Some(&revision.version)));
        }
        self.settings.observed(&observed);
        if step_lock.is_ok() || !observed.condition.is_contradictory() {
            return Ok(observed);
        }
        // While a step is at work, a contradiction means nothing.
        let reason = "a step is in progress".to_owned();
        let (running, condition) =
            (Running::Unknown { reason: reason.clone() }, Condition::Unknown { reason });
        Ok(core::Observation { running, condition, ..observed })
    }

    pub async fn preflight(&self, transition: &core::Transition) -> Result<Vec<Check>, DriverError> {
        let keeps_vm = transition.method == Method::Hot && !revisions::changes_version(transition);
        let mut checks =
            if keeps_vm { Vec::new() } else { self.versions.preflight(&of_versions(transition)).await? };
        // The start script was tried with the variables of the running VM. The new ones may be what it lacks.
        let is_new = transition.from.as_ref().is_some_and(|from| from.settings != transition.to.settings);
        for check in checks.iter_mut().filter(|check| is_new && check.name == STARTS) {
            if let CheckResult::Failed { reason, .. } = &check.result {
                check.result = CheckResult::Warning { reason: reason.clone() };
            }
        }
        if !transition.to.settings.is_found()
            && let Err(error) = self.settings.start_settings(transition.to.settings)
        {
            let remedy = "correct the app's spec, then plan again".to_owned();
            let result = CheckResult::Failed { reason: error.to_string(), remedy };
            checks.push(Check { name: "settings work on this node".to_owned(), result });
        }
        let next = self.settings.start_settings(transition.to.settings).ok().flatten();
        let listening = next.as_ref().and_then(|next| Listening::of(&next.environment));
        let may_overlap = listening.is_some();
        if let Some((erlang, listening)) = self.versions.erlang().zip(listening) {
            checks.extend(erlang.check_redirect(&listening));
            // A hot upgrade may turn out to need a restart.
            if matches!(transition.method, Method::Overlap | Method::Hot) {
                checks.extend(erlang.second_instance_checks().await?.into_iter().map(Check::from));
            }
        }
        let mode =
            next.as_ref().and_then(|next| DistributionMode::of_word(next.environment.get(MODE_VARIABLE)?));
        if let Some(erlang) = self.versions.erlang().filter(|_| mode.is_some_and(DistributionMode::has_tls)) {
            checks.push(erlang.check_peer_list().await);
        }
        let may_overlap = may_overlap && matches!(transition.method, Method::Overlap | Method::Hot);
        let next = NextStart { transition: &of_versions(transition), settings: next, is_new, may_overlap };
        checks.extend(next.checks(&*self.versions).await?);
        Ok(checks)
    }

    pub async fn install(&self, transition: &core::Transition) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Restart).await;
        revisions::install(self, transition).await
    }

    pub async fn verify(&self, transition: &core::Transition) -> Result<Option<Measured>, DriverError> {
        let measured = match revisions::changes_version(transition) || transition.method != Method::Hot {
            true => self.versions.verify(&of_versions(transition)).await?,
            false => Some(Measured::default()),
        };
        revisions::verify(self, &transition.to).await?;
        self.settings.runs_with(transition.to.settings);
        Ok(measured)
    }

    pub async fn drain(&self, transition: &core::Transition, purge: Purge) -> Result<Drained, DriverError> {
        self.versions.drain(&of_versions(transition), purge).await
    }

    pub async fn commit(&self, transition: &core::Transition) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Restart).await;
        revisions::commit(self, transition).await
    }

    pub async fn roll_back(
        &self,
        transition: &core::Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Revert).await;
        revisions::roll_back(self, transition, strategy).await
    }

    pub async fn repair(&self, decided: Option<&Revision>) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Repair).await;
        revisions::repair(self, decided).await
    }

    pub async fn swap_slots(&self) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Revert).await;
        revisions::swap_slots(self).await
    }

    /// The steps between two lives that no settings matter to.
    pub fn slots(&self) -> Result<&dyn OverlapSteps, DriverError> {
        self.versions.erlang().map(|erlang| erlang as &dyn OverlapSteps).ok_or_else(|| DriverError::Refused {
            what: "an overlap",
            reason: "this app's driver runs one life only".to_owned(),
            remedy: "leave `restart = \"overlap\"` out of its spec".to_owned(),
        })
    }

    pub async fn start(&self) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Start).await;
        revisions::start(self).await
    }

    pub async fn stop(&self) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Stop).await;
        revisions::stop(self).await
    }

    pub async fn stop_to_drain(&self) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Drain).await;
        revisions::stop(self).await
    }

    /// Returns once why the hook `before_stop` has failed, if the app was stopped all the same.
    #[must_use]
    pub fn take_hook_failure(&self) -> Option<String> {
        self.hooks.as_ref()?.take_ignored_failure()
    }

    /// Before a way back on which an ill app would be in the way.
    pub async fn stop_to_revert(&self) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Revert).await;
        revisions::stop(self).await
    }

    pub async fn stay_stopped(&self) -> Result<(), DriverError> {
        self.versions.stay_stopped().await
    }

    /// What a VM is started with to run these settings. After a hot upgrade those are `start_as`, with the host's own
    /// variables of that time.
    fn settings_of_start(
        &self,
        settings: SettingsId,
        start_as: SettingsId,
    ) -> Result<Option<StartSettings>, DriverError> {
        let Some(next) = self.settings.start_settings(settings)? else { return Ok(None) };
        let first = match start_as == settings {
            true => None,
            false => self.settings.start_settings(start_as).ok().flatten(),
        };
        // The cluster forgets settings that differ in their health checks alone. Their time is the same.
        let host = first.map(|first| first.host).filter(|host| host.since != Timestamp::UNIX_EPOCH);
        Ok(Some(StartSettings { id: start_as, host: host.unwrap_or(next.host), ..next }))
    }

    /// Names of variables that have changed on this host since the running app started.
    pub async fn changed_variables(&self) -> Result<BTreeSet<String>, DriverError> {
        let observed = revisions::observe(self).await?;
        let Some(running) = observed.version() else { return Ok(BTreeSet::new()) };
        let started_with = self.versions.started_with().await?;
        match self.settings_of_start(running.settings, started_with)? {
            Some(settings) => self.versions.changed_variables(&settings).await,
            None => Ok(BTreeSet::new()),
        }
    }

    pub async fn retire(&self, root: RootFate) -> Result<(), DriverError> {
        let _step = self.enter(Occasion::Stop).await;
        self.stop_old().await?;
        self.versions.retire(root).await
    }
}

impl RevisionHost for RevisionDriver {
    async fn pointers(&self) -> Result<Pointers, DriverError> {
        // A host may come from a newer cluster.
        if matches!(self.settings.start_settings(SettingsId::FOUND), Ok(None)) {
            return Ok(Pointers::default());
        }
        self.versions.settings().pointers().await
    }

    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        self.versions.settings().write_pointers(pointers).await
    }

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        self.versions.settings().write_trial(trial).await
    }

    async fn prepare_start(&self, settings: SettingsId, start_as: SettingsId) -> Result<(), DriverError> {
        match self.settings_of_start(settings, start_as)? {
            Some(settings) => self.versions.prepare_start(settings).await,
            None => Ok(()),
        }
    }

    async fn started_with(&self) -> Result<SettingsId, DriverError> {
        // Where settings have no numbers, no VM is asked for one.
        match self.settings.start_settings(SettingsId::FOUND) {
            Ok(None) => Ok(SettingsId::FOUND),
            Ok(Some(_)) | Err(_) => self.versions.started_with().await,
        }
    }

    async fn observe(&self) -> Result<Observation, DriverError> {
        self.versions.observe().await
    }

    async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        self.versions.install(transition).await
    }

    async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        self.versions.commit(transition).await
    }

    async fn roll_back(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        self.versions.roll_back(transition, strategy).await
    }

    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError> {
        self.versions.repair(decided).await
    }

    async fn start(&self) -> Result<(), DriverError> {
        self.versions.start().await
    }

    async fn stop(&self) -> Result<(), DriverError> {
        self.versions.stop().await
    }

    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError> {
        match self.slots() {
            Ok(slots) => slots.old_instance().await,
            Err(_) => Ok(None),
        }
    }

    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError> {
        self.slots()?.begin_overlap(running).await
    }

    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError> {
        self.slots()?.swap(running).await
    }

    async fn stop_old(&self) -> Result<(), DriverError> {
        match self.slots() {
            Ok(slots) => slots.stop_old().await,
            Err(_) => Ok(()),
        }
    }
}
