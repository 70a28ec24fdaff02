//! The steps of a driver, for pairs of a version and settings. Drivers change versions; what is here decides with which
//! settings a version starts, also after a crash or a power cut at any point.
//!
//! A version boots with the settings that [`Pointers`] have for it. They are written before the version's own pointer
//! moves, and until then no boot uses them. A trial has its own pointer, which a reboot removes, as that of a version.
//! So a new version and new settings take hold together, and are taken back together.
//!
//! An overlap is a restart in the other life: the life that runs is set aside first, so the restart finds nothing to stop.
//!
//! A hot upgrade keeps the VM, and with it what the VM was started with. Its settings count as the new ones then.

use super::launch::LEFTOVER_TRIAL;
use super::{Condition, DriverError, Method, Observation, RollbackStrategy, Running, Transition};
use relupd_core::driver as revisions;
use relupd_core::driver::Revision;
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::slots::OldInstance;
use relupd_core::words::seen;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Which settings belong to which version on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pointers {
    /// The settings that each version boots with; [`SettingsId::FOUND`] where there are none.
    pub permanent: BTreeMap<ReleaseVersion, SettingsId>,
    /// Settings that a hot upgrade brought, with those that its VM was started with.
    pub started_as: BTreeMap<SettingsId, SettingsId>,
    /// The pair on trial. Not in the same file, because a reboot has to remove it.
    #[serde(skip)]
    pub trial: Option<Revision>,
}

impl Pointers {
    /// What a VM is started with to run these settings.
    #[must_use]
    pub fn start_of(&self, settings: SettingsId) -> SettingsId {
        self.started_as.get(&settings).copied().unwrap_or(settings)
    }

    /// The settings that this version starts with now.
    #[must_use]
    pub fn next_start(&self, version: &ReleaseVersion) -> SettingsId {
        let trial = self.trial.as_ref().filter(|trial| trial.version == *version);
        trial.map_or_else(|| self.boots_with(version), |trial| trial.settings)
    }

    fn boots_with(&self, version: &ReleaseVersion) -> SettingsId {
        self.permanent.get(version).copied().unwrap_or(SettingsId::FOUND)
    }

    fn revision(&self, version: &ReleaseVersion) -> Revision {
        Revision { version: version.clone(), settings: self.boots_with(version) }
    }

    /// The pair that a VM runs, if it was started with these settings and runs this version.
    fn running(&self, version: &ReleaseVersion, started_with: SettingsId) -> Revision {
        let is_it = |revision: &Revision| {
            revision.version == *version && self.start_of(revision.settings) == self.start_of(started_with)
        };
        let known = self.trial.iter().cloned().chain([self.revision(version)]).find(is_it);
        known.unwrap_or_else(|| Revision { version: version.clone(), settings: started_with })
    }

    #[must_use]
    fn with_permanent(&self, revision: &Revision) -> Self {
        let mut pointers = self.clone();
        match revision.settings {
            SettingsId::FOUND => pointers.permanent.remove(&revision.version),
            settings => pointers.permanent.insert(revision.version.clone(), settings),
        };
        let trial = self.trial.as_ref().map(|trial| trial.settings);
        let booted: Vec<SettingsId> = pointers.permanent.values().copied().chain(trial).collect();
        // A way back may lead to the settings that this host was found with, also if they had their number later.
        pointers.started_as.retain(|settings, _| settings.is_found() || booted.contains(settings));
        pointers
    }
}

/// What the steps need of a host. Each call leaves files as they were, or completely changed.
#[expect(async_fn_in_trait, reason = "the callers know whether their futures can be sent")]
pub trait RevisionHost {
    async fn pointers(&self) -> Result<Pointers, DriverError>;

    /// Writes everything but the trial.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError>;

    async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError>;

    /// Makes these settings those of the next start, by the daemon or without it. `start_as` is what their VM was
    /// started with.
    async fn prepare_start(&self, settings: SettingsId, start_as: SettingsId) -> Result<(), DriverError>;

