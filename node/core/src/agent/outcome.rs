//! The results of actions, and how they update an agent's state.

use super::ContextError;
use super::action::{Action, Attempt, Authority, Effect};
use super::core::{CANNOT_OBSERVE, CANNOT_PLACE, CANNOT_START, Core, OBSERVE_EVERY};
use super::ledger::{Trial, TrialProgress};
use super::memory::{Announcement, Kind, Lingering};
use crate::chain;
use crate::checks::CheckName;
use crate::clock::Monotonic;
use crate::driver::{
    Check, CheckResult, Condition, Drained, DriverError, Measured, Method, Observation, RollbackStrategy,
    Running,
};
use crate::ids::BootNonce;
use crate::instance::GRACE;
use crate::spec::ServiceKind;
use crate::state::Outcome;
use crate::state::rollout::{Accident, Cause, TriedStrategy};
use std::time::Duration;

/// The number of failed attempts to place a release before the node reports a failure.
const PLACE_ATTEMPTS: u32 = 3;

/// The number of retries, over a few seconds, when this host refuses a rollback strategy. After that it has failed.
const STRATEGY_ATTEMPTS: u32 = 5;

/// The longest delay after an unknown observation, while the node has an order and its VM may be booting. An app that
/// crashes late in each boot is down for only a second before systemd restarts it. A deploy waits until it is seen down.
const OBSERVE_AGAIN_WITH_ORDER: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub enum Ended {
    Observed(Result<Observation, DriverError>),
    Placed(Result<(), PlaceError>),
    Checked(Result<Vec<Check>, DriverError>),
    Drained(Result<Drained, DriverError>),
    Proved(Result<Option<Measured>, DriverError>),
    Answered(Result<Outcome, ContextError>),
    Done(Result<(), DriverError>),
}

impl Ended {
    /// The error that occurred on this host, if any.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        match self {
            Self::Placed(Err(error)) => Some(chain(error)),
            Self::Observed(Err(error))
            | Self::Checked(Err(error))
            | Self::Drained(Err(error))
            | Self::Proved(Err(error))
            | Self::Done(Err(error)) => Some(chain(error)),
            _ => None,
        }
    }
}

/// Why a release could not be placed.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum PlaceError {
    /// The cluster's problem, not the node's. The node retries, and reports the reason for the delay to the leader.
    #[error(transparent)]
    #[diagnostic(transparent)]
    Fetch(ContextError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Driver(DriverError),
}

/// What to do after a result has been processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct FollowUp {
    /// The ledger changed and should be written. A failed write loses nothing: the next effect writes it, and after a
    /// crash the effect is treated as interrupted.
    pub store: bool,
    /// A new version was verified or seen; its health should be checked now.
    pub prompt_health: bool,
}

impl FollowUp {
    const NOTHING: Self = Self { store: false, prompt_health: false };
    const STORE: Self = Self { store: true, prompt_health: false };
}

impl Core {
    /// Processes the result of an action that ran from `began` to `now`.
    pub fn take_in(&mut self, action: &Action, ended: Ended, began: Monotonic, now: Monotonic) -> FollowUp {
        match (action, ended) {
            (_, Ended::Observed(seen)) => return self.saw(seen, began, now),
            (_, Ended::Placed(placed)) => self.placed(placed, now),
            (_, Ended::Checked(checks)) => self.checked(checks, now),
            (_, Ended::Drained(drained)) => self.drained(drained, now),
            (action, Ended::Answered(answer)) => self.answered(action, answer, now),
            (Action::Effect(Effect::Install { trial, .. }), Ended::Done(result)) => {
                return self.installed(trial, result, now);
            }
            (Action::Attempt(Attempt::Verify { trial, boot, .. }), Ended::Proved(result)) => {
                return self.verified(trial, boot, result, now);
            }
            // Only `Verify` returns this result.
            (_, Ended::Proved(_)) => {}
            (Action::Effect(Effect::RollBack { strategy, by, .. }), Ended::Done(result)) => {
                return self.tried_strategy(*strategy, *by, result, now);
            }
            (Action::Effect(Effect::Start), Ended::Done(result)) => self.started(result, now),
            (Action::Attempt(Attempt::DrainOld), Ended::Done(result)) => self.drained_old(result, now),
            (action, Ended::Done(result)) => {
                if matches!(action, Action::Effect(Effect::HandOver { .. })) {
                    self.memory.handed_over = now;
                }
                if matches!(action, Action::Effect(Effect::Stop)) {
                    // As after a reboot, an order may be the next thing that needs the app started.
                    self.memory.seen_up &= result.is_err();
                    self.memory.was_stopped |= result.is_ok();
                }
                self.done(action, result, now);
            }
        }
        FollowUp::NOTHING
    }

