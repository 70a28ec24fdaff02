//! The state machine of one app's agent: what it knows, what it does next, and how results update it. It reads no clock
//! and does no I/O. `work.rs` sequences confirming, recording and acting.

#[cfg(test)]
mod tests;

use super::action::{Action, Attempt, Authority, Effect};
use super::decide::{Input, activity, announce_seen, decide};
use super::ledger::{LedgerEntry, TrialProgress};
use super::memory::{Announcement, Backoff, Kind, Memory};
use crate::clock::Monotonic;
use crate::driver::{Liveness, Observation, Running};
use crate::gates::{Activity, Judgement, Rejoin};
use crate::health::Health;
use crate::ids::{AppName, Generation, NodeId};
use crate::instance::{Contact, InstanceState};
use crate::rollout::plan::missed;
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::app::{App, Assignment, Instance};
use crate::state::command::RolloutNotes;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Phase, Turn};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often the app is observed, so that drift is detected even without an order.
pub const OBSERVE_EVERY: Duration = Duration::from_secs(30);

/// How often the decision is reevaluated while a task runs, because time alone can change it.
pub const REDECIDE_EVERY: Duration = Duration::from_secs(1);

/// An app that stays up for this long has started successfully, so its next start is not delayed.
const STAYS_UP: Duration = Duration::from_secs(30);

/// How long a silent leader still counts as present. Longer than an election, and than the interval between quorum checks.
const LEADER_SILENT_AFTER: Duration = Duration::from_secs(60);

/// A persistent problem is logged again after this time, so that it appears near the end of the log.
const LOG_AGAIN_AFTER: Duration = Duration::from_secs(3600);

/// How long a running effect may continue after a newer order arrives.
pub const INTERRUPT_GRACE: Duration = Duration::from_secs(30);

pub(super) const CANNOT_OBSERVE: &str = "cannot observe the app; retrying";
pub(super) const CANNOT_PLACE: &str = "cannot place the release; retrying";
pub(super) const CANNOT_START: &str = "cannot start the app; retrying";

#[derive(Debug)]
pub struct Core {
    pub(super) app: AppName,
    pub(super) entry: LedgerEntry,
    pub(super) memory: Memory,
    pub(super) backoff: Backoff,
    /// With the time at which it began.
    pub(super) observation: Option<(Observation, Monotonic)>,
    /// Counted from its end, or a slow observation would be too old on arrival.
    pub(super) observation_expires: Monotonic,
    /// The last reason that was logged for each problem, and when.
    pub(super) logged: BTreeMap<&'static str, (String, Monotonic)>,
    /// The last `node repair` that this agent knows of.
    repair: u64,
    /// The agent's last action was an observation, and it has not waited since.
    pub(super) just_observed: bool,
    node: NodeId,
    pub(super) spec: AppSpec,
    host_boot: String,
    liveness: Liveness,
    pub(super) up_since: Monotonic,
    pub(super) generation: Option<Generation>,
    /// When that order arrived. Only later observations are valid for it.
    ordered_at: Monotonic,
    /// Whether this node has its turn under that order.
    in_turn: bool,
}

/// All of the agent's inputs at one point in time.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// As applied on this node.
    pub state: Arc<ClusterState>,
    pub health: Health,
    pub judgement: Option<Arc<Judgement>>,
    pub rejoin: Option<Rejoin>,
    pub liveness: Liveness,
    pub vm_contact: Contact,
    /// Time since the last message from a leader that had proved its quorum.
    pub contact_age: Duration,
    /// Settings that have changed on this host since the VM started.
    pub differs: BTreeSet<String>,
    /// Whether this host's [`Permit`](crate::lease::Permit) allows the app to run.
    pub has_permit: bool,
    pub now: Monotonic,
}

impl Snapshot {
    #[must_use]
    pub fn instance_state(&self) -> InstanceState {
        InstanceState::of(&self.liveness, self.vm_contact, &self.health)
    }
}

/// How to carry out the next action now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scheduled {
    /// Do nothing until an input changes, but no later than `until`.
    Rest { until: Option<Monotonic> },
    /// Cancel it as soon as the decision changes.
    Attempt(Attempt),
    /// Write it to the ledger first, and let it finish.
    Effect(Effect),
}

impl Core {
    /// Creates an agent from the ledger found on disk.
    #[must_use]
    pub fn new(
        node: NodeId,
        spec: AppSpec,
        host_boot: String,
        entry: LedgerEntry,
        liveness: Liveness,
        now: Monotonic,
    ) -> Self {
        Self {
            app: spec.name.clone(),
            entry,
            memory: Memory::new(now),
            backoff: Backoff::default(),
            observation: None,
            observation_expires: now,
            logged: BTreeMap::new(),
            repair: 0,
            just_observed: false,
            node,
            spec,
            host_boot,
            liveness,
            up_since: now,
            generation: None,
            ordered_at: now,
            in_turn: false,
        }
    }