    /// The settings that the running app was started with.
    async fn started_with(&self) -> Result<SettingsId, DriverError>;

    async fn observe(&self) -> Result<Observation, DriverError>;
    async fn install(&self, transition: &Transition) -> Result<(), DriverError>;
    async fn commit(&self, transition: &Transition) -> Result<(), DriverError>;
    async fn roll_back(&self, transition: &Transition, strategy: RollbackStrategy)
    -> Result<(), DriverError>;
    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError>;
    async fn start(&self) -> Result<(), DriverError>;
    /// Stops the current life.
    async fn stop(&self) -> Result<(), DriverError>;

    // As in `OverlapSteps`.
    async fn old_instance(&self) -> Result<Option<OldInstance>, DriverError>;
    async fn begin_overlap(&self, running: &Revision) -> Result<(), DriverError>;
    async fn swap(&self, running: Option<&Revision>) -> Result<(), DriverError>;
    async fn stop_old(&self) -> Result<(), DriverError>;
}

/// The same step, as the driver of versions knows it.
#[must_use]
pub fn of_versions(transition: &revisions::Transition) -> Transition {
    let revisions::Transition { from, to, method, operation } = transition;
    Transition {
        from: from.as_ref().map(|from| from.version.clone()),
        to: to.version.clone(),
        method: *method,
        operation: operation.clone(),
    }
}

pub async fn observe<H: RevisionHost>(host: &H) -> Result<revisions::Observation, DriverError> {
    // The pointers are read first: a step that ends in between then looks unfinished, and is looked at again.
    let pointers = host.pointers().await?;
    let old_instance = host.old_instance().await?.map(Box::new);
    let Observation { permanent, running, condition, .. } = host.observe().await?;
    let running = match running {
        Running::Down => revisions::Running::Down,
        Running::Unknown { reason } => revisions::Running::Unknown { reason },
        Running::Up { version, boot_nonce } => {
            let version = pointers.running(&version, host.started_with().await?);
            revisions::Running::Up { version, boot_nonce }
        }
    };
    let permanent = permanent.as_ref().map(|version| pointers.revision(version));
    let condition = condition_of(&pointers, permanent.as_ref(), &running, condition);
    Ok(revisions::Observation { permanent, running, condition, old_instance })
}

/// PURE. What the settings change in the condition that the versions are in.
fn condition_of(
    pointers: &Pointers,
    permanent: Option<&Revision>,
    running: &revisions::Running,
    condition: Condition,
) -> Condition {
    let revisions::Running::Up { version: running, .. } = running else { return condition };
    let is_left = |trial: &Revision| {
        trial.version == running.version && (trial != running || permanent == Some(running))
    };
    match condition {
        Condition::Clean | Condition::Debris { .. } if permanent != Some(running) => Condition::Trial,
        Condition::Clean | Condition::Debris { .. } | Condition::Trial
            if pointers.trial.as_ref().is_some_and(is_left) =>
        {
            Condition::TornPointers { detail: LEFTOVER_TRIAL.to_owned() }
        }
        condition => condition,
    }
}

pub async fn install<H: RevisionHost>(
    host: &H,
    transition: &revisions::Transition,
) -> Result<(), DriverError> {
    let revisions::Transition { from, to, method, .. } = transition;
    let observed = observe(host).await?;
    if observed.is_whole() && observed.version() == Some(to) {
        return Ok(());
    }
    if *method == Method::Hot {
        if let Some(from) = from.as_ref().filter(|from| from.settings != to.settings) {
            let mut pointers = host.pointers().await?;
            let started_as = pointers.start_of(from.settings);
            pointers.started_as.insert(to.settings, started_as);
            host.write_pointers(&pointers).await?;
        }
        // A driver that was just opened would forget what the app ran with before settings had numbers.
        prepare(host, to.settings).await?;
        write_trial(host, Some(to)).await?;
        return if changes_version(transition) {
            host.install(&of_versions(transition)).await
        } else {
            Ok(())
        };
    }
    if observed.permanent != *from && (*method == Method::Overlap || !changes_version(transition)) {
        return Err(DriverError::Refused {
            what: "install by restart",
            reason: format!("{to} was planned, but {}", seen(&observed)),
            remedy: "make a new plan".to_owned(),
        });
    }
    if *method == Method::Overlap {
        make_room(host, &observed).await?;
    }
    if changes_version(transition) {
        prepare(host, to.settings).await?;
        write_trial(host, Some(to)).await?;
        return host.install(&of_versions(transition)).await;
    }
    // While the app runs, its host can keep what it was started with, if that has no number.
    prepare(host, to.settings).await?;
    host.stop().await?;
    write_trial(host, Some(to)).await?;
    host.start().await
}

