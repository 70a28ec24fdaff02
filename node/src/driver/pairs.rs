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
use super::{Condition, DriverError, Method, Observation, Rung, Running, Transition};
use relupd_core::driver as pairs;
use relupd_core::driver::Pair;
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::lives::Beside;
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
    pub trial: Option<Pair>,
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

    fn pair(&self, version: &ReleaseVersion) -> Pair {
        Pair { version: version.clone(), settings: self.boots_with(version) }
    }

    /// The pair that a VM runs, if it was started with these settings and runs this version.
    fn running(&self, version: &ReleaseVersion, started_with: SettingsId) -> Pair {
        let is_it = |pair: &Pair| {
            pair.version == *version && self.start_of(pair.settings) == self.start_of(started_with)
        };
        let known = self.trial.iter().cloned().chain([self.pair(version)]).find(is_it);
        known.unwrap_or_else(|| Pair { version: version.clone(), settings: started_with })
    }

    #[must_use]
    fn with_permanent(&self, pair: &Pair) -> Self {
        let mut pointers = self.clone();
        match pair.settings {
            SettingsId::FOUND => pointers.permanent.remove(&pair.version),
            settings => pointers.permanent.insert(pair.version.clone(), settings),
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
pub trait PairHost {
    async fn pointers(&self) -> Result<Pointers, DriverError>;

    /// Writes everything but the trial.
    async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError>;

    async fn write_trial(&self, trial: Option<&Pair>) -> Result<(), DriverError>;

    /// Makes these settings those of the next start, by the daemon or without it. `start_as` is what their VM was
    /// started with.
    async fn prepare_start(&self, settings: SettingsId, start_as: SettingsId) -> Result<(), DriverError>;

    /// The settings that the running app was started with.
    async fn started_with(&self) -> Result<SettingsId, DriverError>;

    async fn observe(&self) -> Result<Observation, DriverError>;
    async fn install(&self, transition: &Transition) -> Result<(), DriverError>;
    async fn commit(&self, transition: &Transition) -> Result<(), DriverError>;
    async fn roll_back(&self, transition: &Transition, rung: Rung) -> Result<(), DriverError>;
    async fn repair(&self, decided: Option<&ReleaseVersion>) -> Result<(), DriverError>;
    async fn start(&self) -> Result<(), DriverError>;
    /// Stops the current life.
    async fn stop(&self) -> Result<(), DriverError>;

    // As in `LifeSteps`.
    async fn beside(&self) -> Result<Option<Beside>, DriverError>;
    async fn set_aside(&self, running: &Pair) -> Result<(), DriverError>;
    async fn swap(&self, running: Option<&Pair>) -> Result<(), DriverError>;
    async fn stop_beside(&self) -> Result<(), DriverError>;
}

/// The same step, as the driver of versions knows it.
#[must_use]
pub fn of_versions(transition: &pairs::Transition) -> Transition {
    let pairs::Transition { from, to, method, operation } = transition;
    Transition {
        from: from.as_ref().map(|from| from.version.clone()),
        to: to.version.clone(),
        method: *method,
        operation: operation.clone(),
    }
}

pub async fn observe<H: PairHost>(host: &H) -> Result<pairs::Observation, DriverError> {
    // The pointers are read first: a step that ends in between then looks unfinished, and is looked at again.
    let pointers = host.pointers().await?;
    let beside = host.beside().await?.map(Box::new);
    let Observation { permanent, running, condition, .. } = host.observe().await?;
    let running = match running {
        Running::Down => pairs::Running::Down,
        Running::Unknown { reason } => pairs::Running::Unknown { reason },
        Running::Up { version, boot_nonce } => {
            let version = pointers.running(&version, host.started_with().await?);
            pairs::Running::Up { version, boot_nonce }
        }
    };
    let permanent = permanent.as_ref().map(|version| pointers.pair(version));
    let condition = condition_of(&pointers, permanent.as_ref(), &running, condition);
    Ok(pairs::Observation { permanent, running, condition, beside })
}

/// PURE. What the settings change in the condition that the versions are in.
fn condition_of(
    pointers: &Pointers,
    permanent: Option<&Pair>,
    running: &pairs::Running,
    condition: Condition,
) -> Condition {
    let pairs::Running::Up { version: running, .. } = running else { return condition };
    let is_left =
        |trial: &Pair| trial.version == running.version && (trial != running || permanent == Some(running));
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

pub async fn install<H: PairHost>(host: &H, transition: &pairs::Transition) -> Result<(), DriverError> {
    let pairs::Transition { from, to, method, .. } = transition;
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
async fn make_room<H: PairHost>(host: &H, observed: &pairs::Observation) -> Result<(), DriverError> {
    match (&observed.running, &observed.beside) {
        (pairs::Running::Up { version, .. }, None) => host.set_aside(version).await,
        // It may well be serving.
        (pairs::Running::Unknown { reason }, None) => Err(DriverError::Refused {
            what: "start a second life",
            reason: reason.clone(),
            remedy: "plan again when the app answers".to_owned(),
        }),
        (pairs::Running::Down, None) | (_, Some(_)) => Ok(()),
    }
}

/// Makes the life beside the current one again. No trial is left, so a restart of it leads to the permanent pair.
pub async fn swap_lives<H: PairHost>(host: &H) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.beside.is_none() {
        return Ok(());
    }
    write_trial(host, None).await?;
    host.swap(observed.version()).await
}

/// Stops all lives. The hook `before_stop` runs for the current one, so that goes first.
pub async fn stop<H: PairHost>(host: &H) -> Result<(), DriverError> {
    host.stop().await?;
    host.stop_beside().await
}

/// New settings alone keep the version.
#[must_use]
pub fn changes_version(transition: &pairs::Transition) -> bool {
    transition.from.as_ref().is_none_or(|from| from.version != transition.to.version)
}

/// Proves that the app was started with the settings of `to`. The driver proves its version.
pub async fn verify<H: PairHost>(host: &H, to: &Pair) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.version() == Some(to) {
        return Ok(());
    }
    Err(DriverError::Failed { what: "verify", reason: format!("{to} should run, but {}", seen(&observed)) })
}

pub async fn commit<H: PairHost>(host: &H, transition: &pairs::Transition) -> Result<(), DriverError> {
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

pub async fn roll_back<H: PairHost>(
    host: &H,
    transition: &pairs::Transition,
    rung: Rung,
) -> Result<(), DriverError> {
    let versions = of_versions(transition);
    let Some(from) = &transition.from else {
        host.roll_back(&versions, rung).await?;
        return write_trial(host, None).await;
    };
    if rung == Rung::RelupDown {
        if changes_version(transition) {
            host.roll_back(&versions, rung).await?;
        }
        point_at(host, from).await?;
        return write_trial(host, None).await;
    }
    if rung == Rung::Overlap {
        let observed = observe(host).await?;
        if observed.beside.as_ref().is_some_and(|beside| beside.still_runs(from)) {
            return swap_lives(host).await;
        }
        make_room(host, &observed).await?;
    } else if host.beside().await?.is_some() {
        stop(host).await?;
    }
    prepare(host, from.settings).await?;
    if changes_version(transition) {
        point_at(host, from).await?;
        host.roll_back(&versions, rung).await?;
        // Until now the version on trial could start again, and needed its settings.
        write_trial(host, None).await?;
    } else {
        // Some hosts only know from the pointers what an app was started with.
        host.stop().await?;
        point_at(host, from).await?;
        write_trial(host, None).await?;
        host.roll_back(&versions, rung).await?;
    }
    run(host, from).await
}

/// Repairs towards the decided pair, else towards the permanent one.
pub async fn repair<H: PairHost>(host: &H, decided: Option<&Pair>) -> Result<(), DriverError> {
    let (found, pointers) = (observe(host).await?, host.pointers().await?);
    let pair = decided.or(found.permanent.as_ref());
    // Not even for a moment does one version run with the settings of another.
    let started_with = match &found.running {
        pairs::Running::Down => None,
        pairs::Running::Up { version, .. } => Some(version.settings),
        // The VM may know its settings all the same. One that does not answer is restarted in any case.
        pairs::Running::Unknown { .. } => host.started_with().await.ok(),
    };
    let restarts = started_with
        .zip(pair)
        .is_some_and(|(started, pair)| pointers.start_of(started) != pointers.start_of(pair.settings));
    if let Some(pair) = pair {
        prepare(host, pair.settings).await?;
        if restarts {
            // As on the way back.
            host.stop().await?;
        }
        point_at(host, pair).await?;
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
pub async fn start<H: PairHost>(host: &H) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.running == pairs::Running::Down {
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
async fn run<H: PairHost>(host: &H, pair: &Pair) -> Result<(), DriverError> {
    let observed = observe(host).await?;
    if observed.version().is_none_or(|running| running == pair) {
        return Ok(());
    }
    host.stop().await?;
    prepare(host, pair.settings).await?;
    host.start().await?;
    verify(host, pair).await
}

/// Writes again what is there already: an earlier write may not have reached the disk. Hosts whose settings have no
/// numbers never get a file.
async fn point_at<H: PairHost>(host: &H, pair: &Pair) -> Result<(), DriverError> {
    let pointers = host.pointers().await?;
    let pointing = pointers.with_permanent(pair);
    if pointing == pointers && pointing.permanent.is_empty() {
        return Ok(());
    }
    host.write_pointers(&pointing).await
}

/// Prepares what a VM is started with to run these settings.
async fn prepare<H: PairHost>(host: &H, settings: SettingsId) -> Result<(), DriverError> {
    let start_as = host.pointers().await?.start_of(settings);
    host.prepare_start(settings, start_as).await
}

/// Hosts whose settings have no numbers never get a file for a trial, because they boot with the same anyway.
async fn write_trial<H: PairHost>(host: &H, trial: Option<&Pair>) -> Result<(), DriverError> {
    let pointers = host.pointers().await?;
    let trial = trial.filter(|trial| pointers.boots_with(&trial.version) != trial.settings);
    if pointers.trial.as_ref() == trial { Ok(()) } else { host.write_trial(trial).await }
}