    fn saw(&mut self, seen: Result<Observation, DriverError>, began: Monotonic, now: Monotonic) -> FollowUp {
        let seen = seen.unwrap_or_else(|error| {
            let reason = chain(&error);
            self.warn(CANNOT_OBSERVE, &reason, now);
            // An unreadable pointer is not a missing one: keep the last known value.
            let permanent = self.memory.last_permanent.clone();
            let condition = Condition::Unknown { reason: reason.clone() };
            Observation { permanent, running: Running::Unknown { reason }, condition, old_instance: None }
        });
        let unknown = matches!(seen.running, Running::Unknown { .. })
            || matches!(seen.condition, Condition::Unknown { .. });
        if unknown {
            self.memory.unknown_observations = self.memory.unknown_observations.saturating_add(1);
            let since = *self.memory.unknown_since.get_or_insert(began);
            self.backoff.failed(Kind::Observe, now);
            if self.generation.is_some() && now.since(since) < GRACE {
                self.backoff.shorten(Kind::Observe, now + OBSERVE_AGAIN_WITH_ORDER);
            }
        } else {
            self.memory.unknown_since = None;
            self.memory.unknown_observations = 0;
            self.memory.last_permanent = seen.permanent.clone();
            self.memory.seen_up |= matches!(seen.running, Running::Up { .. });
            self.backoff.succeeded(Kind::Observe);
            self.logged.remove(CANNOT_OBSERVE);
            self.memory.repair_overlapped &=
                seen.condition != Condition::Clean || seen.old_instance.is_some();
            if matches!(seen.condition, Condition::Clean | Condition::Trial) {
                self.backoff.succeeded(Kind::Repair);
            }
        }
        // One version's health says nothing about the next.
        let ran = seen.revision().cloned().and_then(|runs| self.memory.last_running.replace(runs));
        let changed = ran.is_some() && ran != self.memory.last_running;
        if changed {
            self.memory.discard_earlier_health(now);
        }
        // If the VM stopped or started during the observation, the result may be stale, and nothing else would trigger
        // another observation for a long time.
        self.observation = (began >= self.up_since).then_some((seen, began));
        self.observation_expires = now + OBSERVE_EVERY;
        self.just_observed = true;
        FollowUp { store: false, prompt_health: changed }
    }

    fn placed(&mut self, placed: Result<(), PlaceError>, now: Monotonic) {
        match placed {
            Ok(()) => {
                self.memory.placed = true;
                self.memory.cannot_fetch = None;
                self.backoff.succeeded(Kind::Place);
                self.logged.remove(CANNOT_PLACE);
                self.observation = None;
            }
            Err(error) => {
                self.warn(CANNOT_PLACE, &chain(&error), now);
                self.backoff.failed(Kind::Place, now);
                self.memory.cannot_fetch = match &error {
                    PlaceError::Fetch(_) => Some(chain(&error)),
                    PlaceError::Driver(_) => None,
                };
                if let PlaceError::Driver(cause) = &error {
                    self.memory.place_failures += 1;
                    let hopeless = matches!(cause, DriverError::Refused { .. });
                    if hopeless || self.memory.place_failures >= PLACE_ATTEMPTS {
                        self.memory.place_failed = Some(chain(&error));
                    }
                }
            }
        }
    }

    fn checked(&mut self, checks: Result<Vec<Check>, DriverError>, now: Monotonic) {
        match checks {
            Ok(checks) => {
                self.memory.checks = Some(checks);
                self.backoff.succeeded(Kind::Place);
            }
            Err(error @ (DriverError::Refused { .. } | DriverError::Failed { .. })) => {
                let remedy = "check the daemon log on this node, then plan again".to_owned();
                let result = CheckResult::Failed { reason: chain(&error), remedy };
                self.memory.checks = Some(vec![Check { name: CheckName::RUN_CHECKS, result }]);
            }
            Err(error) => {
                self.warn("preflight was interrupted; retrying", &chain(&error), now);
                self.backoff.failed(Kind::Place, now);
            }
        }
    }

