//! The leader's loop as a state machine without I/O. It reviews the state and proposes the commands that are due, one
//! at a time. It holds nothing that a new leader needs in order to take over.

use super::assessment::{Assessment, View, Waiting};
use super::forward::awaits_promotion;
use super::plan::{Draft, catch_ups};
use super::{recovery, step};
use crate::clock::Monotonic;
use crate::driver::Method;
use crate::ids::{AppName, NodeId, RolloutId};
use crate::state::app::App;
use crate::state::command::{Applied, Command, Decision};
use crate::state::rejection::{Rejection, Superseded};
use crate::state::rollout::{Elapsed, Phase, Rollout, Step};
use crate::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Even a rejected command changes the state, so without this delay the same command would be proposed again
/// immediately.
const AFTER_REJECTION: Duration = Duration::from_millis(20);

/// How long a catch-up is postponed if no reachable node has its release's files.
const WITHOUT_FILES: Duration = Duration::from_secs(3);

/// Lasts for one leadership term; the next leader creates its own.
#[derive(Debug, Default)]
pub struct Reconciler {
    timers: Timers,
    /// Commands from the last review, in order.
    commands: VecDeque<Command>,
    /// The state of the last review, and when to review it again if it does not change.
    reviewed: Option<(Arc<ClusterState>, Monotonic)>,
    /// Nothing is proposed until this time.
    pause: Option<Monotonic>,
    waits: Waits,
}

#[derive(Debug)]
#[must_use]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub enum Next {
    /// Propose this command, then call `answer` with its outcome.
    Propose(Command),
    /// Nothing to do until the state changes or `due` has passed.
    Rest,
}

impl Reconciler {
    /// `silence`: how long each node has been silent.
    pub fn turn(
        &mut self,
        state: &Arc<ClusterState>,
        silence: &BTreeMap<NodeId, Duration>,
        now: Monotonic,
    ) -> Next {
        if !self.is_due(state, now) {
            return Next::Rest;
        }
        self.pause = None;
        if self.commands.is_empty() {
            self.review(state, silence, now);
        }
        self.commands.pop_front().map_or(Next::Rest, Next::Propose)
    }

    /// Records the outcome of the last proposal, if it is known. The next review sees its effect either way.
    pub fn answer(&mut self, outcome: Option<&Outcome>, now: Monotonic) {
        match outcome {
            Some(Ok(Applied::Plan(plan))) => self.commands.push_front(Command::StartRollout { plan: *plan }),
            Some(Err(rejection)) if !is_stale(rejection) => self.pause = Some(now + AFTER_REJECTION),
            Some(Err(_) | Ok(Applied::Done | Applied::Rollout(_) | Applied::Admitted { .. })) | None => {}
        }
    }

    /// Call this instead of proposing a catch-up whose files no reachable node has. It would only wait for them, and
    /// keep the operator from starting another rollout.
    pub fn postpone_catch_up(&mut self, app: AppName, now: Monotonic) {
        self.timers.postponed.insert(app, now + WITHOUT_FILES);
        // Another app's catch-up may be due.
        self.reviewed = None;
    }

    /// Whether `turn` would do anything.
    #[must_use]
    pub fn is_due(&self, state: &Arc<ClusterState>, now: Monotonic) -> bool {
        let is_new = |seen| !Arc::ptr_eq(seen, state);
        match (self.pause, &self.reviewed) {
            (Some(until), _) => now >= until,
            (None, Some((seen, until))) => !self.commands.is_empty() || is_new(seen) || now >= *until,
            (None, None) => true,
        }
    }

    /// When to call `turn` even if the state does not change.
    #[must_use]
    pub fn due(&self) -> Option<Monotonic> {
        self.pause.or(self.reviewed.as_ref().map(|(_, until)| *until))
    }

    /// What each rollout was waiting for at the last review.
    #[must_use]
    pub const fn waits(&self) -> &Waits {
        &self.waits
    }

    fn review(&mut self, state: &Arc<ClusterState>, silence: &BTreeMap<NodeId, Duration>, now: Monotonic) {
        self.timers.advance(state, now);
        let review = Review::of(state, silence, &self.timers);
        self.reviewed = Some((Arc::clone(state), now + review.pause()));
        self.waits = review.waits;
        for (rollout, decisions) in review.decisions {
            if !decisions.is_empty() {
                let (rollout, sequence) = (rollout.id, rollout.sequence);
                self.commands.push_back(Command::Decide { rollout, sequence, decisions });
            }
        }
        self.commands.extend(review.catch_up.map(Draft::into_command));
    }
}

/// Whether the rollout has changed since the review. The next review cannot propose the same command, so it need not wait.
const fn is_stale(rejection: &Rejection) -> bool {
    matches!(rejection, Rejection::Superseded(Superseded::Sequence { .. }))
}

/// How often to check deadlines and silent nodes during a rollout. A state change triggers a review immediately.
const WHILE_ROLLING: Duration = Duration::from_millis(250);

/// Without a rollout, only a reconnecting node can create work, and that is not urgent.
const WHILE_IDLE: Duration = Duration::from_secs(2);

/// What each running rollout is waiting for. Empty on every node except the leader.
pub type Waits = BTreeMap<RolloutId, Vec<Waiting>>;

#[derive(Debug)]
#[must_use]
pub struct Review<'a> {
    /// Each rollout, at the sequence that was reviewed, with its decisions. These are proposed together.
    pub decisions: Vec<(&'a Rollout, Vec<Decision>)>,
    pub waits: Waits,
    pub catch_up: Option<Draft>,
    /// No rollout is running.
    pub idle: bool,
}

