//! The order in which a step changes the version and the settings, so that both take effect and roll back together,
//! even after a crash or power loss at any point.
//!
//! A version boots with the settings that [`Pointers`] records for it. They are written before the version's own
//! pointer moves, and no boot uses them until then. A trial has a separate pointer, which a reboot removes.
//!
//! An overlap is a restart in the other slot: the running instance becomes the old one first, so the restart finds
//! nothing to stop. A hot upgrade keeps the VM and its environment, which then count as the new settings.

use super::backend::{Installer, Overlap, Process, SettingsSource, SettingsStore};
use crate::settings::start::StartSettings;
use jiff::Timestamp;
use relupd_core::agent::action::RootPolicy;
use relupd_core::agent::ledger::Trial;
use relupd_core::driver::{
    Condition, DriverError, Measured, Method, Observation, Revision, RollbackStrategy, Running, Transition,
};
use relupd_core::ids::SettingsId;
use relupd_core::slots::OldInstance;
use relupd_core::words::seen;
use relupd_core::{Message, message};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The steps of one app. The daemon and the simulator both run them.
pub struct Steps {
    pub process: Arc<dyn Process>,
    pub installer: Arc<dyn Installer>,
    pub settings: Arc<dyn SettingsStore>,
    /// `None` if the app cannot run two instances.
    pub overlap: Option<Arc<dyn Overlap>>,
    pub source: Arc<dyn SettingsSource>,
}

