//! The paths through a function, and the condition under which each is taken.

use super::registers::Registers;
use super::tags::Tags;
use super::value::Value;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// One of the ways in which an instruction can continue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outcome {
    /// The position of the instruction that branches.
    pub(super) branch: usize,
    pub(super) number: usize,
}

/// What holds on the way to one instruction.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) registers: Registers,
    /// The last outcome on each path that leads here.
    pub(super) outcomes: BTreeSet<Outcome>,
    /// The positions of the enclosing `try` and `catch` instructions.
    pub(super) handlers: Vec<usize>,
    pub(super) tags: Tags,
}

struct Branch {
    /// The outcomes that lead to this branch.
    reached_by: BTreeSet<Outcome>,
    /// The condition of each outcome, which includes the condition for reaching the branch.
    conditions: Vec<Value>,
}

/// The branches that the tracker has passed, by their position.
#[derive(Default)]
pub(super) struct Branches(FxHashMap<usize, Branch>);

impl Branches {
    /// Adds a branch that has one outcome for each of `tests`.
    pub(super) fn add(&mut self, position: usize, reached_by: &BTreeSet<Outcome>, tests: &[Value]) {
        let is_reached = self.condition(reached_by);
        let conditions = tests.iter().map(|test| Value::computed("and", [&is_reached, test])).collect();
        self.0.insert(position, Branch { reached_by: reached_by.clone(), conditions });
    }

    /// Makes every outcome of a branch depend on one more value.
    pub(super) fn add_dependency(&mut self, position: usize, value: &Value) {
        let Some(branch) = self.0.get_mut(&position) else { return };
        for condition in &mut branch.conditions {
            *condition = Value::computed("and", [&*condition, value]);
        }
    }

    /// What decides whether any of these outcomes happens.
    pub(super) fn condition(&self, outcomes: &BTreeSet<Outcome>) -> Value {
        let condition = |outcome: &Outcome| self.0.get(&outcome.branch)?.conditions.get(outcome.number);
        Value::computed("or", outcomes.iter().filter_map(condition))
    }

    /// Joins the paths that arrive at one instruction. A value that differs between them also depends on which was taken.
    pub(super) fn join(&self, mut paths: Vec<State>) -> Option<State> {
        if paths.len() < 2 {
            return paths.pop();
        }
        let conditions = Vec::from_iter(paths.iter().map(|path| self.condition(&path.outcomes)));
        let either = |values: Vec<&Value>| {
            if values.iter().all(|value| value.is_same_as(values[0])) {
                return values[0].clone();
            }
            Value::computed("either", values.into_iter().chain(&conditions))
        };
        let registers = Vec::from_iter(paths.iter().map(|path| &path.registers));
        let outcomes = paths.iter().flat_map(|path| path.outcomes.iter().copied()).collect();
        Some(State {
            registers: Registers::joined(&registers, either),
            outcomes: self.without_closed_branches(outcomes),
            handlers: paths[0].handlers.clone(),
            tags: paths.iter().fold(paths[0].tags.clone(), |tags, path| tags.or(&path.tags)),
        })
    }

    /// A branch decides nothing once all of its outcomes have met again, as they do after a `case`.
    fn without_closed_branches(&self, mut outcomes: BTreeSet<Outcome>) -> BTreeSet<Outcome> {
        while let Some(closed) = self.last_closed_branch(&outcomes) {
            outcomes.retain(|outcome| outcome.branch != closed);
            outcomes.extend(&self.0[&closed].reached_by);
        }
        outcomes
    }

    fn last_closed_branch(&self, arrived: &BTreeSet<Outcome>) -> Option<usize> {
        let is_closed = |&branch: &usize| {
            let Some(Branch { conditions, .. }) = self.0.get(&branch) else { return false };
            (0..conditions.len()).all(|number| arrived.contains(&Outcome { branch, number }))
        };
        let first_outcomes = arrived.iter().filter(|outcome| outcome.number == 0);
        first_outcomes.map(|outcome| outcome.branch).rfind(is_closed)
    }
}
