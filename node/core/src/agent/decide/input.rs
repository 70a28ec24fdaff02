//! What a decision is based on, and the helpers that all decisions share.

use crate::agent::action::{Action, Attempt, Effect, WaitingFor};
use crate::agent::ledger::{LedgerEntry, Trial, TrialProgress};
use crate::agent::memory::{Announcement, Memory};
use crate::clock::Monotonic;
use crate::driver::{Condition, Liveness, Method, Observation, Revision, Running, Transition};
use crate::gates::{Judgement, Rejoin};
use crate::health::{Health, Verdict};
use crate::ids::{BootNonce, Generation, NodeId};
use crate::instance::{GRACE, InstanceState};
use crate::spec::{AppSpec, GateAction};
use crate::state::app::failing::Failing;
use crate::state::app::shortfall::Shortfall;
use crate::state::app::{App, Assignment, Instance};
use crate::state::command::{Report, RolloutNotes};
use crate::state::release::RevisionId;
use crate::state::rollout::finding::{Finding, Observed};
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Failure, Notes, Phase, Rollout, Step, Turn};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub node: NodeId,
    pub app: &'a App,
    pub instance: &'a Instance,
    /// The rollout of the node's current order.
    pub rollout: Option<&'a Rollout>,
    /// What was started on this host.
    pub ledger: &'a LedgerEntry,
    pub memory: &'a Memory,
    /// Taken after the last effect and the last change of liveness.
    pub observation: Option<&'a Observation>,
    /// When the observation started.
    pub observed_at: Option<Monotonic>,
    /// Pushed by the driver.
    pub liveness: &'a Liveness,
    pub health: &'a Health,
    pub state: InstanceState,
    /// The gates' latest judgement, which may be about an earlier rollout.
    pub judgement: Option<&'a Judgement>,
    /// Whether a VM has connected to its peers. It too may be about an earlier rollout.
    pub rejoin: Option<&'a Rejoin>,
    /// Time since the last message from a leader that had proved its quorum.
    pub contact_age: Duration,
    /// Settings that have changed on this host since the VM started.
    pub differs: &'a BTreeSet<String>,
    /// The app is stopped or being removed, and shares its release root with another app.
    pub shares_root: bool,
    /// The app is deliberately down, and a catch-up is about to replace the version that it would start with.
    pub waits_for_catch_up: bool,
    /// This host may not start the app now, because that takes a lease.
    pub lacks_lease: bool,
    /// Identifies this boot of the host.
    pub host_boot: &'a str,
    pub now: Monotonic,
}

/// Ends a wait no later than `due`.
pub(crate) fn no_later(action: Action, due: Option<Monotonic>) -> Action {
    match action {
        Action::Wait { until, reason } => Action::Wait { until: until.into_iter().chain(due).min(), reason },
        action => action,
    }
}

/// The observation, unless it could not determine what is running.
pub(crate) fn known<'a>(input: &Input<'a>) -> Option<&'a Observation> {
    input.observation.filter(|seen| {
        let is_unknown = matches!(seen.running, Running::Unknown { .. })
            || matches!(seen.condition, Condition::Unknown { .. });
        !is_unknown || seen.without_relupd().is_some()
    })
}

/// The number of consecutive unknown observations after which the agent stops waiting for a better one.
const OBSERVATIONS: u32 = 5;

/// The time that a VM gets to reconnect. Until it does, observations end at once, and it redials only once a second.
const RECONNECTS_WITHIN: Duration = Duration::from_secs(5);

/// Whether observing again is unlikely to tell what is running. False until the first observation after an effect.
pub(crate) fn stays_unknown(input: &Input<'_>) -> bool {
    let patience = if matches!(input.state, InstanceState::Hung { .. }) { GRACE } else { RECONNECTS_WITHIN };
    let is_lasting = input.memory.unknown_observations >= OBSERVATIONS && unknown_for(input) >= patience;
    input.observation.is_some() && known(input).is_none() && is_lasting
}