    fn drained(&mut self, drained: Result<Drained, DriverError>, now: Monotonic) {
        match drained {
            Ok(Drained::Clear(boot)) => {
                self.memory.drained = Some(boot);
                self.memory.lingering = None;
                self.observation = None;
            }
            Ok(Drained::Lingering(processes)) => {
                let since = self.memory.lingering.as_ref().map_or(now, |lingering| lingering.since);
                self.memory.lingering = Some(Lingering { since, processes });
            }
            Err(error @ (DriverError::Refused { .. } | DriverError::Failed { .. })) => {
                self.memory.drain_failed = Some(quote(&error));
            }
            Err(error) => {
                self.warn("cannot drain old code; retrying", &chain(&error), now);
                self.backoff.failed(Kind::Prove, now);
                self.observation = None;
            }
        }
    }

    fn drained_old(&mut self, result: Result<(), DriverError>, now: Monotonic) {
        self.memory.old_is_idle = result.is_ok();
        if let Err(error) = result {
            self.warn("cannot count the old instance's connections; retrying", &chain(&error), now);
            self.backoff.failed(Kind::Prove, now);
            // It may have died.
            self.observation = None;
        }
    }

    fn answered(&mut self, action: &Action, answer: Result<Outcome, ContextError>, now: Monotonic) {
        let outcome = match answer {
            Ok(outcome) => outcome,
            Err(error) => {
                tracing::debug!(app = %self.app, error = chain(&error), "cannot reach the cluster; retrying");
                self.backoff.failed(Kind::Cluster, now);
                return;
            }
        };
        self.backoff.succeeded(Kind::Cluster);
        if let Err(rejection) = outcome {
            // The rejection is final: a newer order or decision is on its way to this node.
            tracing::debug!(app = %self.app, %rejection, "the cluster rejected the report");
        }
        match action {
            Action::Attempt(Attempt::Report { report, .. }) => self.memory.answered = Some(report.clone()),
            Action::Attempt(Attempt::ReportOrphan { rollout, .. }) => {
                self.memory.orphan_reported = Some(*rollout)
            }
            Action::Attempt(Attempt::Announce { observation, healthy, noted, differs }) => {
                let (observation, noted, differs) = (observation.clone(), noted.clone(), differs.clone());
                self.memory.announced = Some(Announcement { observation, healthy: *healthy, noted, differs });
            }
            _ => {}
        }
    }

    fn installed(&mut self, trial: &Trial, result: Result<(), DriverError>, now: Monotonic) -> FollowUp {
        // Regardless of the result, the same installation is retried only after a delay.
        self.backoff.failed(Kind::Effect, now);
        match result {
            Ok(()) => {
                self.memory.installed = true;
                FollowUp::NOTHING
            }
            // Once the commit is decided, the method can no longer change.
            Err(DriverError::NeedsRestart { reason }) if trial.attempt == 1 => {
                self.memory.needs_restart = Some(reason.line());
                self.entry.trial = None;
                FollowUp::STORE
            }
            // It may still succeed; the next observation will show.
            Err(error @ DriverError::TimedOut { .. }) => {
                self.warn("the installation is taking longer than expected", &chain(&error), now);
                FollowUp::NOTHING
            }
            Err(error) => {
                let accident = self.accident(trial.method, &error);
                self.memory.accident = accident;
                let progress = TrialProgress::Failed { reason: chain(&error), accident };
                self.entry.trial = Some(Trial { progress, ..trial.clone() });
                FollowUp::STORE
            }
        }
    }

