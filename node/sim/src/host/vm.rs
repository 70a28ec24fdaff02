//! One VM boot: its loaded code, environment and release handler, and any relup in progress. A relup continues if the
//! daemon that started it dies.

use super::operation::OperationId;
use super::release::RelupBehaviour;
use relupd_core::driver::Revision;
use relupd_core::ids::{BootNonce, ReleaseVersion, SettingsId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct BootedVm {
    pub nonce: BootNonce,
    pub booted: ReleaseVersion,
    /// The version that `init:restart` boots. Initially from the command line, later from
    /// `init:make_permanent`.
    pub restarts_into: ReleaseVersion,
    /// The version of all loaded modules; `None` if they belong to several.
    pub code: Option<ReleaseVersion>,
    /// The version whose environment the applications have.
    pub environment: ReleaseVersion,
    /// The settings that it was started with. They survive `init:restart`.
    pub settings: SettingsId,
    pub handler: ReleaseHandler,
    /// A process's state belongs to a different version than its code.
    pub unmigrated: bool,
    /// A process has a state that rules out hot upgrades.
    pub needs_restart: bool,
    /// It fails its health checks, whichever code it runs.
    pub is_unhealthy: bool,
    /// Until then processes run old code.
    pub old_code_until: Duration,
    pub booted_at: Duration,
    /// When the current code was loaded.
    pub since: Duration,
    pub sampled_at: Duration,
    /// Passing health check rounds since then.
    pub rounds_passed: u64,
    /// Failed rounds since the last one that passed.
    pub rounds_failed_in_a_row: u64,
    /// Passing rounds since the last one that failed.
    pub rounds_passed_in_a_row: u64,
    /// Whether any round has passed since the boot.
    pub has_passed: bool,
    pub job: Option<RelupJob>,
    /// Finished relups by id, with the reason if they failed. Another call with the same id returns the same result.
    pub done: BTreeMap<String, Option<&'static str>>,
    /// When a requested stop takes effect.
    pub stops_at: Option<Duration>,
    /// When a bug in the release kills the VM.
    pub dies_at: Option<Duration>,
    /// When OTP restarts the VM after a failed relup.
    pub restarts_at: Option<(Duration, OperationId)>,
}

/// The release handler's state. `current` is kept only in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReleaseHandler {
    pub permanent: Option<ReleaseVersion>,
    pub current: Option<ReleaseVersion>,
    pub known: BTreeSet<ReleaseVersion>,
}

#[derive(Clone, Debug)]
pub(super) struct RelupJob {
    pub by: OperationId,
    pub operation: String,
    pub to: ReleaseVersion,
    pub behaviour: RelupBehaviour,
    /// The environment changes first, before the point of no return.
    pub environment_at: Duration,
    /// When the new code is loaded.
    pub code_at: Duration,
    /// When the release handler replies.
    pub ends_at: Duration,
    /// The time between the reply and the restart after a failure. If it is zero, the reply is lost.
    pub restarts_after: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JobStep {
    GoesOn,
    /// The new code was loaded.
    Changed,
    /// The VM restarts because of this operation.
    Restarts(OperationId),
}

impl BootedVm {
    pub(super) fn booted(
        nonce: BootNonce,
        revision: Revision,
        handler: ReleaseHandler,
        now: Duration,
        dies_at: Option<Duration>,
    ) -> Self {
        let Revision { version, settings } = revision;
        Self {
            nonce,
            booted: version.clone(),
            restarts_into: version.clone(),
            code: Some(version.clone()),
            environment: version,
            settings,
            handler,
            unmigrated: false,
            needs_restart: false,
            is_unhealthy: false,
            old_code_until: now,
            booted_at: now,
            since: now,
            sampled_at: now,
            rounds_passed: 0,
            rounds_failed_in_a_row: 0,
            rounds_passed_in_a_row: 0,
            has_passed: false,
            job: None,
            done: BTreeMap::new(),
            stops_at: None,
            dies_at,
            restarts_at: None,
        }
    }

    pub(super) fn next_due(&self, now: Duration) -> Option<Duration> {
        let job = self.job.as_ref().map(|job| {
            if self.environment != job.to && job.environment_at > now {
                job.environment_at
            } else if self.code.as_ref() != Some(&job.to) && job.code_at > now {
                job.code_at
            } else {
                job.ends_at
            }
        });
        let restart = self.restarts_at.map(|(at, _)| at);
        [self.stops_at, self.dies_at, restart, job].into_iter().flatten().min()
    }

    /// Advances the relup to `now`.
    pub(super) fn work(&mut self, now: Duration) -> JobStep {
        if let Some((_, by)) = self.restarts_at.filter(|(at, _)| *at <= now) {
            return JobStep::Restarts(by);
        }
        let Some(job) = self.job.clone() else { return JobStep::GoesOn };
        if job.environment_at <= now && job.behaviour != RelupBehaviour::Missing {
            self.environment = job.to.clone();
        }
        let loads = matches!(
            job.behaviour,
            RelupBehaviour::Works | RelupBehaviour::SkipsProcess | RelupBehaviour::Lies
        );
        let mut step = JobStep::GoesOn;
        if loads && job.code_at <= now && self.code.as_ref() != Some(&job.to) {
            self.code = Some(job.to.clone());
            self.handler.current = Some(job.to.clone());
            // OTP does not list the permanent release as current.
            self.handler.current.take_if(|current| Some(&*current) == self.handler.permanent.as_ref());
            self.since = now;
            (self.rounds_passed, self.rounds_failed_in_a_row) = (0, 0);
            self.unmigrated |= job.behaviour != RelupBehaviour::Works;
            step = JobStep::Changed;
        }
        if job.ends_at > now {
            return step;
        }
        self.job = None;
        let failure = match job.behaviour {
            RelupBehaviour::Works | RelupBehaviour::SkipsProcess | RelupBehaviour::Lies => None,
            RelupBehaviour::Missing => Some("{error,no_matching_relup}"),
            RelupBehaviour::FailsEarly => Some("{error,{bad_application,config_change}}"),
            RelupBehaviour::Crashes => Some("{error,{code_change_failed,pid,server,old,crash}}"),
            RelupBehaviour::Hangs => Some("{error,{'EXIT',{timeout,{sys,change_code}}}}"),
        };
        self.done.insert(job.operation, failure);
        if matches!(job.behaviour, RelupBehaviour::Crashes | RelupBehaviour::Hangs) {
            self.restarts_at = Some((now + job.restarts_after, job.by));
            if job.restarts_after.is_zero() {
                return JobStep::Restarts(job.by);
            }
        }
        step
    }
}