/// How long it has been impossible to tell what is running. A hang may have begun before this agent first looked.
pub(crate) fn unknown_for(input: &Input<'_>) -> Duration {
    let observed = input.memory.unknown_since.map_or(Duration::ZERO, |since| input.now.since(since));
    match input.state {
        InstanceState::Hung { silent_for } => observed.max(silent_for),
        _ => observed,
    }
}

/// The observation of a process whose grace is spent, so that it may be replaced.
pub(crate) fn unresponsive<'a>(input: &Input<'a>) -> Option<&'a Observation> {
    if known(input).is_none() && unknown_for(input) >= GRACE { input.observation } else { None }
}

pub(crate) const fn up(running: &Running) -> Option<(&Revision, &BootNonce)> {
    match running {
        Running::Up { version, boot_nonce } => Some((version, boot_nonce)),
        Running::Down | Running::Unknown { .. } => None,
    }
}

/// The number of failed starts or installations after which the node has failed.
pub(crate) const STARTS: u32 = 3;

pub(crate) const fn wait(reason: WaitingFor) -> Action {
    Action::Wait { until: None, reason }
}

/// This node's latest order, and what the cluster knows about its progress.
#[derive(Clone, Debug)]
pub(crate) struct Ordered<'a> {
    pub(crate) assignment: &'a Assignment,
    pub(super) from: Option<Revision>,
    pub(super) to: Revision,
    pub(crate) rollout: Option<&'a Rollout>,
    pub(crate) spec: &'a AppSpec,
    pub(super) step: Option<&'a Step>,
    /// How the app was failing on this node before the rollout.
    pub(super) failing: Option<Failing>,
    answered: Option<&'a Report>,
}

impl<'a> Ordered<'a> {
    pub(crate) fn of(input: &Input<'a>) -> Option<Self> {
        let assignment = input.instance.assignment.as_ref()?;
        let rollout = input.rollout.filter(|rollout| rollout.id == assignment.rollout);
        let progress = rollout.and_then(|rollout| rollout.nodes.get(&input.node));
        Some(Self {
            assignment,
            from: assignment.from.as_ref().map(RevisionId::revision),
            to: assignment.to.revision(),
            rollout,
            spec: rollout.map_or(&input.app.spec, |rollout| &rollout.spec),
            step: progress.map(|node| &node.step),
            failing: progress.and_then(|node| node.failing),
            answered: input.memory.answered.as_ref(),
        })
    }

    /// Whether the rollout is still running, as far as this node knows.
    pub(crate) fn is_live(&self) -> bool {
        self.rollout.is_some_and(|rollout| !rollout.phase.is_terminal())
    }

    /// Whether the rollout also upgrades a node whose app is failing.
    pub(crate) fn accepts_failing(&self) -> bool {
        self.rollout.is_some_and(|rollout| rollout.failing_first)
    }

    pub(super) fn is_rollback(&self) -> bool {
        self.rollout.is_some_and(|rollout| rollout.plan.purpose == Purpose::Rollback)
    }

    pub(super) fn allows_downtime(&self) -> bool {
        self.rollout.is_some_and(|rollout| rollout.plan.exemptions.allows_downtime)
    }

    /// Whether failed health checks do not fail the node, because an operator prefers downtime to the newer release.
    pub(super) fn accepts_unhealthy(&self) -> bool {
        self.is_rollback() && self.allows_downtime()
    }

    /// The time since which this boot has passed its health checks, or has failed them in a rollout that accepts that.
    pub(super) fn passes_since(&self, input: &Input<'_>, boot: &BootNonce) -> Option<Monotonic> {
        let from = input.memory.health_from;
        match input.health.of(boot, from) {
            Verdict::Unhealthy { .. } if self.accepts_unhealthy() => Some(from),
            Verdict::Unhealthy { .. } | Verdict::Healthy { .. } | Verdict::Unknown => {
                input.health.proves(boot, from).map(|since| since.max(from))
            }
        }
    }