    fn verified(
        &mut self,
        trial: &Trial,
        boot: &BootNonce,
        result: Result<Option<Measured>, DriverError>,
        now: Monotonic,
    ) -> FollowUp {
        match result {
            Ok(measured) => {
                self.backoff.succeeded(Kind::Prove);
                self.memory.discard_earlier_health(now);
                // Both are about an installation that is over. A restart may follow it under the same order.
                (self.memory.installed, self.memory.lingering) = (false, None);
                let progress = TrialProgress::Verified { boot_nonce: boot.clone() };
                let measured = measured.map(Box::new);
                self.entry.trial = Some(Trial { progress, measured, ..trial.clone() });
                FollowUp { store: true, prompt_health: true }
            }
            Err(error @ (DriverError::Refused { .. } | DriverError::Failed { .. })) => {
                self.memory.verify_failed = Some(quote(&error));
                self.backoff.failed(Kind::Prove, now);
                FollowUp::NOTHING
            }
            Err(error) => {
                self.warn("cannot verify the new version; retrying", &chain(&error), now);
                self.backoff.failed(Kind::Prove, now);
                self.observation = None;
                FollowUp::NOTHING
            }
        }
    }

    fn tried_strategy(
        &mut self,
        strategy: RollbackStrategy,
        by: Authority,
        result: Result<(), DriverError>,
        now: Monotonic,
    ) -> FollowUp {
        let fallback = match by {
            Authority::Order(_) => self.entry.rollback.as_mut().map(|back| &mut back.fallback),
            Authority::Orphan(_) => self.entry.orphan.as_mut().map(|orphan| &mut orphan.fallback),
        };
        let Some(fallback) = fallback else { return FollowUp::NOTHING };
        self.memory.restarted_old = strategy == RollbackStrategy::Restart
            && matches!(
                result,
                Ok(())
                    | Err(DriverError::Failed { .. }
                        | DriverError::TimedOut { .. }
                        | DriverError::VmGone { .. })
            );
        match result {
            Ok(()) => {
                fallback.ended = true;
                // A version that crashes after starting must not be restarted without a delay.
                if fallback.tried.iter().any(|tried| tried.strategy == strategy) {
                    self.backoff.failed(Kind::Effect, now);
                }
                // If this is not stored, the next daemon treats the strategy as interrupted, and observes the node. That
                // is harmless unless an earlier ledger was lost, in which case it would restart the app.
                FollowUp { store: self.entry.lost_up_to.is_some(), ..FollowUp::NOTHING }
            }
            // The strategy never started. Treating it as interrupted would skip a relup down, and the next strategy
            // would restart the app.
            Err(error) if error.is_transient() && self.memory.strategy_refusals < STRATEGY_ATTEMPTS => {
                tracing::warn!(app = %self.app, rung = %strategy, error = chain(&error), "rollback refused; retrying");
                fallback.begun = None;
                self.memory.strategy_refusals += 1;
                self.backoff.failed(Kind::Effect, now);
                FollowUp::NOTHING
            }
            Err(error) => {
                let reason = chain(&error);
                tracing::warn!(app = %self.app, rung = %strategy, reason, "rollback strategy failed");
                fallback.begun = None;
                fallback.tried.push(TriedStrategy { strategy, reason });
                if !fallback.is_exhausted(strategy) {
                    self.backoff.failed(Kind::Effect, now);
                }
                FollowUp::STORE
            }
        }
    }

    /// Why any other release would have hit the same error, or `None` if the release may be the cause.
    fn accident(&self, method: Method, error: &DriverError) -> Option<Accident> {
        let is_opaque = method != Method::Hot && matches!(self.spec.service, ServiceKind::Systemd { .. });
        match error {
            error if error.is_transient() => Some(Accident::Host),
            DriverError::Refused { .. } | DriverError::NeedsRestart { .. } => Some(Accident::NotBegun),
            error => Accident::from_message(&chain(error)).or(is_opaque.then_some(Accident::Unexplained)),
        }
    }

    /// A start is treated as failed until the app has stayed up for a while.
    fn started(&mut self, result: Result<(), DriverError>, now: Monotonic) {
        self.backoff.failed(Kind::Start, now);
        self.memory.start_failures = self.memory.start_failures.saturating_add(1);
        if let Err(error) = result {
            self.memory.accident = self.accident(Method::Restart, &error);
            self.error(CANNOT_START, &chain(&error), now);
        }
    }

