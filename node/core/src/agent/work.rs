//! Sequences an agent's work (S4): an effect is confirmed by a linearizable read, recorded in the ledger and run, and
//! then its result is stored. Does no I/O: the daemon and the simulator run one task at a time and report back.

use super::action::{Action, Attempt, Effect};
use super::core::{Core, INTERRUPT_GRACE, REDECIDE_EVERY, Scheduled, Snapshot};
use super::ledger::LedgerEntry;
use super::outcome::{Ended, FollowUp};
use crate::clock::Monotonic;

/// The work of one app's agent, and its current task.
#[derive(Debug)]
pub struct Work {
    core: Core,
    current: Current,
    /// Health should be checked now.
    prompts_health: bool,
}

#[derive(Debug)]
enum Current {
    Rest { until: Option<Monotonic> },
    Confirm { action: Action, until: Monotonic },
    Note { effect: Effect, entry: LedgerEntry },
    Attempt { action: Action, began: Monotonic, until: Monotonic },
    Effect { effect: Effect, began: Monotonic, cut_off_at: Option<Monotonic> },
    Store,
    Left,
}

/// A task to run. A later call may cancel it before it finishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Ask a leader to prove its quorum with a linearizable read.
    Confirm,
    /// Write the ledger to disk.
    Write(LedgerEntry),
    Attempt(Attempt),
    Effect(Effect),
}

#[derive(Debug)]
pub enum TaskResult {
    /// Whether the read succeeded.
    Confirmed(bool),
    Written(bool),
    Ended(Ended),
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub enum NextTask {
    /// Keep the current task, if there is one.
    Continue,
    /// No task for now.
    Rest,
    /// Cancel the current task and start this one.
    Begin(Task),
    /// The app is not placed on this node, or has to be reopened.
    Leave,
}

impl Work {
    #[must_use]
    pub const fn new(core: Core) -> Self {
        Self { core, current: Current::Rest { until: None }, prompts_health: false }
    }

    #[must_use]
    pub const fn core(&self) -> &Core {
        &self.core
    }

    /// When to call `look` even if no input changes.
    #[must_use]
    pub fn due(&self) -> Option<Monotonic> {
        match &self.current {
            Current::Rest { until } => *until,
            Current::Confirm { until, .. } | Current::Attempt { until, .. } => Some(*until),
            Current::Effect { cut_off_at, .. } => *cut_off_at,
            Current::Note { .. } | Current::Store | Current::Left => None,
        }
    }

    /// Whether the agent is changing its host, or is about to.
    #[must_use]
    pub const fn is_changing(&self) -> bool {
        matches!(self.current, Current::Note { .. } | Current::Effect { .. })
    }

    /// Whether the app has to be reopened, if it is still placed on this node.
    #[must_use]
    pub const fn has_left(&self) -> bool {
        matches!(self.current, Current::Left)
    }

    /// Whether health should be checked now. Returns true once per request.
    #[must_use]
    pub fn prompts_health(&mut self) -> bool {
        std::mem::take(&mut self.prompts_health)
    }

    /// Decides whether to keep or replace the current task. Call this when an input has changed or `due` has passed.
    pub fn look(&mut self, snapshot: &Snapshot) -> NextTask {
        let now = snapshot.now;
        match &mut self.current {
            Current::Rest { .. } => self.decide(snapshot),
            // Attempts are canceled as soon as the decision changes.
            Current::Confirm { action, until } | Current::Attempt { action, until, .. } => {
                if self.core.continues(action, snapshot) {
                    *until = now + REDECIDE_EVERY;
                    return NextTask::Continue;
                }
                self.decide(snapshot)
            }
            Current::Effect { effect, cut_off_at, .. } => {
                if cut_off_at.is_none() && self.core.is_overruled(&snapshot.state) {
                    *cut_off_at = Some(now + INTERRUPT_GRACE);
                }
                if cut_off_at.is_none_or(|at| now < at) {
                    return NextTask::Continue;
                }
                tracing::warn!(app = %self.core.app, action = effect.name(), "interrupted by a newer order");
                self.core.acted();
                self.decide(snapshot)
            }
            Current::Note { .. } | Current::Store => NextTask::Continue,
            Current::Left => NextTask::Leave,
        }
    }