    #[must_use]
    pub const fn ledger(&self) -> &LedgerEntry {
        &self.entry
    }

    /// Whether the app must be opened again for its spec. A spec does not change during a rollout, but it may be applied in
    /// the same step in which one starts.
    #[must_use]
    pub fn spec_changed(&self, state: &ClusterState) -> bool {
        let differs = |app: &App| {
            // Files are placed as the app's user, which can be corrected until something is installed.
            let has_other_user =
                app.spec.user != self.spec.user && self.instance(state).is_some_and(Instance::is_empty);
            // Settings take effect only with a rollout.
            has_other_user || (app.spec != self.spec && app.spec.with_settings_of(&self.spec) != self.spec)
        };
        let is_preparing = |id| state.rollout(id).is_ok_and(|rollout| rollout.phase == Phase::Preparing);
        state.apps.get(&self.app).is_some_and(|app| app.rollout.is_none_or(is_preparing) && differs(app))
    }

    #[must_use]
    pub fn order<'a>(&self, state: &'a ClusterState) -> Option<&'a Assignment> {
        self.instance(state)?.assignment.as_ref()
    }

    fn instance<'a>(&self, state: &'a ClusterState) -> Option<&'a Instance> {
        state.apps.get(&self.app)?.instances.get(&self.node).map(Arc::as_ref)
    }

    /// Applies changed inputs and discards the state that they make obsolete.
    pub fn refresh(&mut self, snapshot: &Snapshot) {
        if snapshot.now >= self.observation_expires {
            self.observation = None;
        }
        self.follow_inputs(snapshot);
    }

    /// Whether a running action should continue. The observation that it is based on does not expire meanwhile: on a
    /// slow host, the action would be canceled and start from nothing, again and again (S15).
    #[must_use]
    pub fn continues(&mut self, running: &Action, snapshot: &Snapshot) -> bool {
        let order = self.generation;
        self.follow_inputs(snapshot);
        // An app that keeps crashing invalidates every observation, and must still get its fix.
        let outlasts_vm = order == self.generation
            && matches!(running, Action::Attempt(Attempt::Place { .. } | Attempt::Preflight { .. }));
        self.next(snapshot)
            .is_some_and(|next| next == *running || (outlasts_vm && next == Attempt::Observe.into()))
    }

    fn follow_inputs(&mut self, snapshot: &Snapshot) {
        let now = snapshot.now;
        if snapshot.liveness != self.liveness {
            self.liveness = snapshot.liveness.clone();
            self.up_since = now;
            self.observation = None;
        }
        let instance = self.instance(&snapshot.state);
        let generation =
            instance.and_then(|instance| instance.assignment.as_ref()).map(|order| order.generation);
        if generation != self.generation {
            self.generation = generation;
            self.ordered_at = now;
            self.backoff.clear();
            self.logged.clear();
        }
        let ends = snapshot.state.apps.get(&self.app).is_some_and(|app| app.ends_on(self.node));
        self.memory.retired &= ends;
        let repair = instance.map_or(0, |instance| instance.repair);
        if repair != self.repair {
            self.repair = repair;
            // The operator who requested the repair needs to see why it fails.
            self.logged.clear();
        }
        self.observation.take_if(|(_, at)| *at < self.ordered_at);
        self.in_turn = self.turn_of(&snapshot.state) == Some(Turn::Given);
        self.memory.switch_order(generation);
        self.memory.has_lacked_lease |= generation.is_some() && !snapshot.has_permit;
        let noted = |sent: &RolloutNotes| {
            let rollout = snapshot.state.rollout(sent.rollout).ok();
            let progress = rollout.and_then(|rollout| rollout.nodes.get(&self.node));
            progress.is_none_or(|progress| progress.notes == sent.notes)
        };
        let applied = |sent: &mut Announcement| {
            let seen = |now: &Instance| {
                now.observed.as_ref() == Some(&sent.observation)
                    && now.healthy == sent.healthy
                    && now.differs == sent.differs
            };
            instance.is_some_and(seen) && sent.noted.as_deref().is_none_or(noted)
        };
        self.memory.announced.take_if(applied);
        let should_run = snapshot.state.apps.get(&self.app).is_none_or(|app| app.running);
        if self.memory.stays_stopped && should_run {
            // The app was stopped by order, so neither that stop nor the preceding start is a failure.
            self.memory.stays_stopped = false;
            self.memory.start_failures = 0;
            self.backoff.succeeded(Kind::Start);
            self.backoff.succeeded(Kind::Effect);
        }
        if let Liveness::Up { boot_nonce } = &self.liveness {
            let verified = self.entry.trial.as_ref().map(|trial| &trial.progress);
            let is_verified =
                matches!(verified, Some(TrialProgress::Verified { boot_nonce: boot }) if boot == boot_nonce);
            self.memory.boot_seen |= is_verified;
            self.memory.seen_up = true;
            self.memory.was_stopped &= !should_run;
            if now.since(self.up_since) >= STAYS_UP {
                self.memory.start_failures = 0;
                self.logged.remove(CANNOT_START);
                self.backoff.succeeded(Kind::Start);
            }
        }
    }

    fn input<'a>(&'a self, snapshot: &'a Snapshot) -> Option<Input<'a>> {
        let app = snapshot.state.apps.get(&self.app)?;
        let instance = app.instances.get(&self.node)?;
        let rollout =
            instance.assignment.as_ref().and_then(|order| snapshot.state.rollout(order.rollout).ok());
        Some(Input {
            node: self.node,
            app,
            instance,
            rollout,
            ledger: &self.entry,
            memory: &self.memory,
            observation: self.observation.as_ref().map(|(seen, _)| seen),
            observed_at: self.observation.as_ref().map(|(_, at)| *at),
            liveness: &self.liveness,
            state: snapshot.instance_state(),
            health: &snapshot.health,
            judgement: snapshot.judgement.as_deref(),
            rejoin: snapshot.rejoin.as_ref(),
            contact_age: snapshot.contact_age,
            differs: &snapshot.differs,
            shares_root: snapshot.state.leaves_root_alone(app, self.node),
            waits_for_catch_up: self.waits_for_catch_up(snapshot, app, instance),
            lacks_lease: !snapshot.has_permit
                || (app.is_singleton() && !app.placement.leases.contains_key(&self.node)),
            host_boot: &self.host_boot,
            now: snapshot.now,
        })
    }

    /// What the app's samples mean now.
    #[must_use]
    pub fn activity(&self, snapshot: &Snapshot) -> Activity {
        let own = self.input(snapshot).map(|input| activity(&input)).unwrap_or_default();
        own.in_rollout(&snapshot.state, &self.app, self.node)
    }

    /// The next action, or `None` if the app is not placed on this node.
    #[must_use]
    pub fn next(&self, snapshot: &Snapshot) -> Option<Action> {
        let input = self.input(snapshot)?;
        let action = decide(&input);
        let kind = Kind::of(&action);
        // While an action is delayed, use the time to report the observation, e.g. that the app does not start.
        // Reporting must never delay anything else, or an agent without contact would stop observing and starting the
        // app.
        let waits = kind != Kind::Cluster && self.backoff.blocked(kind, snapshot.now).is_some();
        Some(if waits { announce_seen(&input).unwrap_or(action) } else { action })
    }

    /// Whether the app stays down until this node has caught up. The old version must not serve again, because a task may
    /// have migrated its database. After a crash or without a leader, availability takes priority.
    fn waits_for_catch_up(&self, snapshot: &Snapshot, app: &App, instance: &Instance) -> bool {
        let state = &snapshot.state;
        let is_back = instance.settled.is_none() || self.memory.was_stopped;
        let seen =
            self.observation.as_ref().map(|(seen, _)| seen).filter(|seen| seen.running == Running::Down);
        if !is_back {
            return false;
        }
        let Some(boots) = seen.and_then(|seen| seen.permanent.as_ref()) else {
            return false;
        };
        let rollout = app.rollout.and_then(|id| state.rollout(id).ok());
        let own = rollout.filter(|rollout| rollout.nodes.contains_key(&self.node));
        // The files are from an earlier stay on this host, and the catch-up would restart the VM at once.
        let is_chosen_anew = instance.settled.is_none() && app.spec.instances.is_some();
        snapshot.contact_age < LEADER_SILENT_AFTER
            && own.is_none_or(|rollout| rollout.plan.purpose == Purpose::CatchUp)
            && !instance.must_revert_or_commit()
            && missed(state, app, self.node)
                .is_some_and(|current| is_chosen_anew || current.version != boots.version)
    }

    /// When the next action will be retried, if a failure has delayed it.
    #[must_use]
    pub fn delayed_until(&self, snapshot: &Snapshot) -> Option<Monotonic> {
        let action = self.next(snapshot).filter(|action| !matches!(action, Action::Wait { .. }))?;
        self.backoff.blocked(Kind::of(&action), snapshot.now)
    }

    /// Applies retry delays to an action. A success report needs an observation immediately before it, because what is
    /// running can be changed from outside at any time.
    #[must_use]
    pub fn schedule(&mut self, action: Action, now: Monotonic) -> Scheduled {
        let just_observed = std::mem::take(&mut self.just_observed);
        let blocked = self.backoff.blocked(Kind::of(&action), now);
        match action {
            Action::Wait { until, .. } => {
                let refresh = self.observation.as_ref().map(|_| self.observation_expires);
                Scheduled::Rest { until: until.into_iter().chain(refresh).min() }
            }
            _ if blocked.is_some() => Scheduled::Rest { until: blocked },
            action if action.reports_success() && !just_observed => {
                self.observation = None;
                Scheduled::Attempt(Attempt::Observe)
            }
            Action::Attempt(attempt) => Scheduled::Attempt(attempt),
            Action::Effect(effect) => Scheduled::Effect(effect),
        }
    }

    /// Records that no leader proved its quorum. Returns the time of the next attempt.
    pub fn quorum_failed(&mut self, now: Monotonic) -> Option<Monotonic> {
        self.backoff.failed(Kind::Cluster, now);
        self.backoff.blocked(Kind::Cluster, now)
    }

    pub fn quorum_confirmed(&mut self) {
        self.backoff.succeeded(Kind::Cluster);
    }

    /// The ledger that must be on disk before this effect; `None` if it already is.
    #[must_use]
    pub fn note(&self, effect: &Effect) -> Option<LedgerEntry> {
        Some(self.entry.before(effect)).filter(|entry| *entry != self.entry)
    }

    pub fn noted(&mut self, entry: LedgerEntry) {
        self.entry = entry;
    }

    /// Records a failure to write the ledger, which delays the next try. The effect does not start.
    pub fn not_noted(&mut self, effect: &Effect, now: Monotonic) {
        self.backoff.failed(Kind::of_effect(effect), now);
    }

    /// Discards earlier observations, which are invalid once an effect has finished or was interrupted.
    pub fn acted(&mut self) {
        self.observation = None;
        self.memory.unknown_observations = 0;
        self.memory.unknown_since = None;
        self.memory.old_is_idle = false;
    }

    /// Whether the running effect should stop because there is a newer order or the turn was revoked.
    #[must_use]
    pub fn is_overruled(&self, state: &ClusterState) -> bool {
        let order = self.order(state);
        order.map(|order| order.generation) > self.generation
            || (self.in_turn && matches!(self.turn_of(state), Some(Turn::NotAsked | Turn::Asked)))
    }

    /// Whether a recorded effect may start. Writing the ledger takes time, so its order and turn must still be the
    /// latest (S4).
    ///
    /// An orphan cannot confirm anything, but it stops being an orphan if an order or the commit decision arrived while
    /// it was writing the ledger.
    #[must_use]
    pub fn may_begin(&self, effect: &Effect, state: &ClusterState) -> bool {
        let same = self.order(state).map(|order| order.generation) == self.generation;
        match effect {
            Effect::RollBack { by: Authority::Orphan(rollout), .. } => {
                let undecided = |phase: &Phase| {
                    !phase.is_terminal() && !matches!(phase, Phase::Committing { decided: true })
                };
                same && state.rollout(*rollout).is_ok_and(|rollout| undecided(&rollout.phase))
            }
            Effect::Retire { .. } => {
                same && state.apps.get(&self.app).is_some_and(|app| app.ends_on(self.node) || !app.running)
            }
            effect => !effect.is_by_order() || (same && !self.is_overruled(state)),
        }
    }

    /// Removes the record of an effect that must not start, if that record alone would make this node act later.
    /// `earlier` is the ledger without it. Returns whether the ledger must be written.
    #[must_use]
    pub fn withdraw(&mut self, effect: &Effect, earlier: LedgerEntry) -> bool {
        let lasts =
            matches!(effect, Effect::Install { .. } | Effect::RollBack { by: Authority::Orphan(_), .. });
        if lasts {
            self.entry = earlier;
        }
        lasts
    }

    /// Logs a problem that may persist.
    pub(super) fn warn(&mut self, problem: &'static str, reason: &str, now: Monotonic) {
        if self.should_log(problem, reason, now) {
            tracing::warn!(app = %self.app, reason, "{problem}");
        }
    }

    /// Like `warn`, for an app that is not in its ordered state.
    pub(super) fn error(&mut self, problem: &'static str, reason: &str, now: Monotonic) {
        if self.should_log(problem, reason, now) {
            tracing::error!(app = %self.app, reason, "{problem}");
        }
    }

    /// Whether to log the problem: once for each reason, and again after `LOG_AGAIN_AFTER`.
    fn should_log(&mut self, problem: &'static str, reason: &str, now: Monotonic) -> bool {
        let last = self.logged.get(problem);
        let should_log = last.is_none_or(|(known, at)| known != reason || now.since(*at) >= LOG_AGAIN_AFTER);
        if should_log {
            self.logged.insert(problem, (reason.to_owned(), now));
        }
        should_log
    }

    fn turn_of(&self, state: &ClusterState) -> Option<Turn> {
        let rollout = state.rollout(self.order(state)?.rollout).ok()?;
        rollout.nodes.get(&self.node)?.step.turn()
    }
}