    /// Delays the next attempt even after a success: if the same effect is needed again, it did not last.
    fn done(&mut self, action: &Action, result: Result<(), DriverError>, now: Monotonic) {
        self.backoff.failed(Kind::of(action), now);
        if let Action::Effect(Effect::Repair { overlaps, .. }) = *action {
            // The repair may have removed the obstacle.
            self.memory.place_failed = None;
            self.memory.repair_overlapped = overlaps;
            if overlaps {
                self.memory.discard_earlier_health(now);
            }
        }
        if matches!(action, Action::Effect(Effect::Replace { .. })) {
            self.memory.discard_earlier_health(now);
        }
        self.memory.stays_stopped |= result.is_ok() && matches!(action, Action::Effect(Effect::Stop));
        self.memory.retired |= result.is_ok() && matches!(action, Action::Effect(Effect::Retire { .. }));
        let problem = match action {
            Action::Effect(Effect::Commit { .. }) => "cannot make the release permanent; retrying",
            Action::Effect(Effect::Repair { .. }) => "cannot repair the app; retrying",
            Action::Effect(Effect::Replace { .. }) => "cannot replace the stuck instance",
            Action::Effect(Effect::HandOver { .. }) => "cannot switch traffic; retrying",
            Action::Effect(Effect::SwapSlots | Effect::EndOld) => "cannot stop the second instance; retrying",
            _ => "cannot stop the app; retrying",
        };
        match result {
            Ok(()) => drop(self.logged.remove(problem)),
            Err(error) => self.error(problem, &chain(&error), now),
        }
    }
}

/// For errors from a running VM, whose message is complete.
fn quote(error: &DriverError) -> Cause {
    let accident =
        if error.is_transient() { Some(Accident::Host) } else { Accident::from_message(&chain(error)) };
    Cause::Quoted { words: chain(error), accident }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::ledger::{LedgerEntry, Rollback, RollbackProgress};
    use crate::driver::{Liveness, Transition};
    use crate::ids::Generation;
    use crate::samples::{node, spec, version};

    /// An agent that has begun to roll back by restart, and that action.
    fn restarting(lost_up_to: Option<Generation>) -> (Core, Action) {
        let strategy = RollbackStrategy::Restart;
        let fallback = RollbackProgress { begun: Some(strategy), ..RollbackProgress::default() };
        let transition = Transition {
            from: Some(version("0.1.0").into()),
            to: version("0.2.0").into(),
            method: Method::Restart,
            operation: "restart".to_owned(),
            hot: Default::default(),
        };
        let rollback = Some(Rollback { generation: Generation(3), fallback: fallback.clone() });
        let entry = LedgerEntry { lost_up_to, rollback, ..LedgerEntry::default() };
        let core =
            Core::new(node(1), spec(), "boot".to_owned(), entry, Liveness::Unknown, Monotonic::default());
        let by = Authority::Order(Generation(3));
        (core, Effect::RollBack { transition, strategy, fallback, by, unhealthy: false }.into())
    }

    #[test]
    fn a_successful_strategy_is_stored_only_after_a_lost_ledger() {
        let now = Monotonic::default();
        for (lost_up_to, expected) in [(None, FollowUp::NOTHING), (Some(Generation(3)), FollowUp::STORE)] {
            let (mut core, action) = restarting(lost_up_to);
            assert_eq!(core.take_in(&action, Ended::Done(Ok(())), now, now), expected);
        }
    }

    #[test]
    fn a_refused_strategy_is_retried_for_a_while_and_a_failed_one_is_not() {
        let now = Monotonic::default();
        let full = || DriverError::Io {
            what: "restart back",
            path: "/opt/shop".into(),
            source: std::io::ErrorKind::StorageFull.into(),
        };
        let tried = |core: &Core| core.ledger().rollback.as_ref().unwrap().fallback.tried.len();

        let (mut refused, action) = restarting(None);
        for _ in 0..STRATEGY_ATTEMPTS {
            assert_eq!(refused.take_in(&action, Ended::Done(Err(full())), now, now), FollowUp::NOTHING);
            assert_eq!(tried(&refused), 0);
        }
        assert_eq!(refused.take_in(&action, Ended::Done(Err(full())), now, now), FollowUp::STORE);
        assert_eq!(tried(&refused), 1);

        let (mut failed, action) = restarting(None);
        let gone = Err(DriverError::VmGone { what: "restart back" });
        assert_eq!(failed.take_in(&action, Ended::Done(gone), now, now), FollowUp::STORE);
        assert_eq!(tried(&failed), 1);
    }
}