impl Steps {
    /// Steps for an app that cannot overlap.
    pub fn new<B: Process + Installer + 'static>(
        backend: Arc<B>,
        settings: Arc<dyn SettingsStore>,
        source: Arc<dyn SettingsSource>,
    ) -> Self {
        Self { process: backend.clone(), installer: backend, settings, overlap: None, source }
    }

    pub async fn observe(&self) -> Result<Observation, DriverError> {
        // The pointers are read first: a step that ends in between then looks unfinished, and is observed again.
        let pointers = self.settings.pointers().await?;
        let old_instance = self.old_instance().await?.map(Box::new);
        let Observation { permanent, mut running, condition, .. } = self.process.observe().await?;
        if let Running::Up { version: revision, .. } = &mut running {
            *revision = pointers.running(&revision.version, self.process.started_with().await?);
        }
        let permanent = permanent.map(|permanent| pointers.revision(&permanent.version));
        let condition = pointers.condition(permanent.as_ref(), &running, condition);
        Ok(Observation { permanent, running, condition, old_instance })
    }

    /// Like `install`, but a restart that follows a hot upgrade first stops the VM, which already runs the new version.
    pub async fn install_trial(&self, transition: &Transition, trial: &Trial) -> Result<(), DriverError> {
        if trial.method == Method::Restart
            && let Running::Up { version, boot_nonce } = self.observe().await?.running
            && version == transition.to
            && trial.replaces(&boot_nonce)
        {
            self.process.stop().await?;
        }
        self.install(transition).await
    }

    pub async fn install(&self, transition: &Transition) -> Result<(), DriverError> {
        let Transition { from, to, method, .. } = transition;
        let observed = self.observe().await?;
        if observed.is_consistent() && observed.revision() == Some(to) {
            return Ok(());
        }
        if *method == Method::Hot {
            if let Some(from) = from.as_ref().filter(|from| from.settings != to.settings) {
                let mut pointers = self.settings.pointers().await?;
                pointers.started_as.insert(to.settings, pointers.start_of(from.settings));
                self.settings.write_pointers(&pointers).await?;
            }
        } else if observed.permanent != *from && (*method == Method::Overlap || !transition.changes_version())
        {
            return Err(DriverError::refused(
                "install by restart",
                format!("{to} was planned, but {}", seen(&observed)),
                "create a new plan",
            ));
        } else if *method == Method::Overlap {
            self.free_slot(&observed).await?;
        }
        // Needed for a hot upgrade too: settings without a number can only be saved while the app still runs with them.
        self.prepare(to.settings).await?;
        if transition.changes_version() {
            self.installer.link_writable(&to.version, self.source.writable_paths(to.settings)).await?;
            self.write_trial(Some(to)).await?;
            self.installer.install(transition).await
        } else if *method == Method::Hot {
            self.write_trial(Some(to)).await
        } else {
            self.process.stop().await?;
            self.installer.link_writable(&to.version, self.source.writable_paths(to.settings)).await?;
            self.write_trial(Some(to)).await?;
            self.process.start().await
        }
    }

    /// Makes the running instance the old one, unless there is one already. A stopped app has nothing to overlap with.
    async fn free_slot(&self, observed: &Observation) -> Result<(), DriverError> {
        match (&observed.running, &observed.old_instance) {
            (Running::Up { version, .. }, None) => self.overlap()?.begin_overlap(version).await,
            // It may still be serving.
            (Running::Unknown { reason }, None) => Err(DriverError::refused(
                "start a second instance",
                Message::from_line(reason),
                "plan again when the app responds",
            )),
            (Running::Down, None) | (_, Some(_)) => Ok(()),
        }
    }

    /// Makes the old instance the current one again. This ends the trial, so a restart boots the permanent revision.
    pub async fn swap_slots(&self) -> Result<(), DriverError> {
        let observed = self.observe().await?;
        if observed.old_instance.is_none() {
            return Ok(());
        }
        self.write_trial(None).await?;
        self.overlap()?.swap(observed.revision()).await
    }

    pub async fn verify(&self, transition: &Transition) -> Result<Option<Measured>, DriverError> {
        let measured = match transition.keeps_vm_as_is() {
            true => Some(Measured::default()),
            false => self.installer.verify(transition).await?,
        };
        self.expect_running(&transition.to).await?;
        self.source.runs_with(transition.to.settings);
        Ok(measured)
    }

    async fn expect_running(&self, revision: &Revision) -> Result<(), DriverError> {
        let observed = self.observe().await?;
        if observed.revision() == Some(revision) {
            return Ok(());
        }
        // A VM that is late is no evidence that another revision runs, and the agent retries after this error.
        if matches!(observed.condition, Condition::Unknown { .. }) {
            return Err(DriverError::VmGone { what: "verify" });
        }
        let reason = message!("expected {revision}, but {}", seen(&observed));
        Err(DriverError::Failed { what: "verify", reason })
    }

    pub async fn commit(&self, transition: &Transition) -> Result<(), DriverError> {
        let to = &transition.to;
        let observed = self.observe().await?;
        if observed.revision() != Some(to) {
            return Err(DriverError::refused(
                "commit",
                format!("{to} is not running: {}", seen(&observed)),
                "install it again, or roll the node back",
            ));
        }
        // The daemon may have restarted since the installation.
        self.prepare(to.settings).await?;
        self.point_at(to).await?;
        self.installer.commit(transition).await?;
        self.write_trial(None).await
    }

    pub async fn roll_back(
        &self,
        transition: &Transition,
        strategy: RollbackStrategy,
    ) -> Result<(), DriverError> {
        let Some(from) = &transition.from else {
            self.installer.restore(transition, strategy).await?;
            return self.write_trial(None).await;
        };
        if strategy == RollbackStrategy::KeepInstance {
            let mut pointers = self.settings.pointers().await?.with_permanent(from);
            pointers.started_as.insert(from.settings, self.process.started_with().await?);
            self.settings.write_pointers(&pointers).await?;
            return self.write_trial(None).await;
        }
        if strategy == RollbackStrategy::RelupDown {
            if transition.changes_version() {
                self.installer.restore(transition, strategy).await?;
            }
            self.point_at(from).await?;
            return self.write_trial(None).await;
        }
        if strategy == RollbackStrategy::Overlap {
            let observed = self.observe().await?;
            if observed.old_instance.as_ref().is_some_and(|old| old.still_runs(from)) {
                return self.swap_slots().await;
            }
            self.free_slot(&observed).await?;
        } else if self.old_instance().await?.is_some() {
            self.stop().await?;
        }
        self.prepare(from.settings).await?;
        if transition.changes_version() {
            self.point_at(from).await?;
            self.installer.restore(transition, strategy).await?;
            // Until now the trial could start again, and needed its settings.
            self.write_trial(None).await?;
        } else {
            // Stop first: on some hosts only the pointers record what the app was started with.
            self.process.stop().await?;
            // The trial ran in the same directory, and may have failed for lack of a path that it removed.
            let paths = self.source.writable_paths(from.settings);
            if let Err(error) = self.installer.link_writable(&from.version, paths).await {
                tracing::warn!(
                    error = relupd_core::chain(&error),
                    "cannot restore the writable paths; rolling back anyway"
                );
            }
            self.point_at(from).await?;
            self.write_trial(None).await?;
            self.installer.restore(transition, strategy).await?;
        }
        self.restart_unless_running(from).await
    }

    /// Repairs the host so that it has the decided revision, or else the permanent one.
    pub async fn repair(&self, decided: Option<&Revision>) -> Result<(), DriverError> {
        let (found, pointers) = (self.observe().await?, self.settings.pointers().await?);
        let revision = decided.or(found.permanent.as_ref());
        // A version must never run with the settings of another, even briefly.
        let started_with = match &found.running {
            Running::Down => None,
            Running::Up { version, .. } => Some(version.settings),
            // The VM may still know its settings. One that does not respond is restarted anyway.
            Running::Unknown { .. } => self.process.started_with().await.ok(),
        };
        let restarts = started_with.zip(revision).is_some_and(|(started, revision)| {
            pointers.start_of(started) != pointers.start_of(revision.settings)
        });
        // Once the app is stopped, a host that boots another version looks intact, and the installer would leave it.
        if let (true, Some(decided), Some(permanent)) = (restarts, decided, &found.permanent)
            && permanent.version != decided.version
        {
            return self.repair_version(&found.condition, permanent, decided).await;
        }
        if let Some(revision) = revision {
            self.prepare(revision.settings).await?;
            if restarts {
                // Stop first, as in a rollback.
                self.process.stop().await?;
            }
            self.point_at(revision).await?;
        }
        self.write_trial(None).await?;
        self.installer.repair(decided.map(|decided| &decided.version)).await?;
        if restarts {
            self.process.start().await?;
        }
        let observed = self.observe().await?;
        match decided.or(observed.permanent.as_ref()) {
            Some(decided) if observed.version() == Some(&decided.version) => {
                self.restart_unless_running(decided).await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Starts the permanent revision in the other slot. The running instance serves until the agent hands over.
    pub async fn repair_by_overlap(&self, permanent: &Revision) -> Result<(), DriverError> {
        self.overlap()?.swap(None).await?;
        self.repair(Some(permanent)).await?;
        self.start().await
    }

    /// Restores the decided revision on a host that boots another version. An intact host is left to a rollout.
    async fn repair_version(
        &self,
        condition: &Condition,
        permanent: &Revision,
        decided: &Revision,
    ) -> Result<(), DriverError> {
        if matches!(condition, Condition::Clean | Condition::Debris { .. }) {
            return self.installer.repair(Some(&decided.version)).await;
        }
        let (from, to) = (Some(decided.clone()), permanent.clone());
        let transition = Transition {
            from,
            to,
            method: Method::Restart,
            operation: "repair".to_owned(),
            hot: Default::default(),
        };
        self.roll_back(&transition, RollbackStrategy::Restart).await
    }

    /// Starts the permanent revision, unless the app is running.
    pub async fn start(&self) -> Result<(), DriverError> {
        let observed = self.observe().await?;
        if observed.running == Running::Down {
            self.write_trial(None).await?;
        }
        if let (None, Some(permanent)) = (observed.revision(), &observed.permanent) {
            self.prepare(permanent.settings).await?;
        }
        self.process.start().await
    }

    /// Stops both instances. The current one goes first, because the hook `before_stop` runs for it.
    pub async fn stop(&self) -> Result<(), DriverError> {
        self.process.stop().await?;
        self.stop_old().await
    }

    pub async fn retire(&self, root: RootPolicy) -> Result<(), DriverError> {
        self.stop_old().await?;
        self.process.retire(root).await
    }

    pub fn overlap(&self) -> Result<&dyn Overlap, DriverError> {
        self.overlap.as_deref().ok_or_else(|| {
            DriverError::refused(
                "overlap",
                "this app's driver runs only one instance",
                "remove `restart = \"overlap\"` from its spec",
            )
        })
    }

    pub async fn changed_variables(&self) -> Result<BTreeSet<String>, DriverError> {
        let observed = self.observe().await?;
        let Some(running) = observed.revision() else { return Ok(BTreeSet::new()) };
        let settings = self.start_settings(running.settings, self.process.started_with().await?)?;
        self.settings.changed_variables(&settings).await
    }

    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError> {
        let Some(overlap) = &self.overlap else { return Ok(None) };
        overlap.old_instance().await
    }

    async fn stop_old(&self) -> Result<(), DriverError> {
        let Some(overlap) = &self.overlap else { return Ok(()) };
        overlap.stop_old().await
    }

    /// Restarts the app if it runs with other settings. If it is unknown what runs, the next observation decides.
    async fn restart_unless_running(&self, revision: &Revision) -> Result<(), DriverError> {
        if self.observe().await?.revision().is_none_or(|running| running == revision) {
            return Ok(());
        }
        self.process.stop().await?;
        self.prepare(revision.settings).await?;
        self.process.start().await?;
        self.expect_running(revision).await
    }

    /// Makes the version boot with these settings. Writes even unchanged pointers, because an earlier write may not have
    /// reached the disk. Settings without a number need no file.
    async fn point_at(&self, revision: &Revision) -> Result<(), DriverError> {
        let pointers = self.settings.pointers().await?;
        let pointing = pointers.with_permanent(revision);
        if pointing == pointers && pointing.permanent.is_empty() {
            return Ok(());
        }
        self.settings.write_pointers(&pointing).await
    }

    /// Records or ends a trial. It needs no file if its version boots with the same settings anyway.
    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        let pointers = self.settings.pointers().await?;
        let trial = trial.filter(|trial| pointers.boots_with(&trial.version) != trial.settings);
        if pointers.trial.as_ref() == trial { Ok(()) } else { self.settings.write_trial(trial).await }
    }

    async fn prepare(&self, settings: SettingsId) -> Result<(), DriverError> {
        let start_as = self.settings.pointers().await?.start_of(settings);
        self.settings.prepare(self.start_settings(settings, start_as)?, &*self.process).await
    }

    /// What a VM is started with to run these settings. After a hot upgrade it keeps the number `start_as`, and the
    /// host variables of that time.
    fn start_settings(
        &self,
        settings: SettingsId,
        start_as: SettingsId,
    ) -> Result<StartSettings, DriverError> {
        let next = self.source.start_settings(settings)?;
        let first = (start_as != settings).then(|| self.source.start_settings(start_as).ok()).flatten();
        // The cluster forgets settings that differ only in their health checks. Their time is the same.
        let host = first.map(|first| first.host).filter(|host| host.since != Timestamp::UNIX_EPOCH);
        Ok(StartSettings { id: start_as, host: host.unwrap_or(next.host), ..next })
    }
}