/// Sets the life that runs aside, unless that is done. An app that is down has nothing to overlap with.
async fn make_room<H: RevisionHost>(host: &H, observed: &revisions::Observation) -> Result<(), DriverError> {
    match (&observed.running, &observed.old_instance) {
        (revisions::Running::Up { version, .. }, None) => host.begin_overlap(version).await,
        // It may well be serving.
        (revisions::Running::Unknown { reason }, None) => Err(DriverError::Refused {
            what: "start a second life",
            reason: reason.clone(),
            remedy: "plan again when the app answers".to_owned(),
        }),
        (revisions::Running::Down, None) | (_, Some(_)) => Ok(()),
    }
}

/// Makes the life beside the current one again. No trial is left, so a restart of it leads to the permanent pair.
pub async fn swap_slots<H: RevisionHost>(host: &H) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.old_instance.is_none() {
        return Ok(());
    }
    write_trial(host, None).await?;
    host.swap(observed.version()).await
}

/// Stops all lives. The hook `before_stop` runs for the current one, so that goes first.
pub async fn stop<H: RevisionHost>(host: &H) -> Result<(), DriverError> {
    host.stop().await?;
    host.stop_old().await
}

/// New settings alone keep the version.
#[must_use]
pub fn changes_version(transition: &revisions::Transition) -> bool {
    transition.from.as_ref().is_none_or(|from| from.version != transition.to.version)
}

/// Proves that the app was started with the settings of `to`. The driver proves its version.
pub async fn verify<H: RevisionHost>(host: &H, to: &Revision) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.version() == Some(to) {
        return Ok(());
    }
    Err(DriverError::Failed { what: "verify", reason: format!("{to} should run, but {}", seen(&observed)) })
}

pub async fn commit<H: RevisionHost>(
    host: &H,
    transition: &revisions::Transition,
) -> Result<(), DriverError> {
    let to = &transition.to;
    let observed = observe(host).await?;
    if observed.version() != Some(to) {
        return Err(DriverError::Refused {
            what: "commit",
            reason: format!("{to} does not run: {}", seen(&observed)),
            remedy: "install it again, or roll the node back".to_owned(),
        });
    }
    // As for a hot upgrade: the daemon may have been restarted since the installation.
    prepare(host, to.settings).await?;
    point_at(host, to).await?;
    host.commit(&of_versions(transition)).await?;
    write_trial(host, None).await
}

pub async fn roll_back<H: RevisionHost>(
    host: &H,
    transition: &revisions::Transition,
    strategy: RollbackStrategy,
) -> Result<(), DriverError> {
    let versions = of_versions(transition);
    let Some(from) = &transition.from else {
        host.roll_back(&versions, strategy).await?;
        return write_trial(host, None).await;
    };
    if strategy == RollbackStrategy::RelupDown {
        if changes_version(transition) {
            host.roll_back(&versions, strategy).await?;
        }
        point_at(host, from).await?;
        return write_trial(host, None).await;
    }
    if strategy == RollbackStrategy::Overlap {
        let observed = observe(host).await?;
        if observed.old_instance.as_ref().is_some_and(|old_instance| old_instance.still_runs(from)) {
            return swap_slots(host).await;
        }
        make_room(host, &observed).await?;
    } else if host.old_instance().await?.is_some() {
        stop(host).await?;
    }
    prepare(host, from.settings).await?;
    if changes_version(transition) {
        point_at(host, from).await?;
        host.roll_back(&versions, strategy).await?;
        // Until now the version on trial could start again, and needed its settings.
        write_trial(host, None).await?;
    } else {
        // Some hosts only know from the pointers what an app was started with.
        host.stop().await?;
        point_at(host, from).await?;
        write_trial(host, None).await?;
        host.roll_back(&versions, strategy).await?;
    }
    run(host, from).await
}