    /// Whether the node may replace a VM that does not respond. It may have hung just before the order arrived.
    pub(super) fn may_replace_hung_vm(&self) -> bool {
        self.failing.is_some() || self.rollout.is_some_and(|rollout| rollout.watches_peers)
    }

    /// Why `min_healthy` does not allow stopping this node's instance. The leader has checked only the planned method.
    pub(super) fn shortfall(&self, input: &Input<'_>) -> Option<Shortfall> {
        self.rollout?.shortfall_of_fallback(input.app, input.node)
    }

    /// Whether `CommitDecided` is applied here and the rollout has not halted since.
    pub(crate) fn is_decided(&self) -> bool {
        self.rollout.is_some_and(|rollout| matches!(rollout.phase, Phase::Committing { decided: true }))
    }

    pub(crate) const fn generation(&self) -> Generation {
        self.assignment.generation
    }

    /// The first order in this rollout that put this node on trial.
    pub(crate) fn touched(&self, input: &Input<'_>) -> Option<Generation> {
        self.rollout?.nodes.get(&input.node)?.touched
    }

    pub(crate) const fn from(&self) -> Option<&Revision> {
        self.from.as_ref()
    }

    pub(crate) const fn to(&self) -> &Revision {
        &self.to
    }

    /// Whether the app was healthy on `from` before this rollout installed anything.
    pub(crate) fn was_healthy(&self, input: &Input<'_>) -> bool {
        if let Some(trial) = input.ledger.trial_of(self.assignment.rollout) {
            return trial.was_healthy;
        }
        let runs = known(input).and_then(|seen| up(&seen.running));
        runs.filter(|(version, _)| Some(*version) == self.from()).is_some_and(|(_, boot)| {
            matches!(input.health.of(boot, Monotonic::default()), Verdict::Healthy { .. })
        })
    }

    /// Whether the app is healthy nowhere, and has become unhealthy on a node that this rollout has not changed. The
    /// cause is then outside of this VM, and a new one would fail in the same way.
    pub(super) fn is_failure_shared(&self, input: &Input<'_>) -> bool {
        let mut nodes = self.rollout.iter().flat_map(|rollout| &rollout.nodes);
        let fails_unchanged = nodes.any(|(node, progress)| {
            let failing = input.app.instances.get(node).and_then(|instance| instance.failing());
            progress.touched.is_none() && progress.failing.is_none() && failing == Some(Failing::Unhealthy)
        });
        // A rollout skips a dead node, whose last report may have been that it is healthy.
        let has_healthy_peer =
            self.rollout.iter().flat_map(|rollout| &rollout.nodes).any(|(node, progress)| {
                let is_healthy = input.app.instances.get(node).is_some_and(|peer| peer.healthy == Some(true));
                *node != input.node && is_healthy && !matches!(progress.step, Step::Skipped { .. })
            });
        fails_unchanged && !has_healthy_peer
    }

    /// The first attempt to install this order's release. `boot` is the VM boot before it.
    pub(crate) fn trial(&self, input: &Input<'_>, boot: Option<&BootNonce>) -> Trial {
        Trial {
            rollout: self.assignment.rollout,
            generation: self.generation(),
            attempt: 1,
            crashes: 0,
            method: self.assignment.method,
            boot_before: boot.cloned(),
            was_healthy: self.was_healthy(input),
            host_boot: input.host_boot.to_owned(),
            progress: TrialProgress::Begun,
            measured: None,
        }
    }

    /// A driver step for this order. The operation id contains the generation, so that a repeated step
    /// attaches to the first one, even after a crash.
    pub(crate) fn transition(&self, method: Method, what: &str) -> Transition {
        Transition {
            from: self.from().cloned(),
            to: self.to().clone(),
            method,
            operation: format!("{}-{}-{what}", self.spec.name, self.generation()),
            hot: self.spec.upgrade.hot_options(),
        }
    }

