//! The cluster as its clients see it: registers, with the operations on each. The cluster makes some changes
//! automatically, such as the progress of a rollout. For these only a lower bound is known, the last state that was
//! seen.

use std::collections::BTreeSet;
use todc_utils::specifications::Specification;

/// Each is checked alone: linearizable registers are linearizable together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Register {
    /// By name.
    Operator(String),
    /// By id.
    Plan(String),
    /// An app's newest rollout.
    App(String),
    /// By id.
    Rollout(String),
    /// By digest of the release.
    Quarantine(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandResult {
    Done,
    /// The cluster has decided against it.
    Refused,
    /// It may or may not have taken effect.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterOperation {
    /// `operator add`: the operator must not exist.
    Add(CommandResult),
    /// `operator revoke`: the operator must exist.
    Revoke(CommandResult),
    /// `operator list`: whether the operator exists.
    SeeOperator(bool),
    /// `operator list` as a whole, before it is split by name.
    SeeOperators(BTreeSet<String>),
    /// `plan`: its id must be new.
    Make,
    /// `rollout start`, possible once for each plan, with the number of the rollout.
    Start(CommandResult, Option<u64>),
    /// The rollout of a plan, as seen later.
    SeeStarted(u64),
    /// A rollout of the app that a client has started.
    Begin(u64),
    /// A rollout of the app that has not ended.
    SeeOnItsWay(u64),
    /// `rollout pause`
    Pause(CommandResult),
    /// `rollout resume`
    Resume(CommandResult),
    /// `rollout abort`
    Abort(CommandResult),
    /// `rollout show`, `rollout list`, and the answer to every order.
    SeeRollout(Seen),
    /// `quarantine lift`, with the rollout that caused the quarantine.
    Lift(CommandResult, Option<u64>),
    /// `quarantine list`: the rollout that caused the quarantine, if there is one.
    SeeQuarantine(Option<u64>),
    /// `quarantine list` as a whole, before it is split by digest.
    SeeQuarantines(Vec<(String, u64)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    /// None in lists.
    pub revision: Option<u64>,
    pub phase: String,
    pub paused: bool,
}

/// The state of any register. Each kind uses some of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// The operator exists, the plan was made, or the plan was started.
    is: bool,
    /// The newest rollout seen or started, or the one whose quarantine was lifted.
    rollout: u64,
    quarantined: Option<u64>,
    revision: u64,
    phase: Option<String>,
    paused: bool,
    aborted: bool,
}

#[derive(Debug)]
pub(super) struct Registers;

impl Specification for Registers {
    type State = State;
    type Operation = RegisterOperation;

    fn init() -> State {
        State::default()
    }

    /// Returns whether the answer is possible in this state, and the state after it. An operation with an
    /// unknown result is possible in every state: it lasts until the end of the history, and if it never took
    /// effect, it comes last.
    fn apply(operation: &RegisterOperation, before: &State) -> (bool, State) {
        let mut after = before.clone();
        let is_right = match operation {
            RegisterOperation::Add(answer) => after.set(*answer, true),
            RegisterOperation::Revoke(answer) => after.set(*answer, false),
            RegisterOperation::SeeOperator(there) => before.is == *there,
            RegisterOperation::Make => after.set(CommandResult::Done, true),
            RegisterOperation::Start(answer, rollout) => after.start(*answer, *rollout),
            RegisterOperation::SeeStarted(rollout) => {
                let is_it = before.is && (before.rollout == 0 || before.rollout == *rollout);
                after.rollout = *rollout;
                is_it
            }
            RegisterOperation::Begin(rollout) => {
                after.rollout = *rollout;
                *rollout > before.rollout
            }
            // The cluster starts some rollouts automatically.
            RegisterOperation::SeeOnItsWay(rollout) => {
                after.rollout = *rollout;
                *rollout >= before.rollout
            }
            RegisterOperation::Pause(answer) => after.order(*answer, |state| state.paused = true),
            RegisterOperation::Resume(answer) => after.order(*answer, |state| state.paused = false),
            RegisterOperation::Abort(answer) => {
                after.order(*answer, |state| (state.aborted, state.paused) = (true, false))
            }
            RegisterOperation::SeeRollout(seen) => after.see(seen),
            RegisterOperation::Lift(answer, rollout) => after.lift(*answer, *rollout),
            RegisterOperation::SeeQuarantine(None) => before.quarantined.is_none(),
            RegisterOperation::SeeQuarantine(Some(rollout)) => {
                after.quarantined = Some(*rollout);
                *rollout > before.rollout && before.quarantined.is_none_or(|known| known <= *rollout)
            }
            // Split before the check.
            RegisterOperation::SeeOperators(_) | RegisterOperation::SeeQuarantines(_) => true,
        };
        (is_right, after)
    }
}

impl State {
    /// Compare and set: done only if the value was different, refused only if it was the same.
    fn set(&mut self, answer: CommandResult, to: bool) -> bool {
        let was = self.is;
        match answer {
            CommandResult::Done => {
                self.is = to;
                was != to
            }
            CommandResult::Refused => was == to,
            CommandResult::Unknown => {
                self.is = to;
                true
            }
        }
    }

    /// Refusals have many reasons.
    fn start(&mut self, answer: CommandResult, rollout: Option<u64>) -> bool {
        let was = self.is;
        match answer {
            CommandResult::Done => {
                (self.is, self.rollout) = (true, rollout.unwrap_or_default());
                !was
            }
            CommandResult::Refused => true,
            CommandResult::Unknown => {
                self.is = true;
                true
            }
        }
    }

    /// A rollout that has ended takes no orders. Refusals have many reasons.
    fn order(&mut self, answer: CommandResult, effect: impl Fn(&mut Self)) -> bool {
        let is_over = self.phase.as_deref().is_some_and(is_over);
        match answer {
            CommandResult::Done => effect(self),
            CommandResult::Unknown if !is_over => effect(self),
            CommandResult::Unknown | CommandResult::Refused => return true,
        }
        !is_over
    }

    fn see(&mut self, seen: &Seen) -> bool {
        let revision = seen.revision.unwrap_or(self.revision);
        let is_known = seen.revision == Some(self.revision) && self.phase.is_some();
        let rank_before = self.phase.as_deref().map_or(0, rank);
        let may_follow = if is_known || self.phase.as_deref().is_some_and(is_over) {
            self.phase.as_deref() == Some(&seen.phase)
        } else {
            rank(&seen.phase) >= rank_before
        };
        // Ending a rollout also ends its pause, and after the decision there is none.
        let pause_agrees =
            !["preparing", "rolling"].contains(&seen.phase.as_str()) || seen.paused == self.paused;
        let goes_forward = ["preparing", "rolling", "committing", "completed"].contains(&seen.phase.as_str());
        let is_right =
            revision >= self.revision && may_follow && pause_agrees && !(self.aborted && goes_forward);
        (self.revision, self.phase) = (revision, Some(seen.phase.clone()));
        is_right
    }

    fn lift(&mut self, answer: CommandResult, rollout: Option<u64>) -> bool {
        match answer {
            CommandResult::Done => {
                let rollout = rollout.unwrap_or(self.rollout + 1);
                let is_right =
                    rollout > self.rollout && self.quarantined.is_none_or(|known| known <= rollout);
                (self.rollout, self.quarantined) = (rollout, None);
                is_right
            }
            CommandResult::Refused => self.quarantined.is_none(),
            CommandResult::Unknown => {
                self.rollout = self.quarantined.take().unwrap_or(self.rollout);
                true
            }
        }
    }
}

fn is_over(phase: &str) -> bool {
    rank(phase) == 4
}

fn rank(phase: &str) -> u8 {
    match phase {
        "preparing" => 0,
        "rolling" => 1,
        "committing" => 2,
        // `abort --hold` stops a rollback where it is.
        "halted" | "reverting" => 3,
        _ => 4,
    }
}