impl<'a> Review<'a> {
    /// Decides what is due now. Has no side effects.
    pub fn of(state: &'a ClusterState, silence: &BTreeMap<NodeId, Duration>, timers: &Timers) -> Self {
        let mut review = Self {
            decisions: Vec::new(),
            waits: Waits::new(),
            catch_up: catch_ups(state, silence).find(|draft| !timers.postponed.contains_key(&draft.app)),
            idle: true,
        };
        for rollout in state.rollouts.values().filter(|rollout| rollout.needs_leader()) {
            review.idle &= rollout.phase.is_terminal();
            if let Some(assessment) = assess(state, rollout, silence, timers) {
                review.waits.insert(rollout.id, assessment.waiting);
                review.decisions.push((rollout, assessment.decisions));
            }
        }
        review
    }

    /// How long to wait for the next review if nothing changes.
    #[must_use]
    pub const fn pause(&self) -> Duration {
        if self.idle { WHILE_IDLE } else { WHILE_ROLLING }
    }
}

fn assess(
    state: &ClusterState,
    rollout: &Rollout,
    silence: &BTreeMap<NodeId, Duration>,
    timers: &Timers,
) -> Option<Assessment> {
    let watch = timers.of(rollout.id)?;
    let view = View::new(state, rollout, silence, watch.elapsed, &watch.stalled).ok()?;
    let mut assessment = step(&view);
    if let Some(elapsed) = watch.worth_recording(rollout) {
        assessment.decisions.insert(0, Decision::RecordElapsed { elapsed });
    }
    Some(assessment)
}

/// At most this much progress towards a deadline is lost when the leader changes.
const RECORD_EVERY: Duration = Duration::from_secs(30);

/// The stopwatches of all running rollouts.
#[derive(Clone, Debug, Default)]
pub struct Timers {
    rollouts: BTreeMap<RolloutId, Stopwatch>,
    /// When each app's catch-up may be proposed again.
    postponed: BTreeMap<AppName, Monotonic>,
}

/// The timers of one rollout.
#[derive(Clone, Debug)]
pub struct Stopwatch {
    seen: Monotonic,
    /// Time elapsed toward each deadline.
    pub elapsed: Elapsed,
    /// How long each node has been in its current step.
    pub stalled: BTreeMap<NodeId, Duration>,
    /// A node that falls back to a restart begins its step again.
    steps: BTreeMap<NodeId, (Step, Method)>,
}

impl Timers {
    /// Advances the stopwatches, and drops rollouts that do not need a leader.
    pub fn advance(&mut self, state: &ClusterState, now: Monotonic) {
        self.postponed.retain(|_, until| now < *until);
        self.rollouts.retain(|id, _| state.rollouts.get(id).is_some_and(|rollout| rollout.needs_leader()));
        for rollout in state.rollouts.values().filter(|rollout| rollout.needs_leader()) {
            let watch = self.rollouts.entry(rollout.id).or_insert_with(|| Stopwatch::start(rollout, now));
            watch.advance(rollout, state.apps.get(&rollout.plan.app), now);
        }
    }

    /// `None` if `advance` has not seen the rollout.
    #[must_use]
    pub fn of(&self, rollout: RolloutId) -> Option<&Stopwatch> {
        self.rollouts.get(&rollout)
    }
}

impl Stopwatch {
    fn start(rollout: &Rollout, now: Monotonic) -> Self {
        Self { seen: now, elapsed: rollout.elapsed, stalled: BTreeMap::new(), steps: BTreeMap::new() }
    }

    fn advance(&mut self, rollout: &Rollout, app: Option<&App>, now: Monotonic) {
        let passed = if rollout.paused.is_some() { Duration::ZERO } else { now.since(self.seen) };
        self.seen = now;
        // Only an operator can end these waits, so they do not count towards the rollout's deadline.
        if !awaits_promotion(rollout) && !rollout.has_open_task() {
            self.elapsed.rollout += passed;
        }
        let waits_for_health = app.is_some_and(|app| recovery::is_waiting(app, rollout, &self.stalled));
        if matches!(rollout.phase, Phase::Reverting { .. }) && !waits_for_health {
            self.elapsed.revert += passed;
        }
        for (node, progress) in &rollout.nodes {
            if self
                .steps
                .get(node)
                .is_some_and(|(step, method)| *step == progress.step && *method == progress.method)
            {
                *self.stalled.entry(*node).or_default() += passed;
            } else {
                self.steps.insert(*node, (progress.step.clone(), progress.method));
                self.stalled.insert(*node, Duration::ZERO);
            }
        }
        // An instance that is stopped for a task can start only once that has ended.
        if let Some(run) =
            rollout.tasks.last().filter(|run| rollout.task_mode.is_offline && run.end.is_none())
        {
            self.stalled.insert(run.node, Duration::ZERO);
        }
        // The waits that follow a promotion start with it, however long the operator has taken.
        if awaits_promotion(rollout) && rollout.watches_peers {
            for (node, progress) in rollout.canary_nodes() {
                if matches!(progress.step, Step::Healthy { .. } | Step::Committed) {
                    self.stalled.insert(node, Duration::ZERO);
                }
            }
        }
    }

    /// The elapsed times to record now, so that the next leader does not start from zero.
    #[must_use]
    pub fn worth_recording(&self, rollout: &Rollout) -> Option<Elapsed> {
        let due = self.elapsed.rollout >= rollout.elapsed.rollout + RECORD_EVERY;
        (due && !rollout.phase.is_terminal()).then_some(self.elapsed)
    }
}