    /// Returns `action` if the node has its turn, or else asks or waits for the turn. Taking the running app down needs one.
    pub(crate) fn in_turn(&self, action: Action) -> Action {
        match self.step.and_then(Step::turn) {
            Some(Turn::Given) => action,
            Some(Turn::NotAsked) => self.report(Report::AskTurn),
            Some(Turn::Asked) => wait(WaitingFor::Turn),
            // Already reported; the leader decides what follows.
            None => wait(WaitingFor::Order),
        }
    }

    /// Like `in_turn`, for an app that may already be down. That needs no turn, but a service manager may be starting
    /// the app at this moment. So a node without a turn starts the app, which stops nothing, until it is clear that the
    /// app does not stay up.
    pub(crate) fn in_turn_or_down(&self, input: &Input<'_>, seen: &Observation, action: Action) -> Action {
        if seen.running != Running::Down || seen.old_instance.is_some() {
            return self.in_turn(action);
        }
        let has_turn = self.step.and_then(Step::turn) == Some(Turn::Given);
        let can_start = input.app.running && seen.permanent.is_some() && !seen.condition.is_torn();
        let starts = can_start && input.memory.start_failures < STARTS;
        if starts && !has_turn { Effect::Start.into() } else { action }
    }

    pub(crate) fn report(&self, report: Report) -> Action {
        Attempt::Report { generation: self.generation(), report }.into()
    }

    pub(crate) fn fail(&self, failure: Failure) -> Action {
        self.report(Report::Failed { failure })
    }

    pub(crate) const fn reported_prepared(&self) -> bool {
        matches!(self.answered, Some(Report::Prepared { .. } | Report::PrepareFailed { .. }))
            || matches!(
                self.step,
                Some(Step::Prepared { .. } | Step::PrepareFailed { .. } | Step::Skipped { .. })
            )
    }

    /// Whether the node reported that it cannot fetch. Reads the state, because the last report may be outdated.
    pub(crate) const fn reported_cannot_fetch(&self) -> bool {
        matches!(self.step, Some(Step::Preparing { cannot_fetch: Some(_), .. }))
    }

    pub(crate) const fn reported_failed(&self) -> bool {
        matches!(self.answered, Some(Report::Failed { .. })) || matches!(self.step, Some(Step::Failed { .. }))
    }

    /// Whether this VM boot was reported healthy.
    pub(crate) fn reported_healthy(&self, boot: &BootNonce) -> bool {
        matches!(self.answered, Some(Report::Healthy { boot_nonce }) if boot_nonce == boot)
            || matches!(self.step, Some(Step::Healthy { boot_nonce }) if boot_nonce == boot)
    }

    pub(crate) fn reported_ready(&self, boot: &BootNonce) -> bool {
        matches!(self.answered, Some(Report::ReadyToCommit { boot_nonce }) if boot_nonce == boot)
            || matches!(self.step, Some(Step::ReadyToCommit { boot_nonce }) if boot_nonce == boot)
    }

    pub(crate) const fn reported_committed(&self) -> bool {
        matches!(self.answered, Some(Report::Committed)) || matches!(self.step, Some(Step::Committed))
    }

    pub(crate) const fn reported_reverted(&self) -> bool {
        matches!(self.answered, Some(Report::Reverted { .. } | Report::RevertFailed { .. }))
            || matches!(self.step, Some(Step::Reverted { .. } | Step::RevertFailed { .. }))
    }

    /// Whether the cluster has this report.
    pub(crate) fn said(&self, report: &Report) -> bool {
        self.answered == Some(report)
    }
}

/// Reports the observation if it differs from the cluster's.
pub(crate) fn announce(input: &Input<'_>) -> Option<Action> {
    match input.observation {
        None => Some(Attempt::Observe.into()),
        Some(seen) => announcement(input, seen),
    }
}