/// Repairs towards the decided pair, else towards the permanent one.
pub async fn repair<H: RevisionHost>(host: &H, decided: Option<&Revision>) -> Result<(), DriverError> {
    let (found, pointers) = (observe(host).await?, host.pointers().await?);
    let revision = decided.or(found.permanent.as_ref());
    // Not even for a moment does one version run with the settings of another.
    let started_with = match &found.running {
        revisions::Running::Down => None,
        revisions::Running::Up { version, .. } => Some(version.settings),
        // The VM may know its settings all the same. One that does not answer is restarted in any case.
        revisions::Running::Unknown { .. } => host.started_with().await.ok(),
    };
    let restarts = started_with.zip(revision).is_some_and(|(started, revision)| {
        pointers.start_of(started) != pointers.start_of(revision.settings)
    });
    if let Some(revision) = revision {
        prepare(host, revision.settings).await?;
        if restarts {
            // As on the way back.
            host.stop().await?;
        }
        point_at(host, revision).await?;
    }
    write_trial(host, None).await?;
    host.repair(decided.map(|decided| &decided.version)).await?;
    if restarts {
        host.start().await?;
    }
    let observed = observe(host).await?;
    match (observed.version(), decided.or(observed.permanent.as_ref())) {
        (Some(running), Some(decided)) if running.version == decided.version => run(host, decided).await,
        (Some(_) | None, _) => Ok(()),
    }
}

/// Starts the permanent pair, unless something runs.
pub async fn start<H: RevisionHost>(host: &H) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.running == revisions::Running::Down {
        write_trial(host, None).await?;
    }
    if observed.version().is_none()
        && let Some(permanent) = &observed.permanent
    {
        prepare(host, permanent.settings).await?;
    }
    host.start().await
}

/// Restarts the app if it runs with other settings. If nothing tells what runs, the next observation decides.
async fn run<H: RevisionHost>(host: &H, revision: &Revision) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.version().is_none_or(|running| running == revision) {
        return Ok(());
    }
    host.stop().await?;
    prepare(host, revision.settings).await?;
    host.start().await?;
    verify(host, revision).await
}

/// Writes again what is there already: an earlier write may not have reached the disk. Hosts whose settings have no
/// numbers never get a file.
async fn point_at<H: RevisionHost>(host: &H, revision: &Revision) -> Result<(), DriverError> {
    let pointers = host.pointers().await?;
    let pointing = pointers.with_permanent(revision);
    if pointing == pointers && pointing.permanent.is_empty() {
        return Ok(());
    }
    host.write_pointers(&pointing).await
}

/// Prepares what a VM is started with to run these settings.
async fn prepare<H: RevisionHost>(host: &H, settings: SettingsId) -> Result<(), DriverError> {
    let start_as = host.pointers().await?.start_of(settings);
    host.prepare_start(settings, start_as).await
}

/// Hosts whose settings have no numbers never get a file for a trial, because they boot with the same anyway.
async fn write_trial<H: RevisionHost>(host: &H, trial: Option<&Revision>) -> Result<(), DriverError> {
    let pointers = host.pointers().await?;
    let trial = trial.filter(|trial| pointers.boots_with(&trial.version) != trial.settings);
    if pointers.trial.as_ref() == trial { Ok(()) } else { host.write_trial(trial).await }
}