    pub fn answer(&mut self, answer: TaskResult, snapshot: &Snapshot) -> NextTask {
        let now = snapshot.now;
        match (std::mem::replace(&mut self.current, Current::Rest { until: None }), answer) {
            (Current::Confirm { action, .. }, TaskResult::Confirmed(true)) => {
                self.core.quorum_confirmed();
                self.decide_after(Some(&action), snapshot)
            }
            (Current::Confirm { action, .. }, TaskResult::Confirmed(false)) => {
                let until = self.core.quorum_failed(now);
                self.core.refresh(snapshot);
                if self.core.next(snapshot) != Some(action) {
                    return self.decide(snapshot);
                }
                self.current = Current::Rest { until };
                NextTask::Rest
            }
            (Current::Note { effect, entry }, TaskResult::Written(true)) => {
                let earlier = self.core.ledger().clone();
                self.core.noted(entry);
                self.act(effect, earlier, snapshot)
            }
            (Current::Note { effect, .. }, TaskResult::Written(false)) => {
                self.core.not_noted(&effect, now);
                self.decide(snapshot)
            }
            (Current::Attempt { action, began, .. }, TaskResult::Ended(ended)) => {
                self.take_in(&action, ended, began, snapshot)
            }
            (Current::Effect { effect, began, .. }, TaskResult::Ended(ended)) => {
                self.core.acted();
                self.take_in(&effect.into(), ended, began, snapshot)
            }
            // If the write failed, the next effect writes the ledger.
            (Current::Store, TaskResult::Written(_)) => self.decide(snapshot),
            (current, _) => {
                self.current = current;
                NextTask::Continue
            }
        }
    }

    fn decide(&mut self, snapshot: &Snapshot) -> NextTask {
        self.decide_after(None, snapshot)
    }

    /// Decides on the next task. `confirmed` is the action that a leader has just confirmed.
    fn decide_after(&mut self, confirmed: Option<&Action>, snapshot: &Snapshot) -> NextTask {
        let now = snapshot.now;
        self.core.refresh(snapshot);
        let next = self.core.next(snapshot);
        let action = if self.core.spec_changed(&snapshot.state) { None } else { next };
        let Some(action) = action else {
            self.current = Current::Left;
            return NextTask::Leave;
        };
        let unconfirmed = (action.needs_barrier() && confirmed != Some(&action)).then(|| action.clone());
        match (self.core.schedule(action, now), unconfirmed) {
            (Scheduled::Rest { until }, _) => {
                self.current = Current::Rest { until };
                NextTask::Rest
            }
            (Scheduled::Attempt(_) | Scheduled::Effect(_), Some(action)) => {
                self.current = Current::Confirm { action, until: now + REDECIDE_EVERY };
                NextTask::Begin(Task::Confirm)
            }
            (Scheduled::Attempt(attempt), None) => {
                let task = Task::Attempt(attempt.clone());
                let until = now + REDECIDE_EVERY;
                self.current = Current::Attempt { action: attempt.into(), began: now, until };
                NextTask::Begin(task)
            }
            (Scheduled::Effect(effect), None) => match self.core.note(&effect) {
                Some(entry) => {
                    self.current = Current::Note { effect, entry: entry.clone() };
                    NextTask::Begin(Task::Write(entry))
                }
                None => self.act(effect, self.core.ledger().clone(), snapshot),
            },
        }
    }

    /// Starts a recorded effect. `earlier` is the ledger without that record.
    fn act(&mut self, effect: Effect, earlier: LedgerEntry, snapshot: &Snapshot) -> NextTask {
        if self.core.may_begin(&effect, &snapshot.state) {
            let task = Task::Effect(effect.clone());
            // An effect without an order may start even if a newer order has arrived, but only gets a limited time.
            let is_overruled = self.core.is_overruled(&snapshot.state);
            let cut_off_at = is_overruled.then_some(snapshot.now + INTERRUPT_GRACE);
            self.current = Current::Effect { effect, began: snapshot.now, cut_off_at };
            return NextTask::Begin(task);
        }
        tracing::info!(app = %self.core.app, action = effect.name(), "not started because a newer order arrived");
        if self.core.withdraw(&effect, earlier) { self.store() } else { self.decide(snapshot) }
    }

    fn take_in(&mut self, action: &Action, ended: Ended, began: Monotonic, snapshot: &Snapshot) -> NextTask {
        let FollowUp { store, prompt_health } = self.core.take_in(action, ended, began, snapshot.now);
        self.prompts_health |= prompt_health;
        if store { self.store() } else { self.decide(snapshot) }
    }

    fn store(&mut self) -> NextTask {
        self.current = Current::Store;
        NextTask::Begin(Task::Write(self.core.ledger().clone()))
    }
}