pub(crate) fn announcement(input: &Input<'_>, seen: &Observation) -> Option<Action> {
    announcement_with(input, seen, None)
}

/// Reports a changed observation, and what the gates have observed unless the cluster already has that. The latter changes
/// with every sample, so it is reported only once.
pub(crate) fn announcement_with(
    input: &Input<'_>,
    seen: &Observation,
    observed: Option<Observed>,
) -> Option<Action> {
    let is_ours = known(input).is_some_and(|seen| seen.without_relupd().is_none());
    // A hung VM passes a TCP check, but must not count toward `min_healthy`.
    let is_hung = matches!(input.state, InstanceState::Hung { .. });
    let flag = if is_hung { Some(false) } else { input.health.flag() };
    let healthy = if is_ours { flag } else { None };
    let noted = noted(input, observed);
    let differs = input.differs.clone();
    let instance = input.instance;
    let known = instance.observed.as_ref() == Some(seen)
        && instance.healthy == healthy
        && instance.differs == differs;
    let announcement = Announcement { observation: seen.clone(), healthy, noted, differs };
    if (known && announcement.noted.is_none()) || input.memory.announced.as_ref() == Some(&announcement) {
        return None;
    }
    let Announcement { observation, healthy, noted, differs } = announcement;
    Some(Attempt::Announce { observation, healthy, noted, differs }.into())
}

/// Notes on this node's part of the rollout, if they differ from the cluster's.
fn noted(input: &Input<'_>, observed: Option<Observed>) -> Option<Box<RolloutNotes>> {
    let rollout = input.rollout?;
    let known = &rollout.nodes.get(&input.node)?.notes;
    let measured = input.ledger.trial_of(rollout.id).and_then(|trial| trial.measured.as_deref());
    let lingering = input.memory.lingering.as_ref();
    let judgement = input.judgement.filter(|judgement| judgement.rollout == rollout.id);
    // This node's copy of the state may lag behind its own announcement.
    let announced = input.memory.announced.as_ref().and_then(|announced| announced.noted.as_deref());
    let announced =
        announced.filter(|noted| noted.rollout == rollout.id).and_then(|noted| noted.notes.observed);
    // A node may fail after its bake. That judgement is final, so it too is reported only once.
    let at_failure =
        judgement.filter(|judgement| judgement.failure.is_some()).and_then(|judgement| judgement.observed);
    let mut warnings = judgement.map_or(&known.warnings, |judgement| &judgement.warnings).clone();
    if let Some(rejoin) = input.rejoin.filter(|rejoin| rejoin.rollout == rollout.id) {
        warnings.retain(|warning| !matches!(warning, Finding::Unconnected { .. }));
        if rollout.rejoin_gate() == GateAction::Warn {
            warnings.extend(rejoin.finding.clone());
        }
    }
    let exercise = judgement.and_then(|judgement| judgement.exercise.as_ref());
    let notes = Notes {
        exercise: exercise
            .filter(|_| rollout.acts_as_canary(input.node))
            .or(known.exercise.as_ref())
            .cloned(),
        measured: measured.or(known.measured.as_ref()).cloned(),
        old_code: lingering.map(|lingering| lingering.processes.clone()).unwrap_or_default(),
        warnings,
        observed: at_failure.or(known.observed).or(announced).or(observed),
    };
    (notes != *known).then(|| Box::new(RolloutNotes { rollout: rollout.id, notes }))
}

/// The observation of a running VM whose version is unknown because of repairable damage to RELEASES or the loaded
/// modules. If the VM is merely unresponsive, the node waits.
pub(crate) fn repairable<'a>(input: &Input<'a>) -> Option<&'a Observation> {
    let is_up = matches!(input.liveness, Liveness::Up { .. });
    input.observation.filter(|seen| {
        is_up && !matches!(seen.condition, Condition::Unknown { .. }) && seen.condition.is_torn()
    })
}
