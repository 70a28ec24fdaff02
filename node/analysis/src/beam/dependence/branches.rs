//! The paths through a function, and the conditions under which each is taken.

use super::value::Value;
use crate::beam::instructions::Register;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};

/// The position of an instruction that branches, and the number of one of its outcomes.
pub(super) type Edge = (usize, usize);

/// What holds on the way to one instruction.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) registers: BTreeMap<Register, Value>,
    /// All floating-point registers together.
    pub(super) floats: Value,
    /// The last edge of each path that leads here.
    pub(super) edges: BTreeSet<Edge>,
    /// The positions of the enclosing `try` and `catch` instructions.
    pub(super) handlers: Vec<usize>,
}

struct Branch {
    /// The edges that lead to it.
    earlier: BTreeSet<Edge>,
    /// The condition of each outcome, which includes those of the earlier edges.
    outcomes: Vec<Value>,
}

#[derive(Default)]
pub(super) struct Branches(FxHashMap<usize, Branch>);

impl Branches {
    pub(super) fn add(&mut self, position: usize, earlier: &BTreeSet<Edge>, tests: &[Value]) {
        let control = self.control(earlier);
        let outcome = |test| Value::computed("and", [&control, test]);
        self.0.insert(
            position,
            Branch { earlier: earlier.clone(), outcomes: tests.iter().map(outcome).collect() },
        );
    }

    /// Makes every outcome of a branch depend on one more value.
    pub(super) fn extend(&mut self, position: usize, value: &Value) {
        for outcome in self.0.get_mut(&position).into_iter().flat_map(|branch| &mut branch.outcomes) {
            *outcome = Value::computed("and", [&*outcome, value]);
        }
    }

    pub(super) fn control(&self, edges: &BTreeSet<Edge>) -> Value {
        let condition = |(position, outcome): &Edge| self.0.get(position)?.outcomes.get(*outcome);
        Value::computed("or", edges.iter().filter_map(condition))
    }

    /// Joins paths. A value that differs between them also depends on which one was taken.
    pub(super) fn join(&self, mut states: Vec<State>) -> Option<State> {
        if states.len() < 2 {
            return states.pop();
        }
        let controls = Vec::from_iter(states.iter().map(|state| self.control(&state.edges)));
        let either = |values: Vec<&Value>| {
            if values.iter().all(|value| *value == values[0]) {
                return values[0].clone();
            }
            Value::computed("either", values.into_iter().chain(&controls))
        };
        let mut registers = BTreeMap::new();
        for register in states[0].registers.keys() {
            if let Some(values) = states.iter().map(|state| state.registers.get(register)).collect() {
                registers.insert(*register, either(values));
            }
        }
        Some(State {
            registers,
            floats: either(states.iter().map(|state| &state.floats).collect()),
            edges: self.simplified(states.iter().flat_map(|state| state.edges.iter().copied()).collect()),
            handlers: states[0].handlers.clone(),
        })
    }

    /// A branch decides nothing once all of its outcomes have met again.
    fn simplified(&self, mut edges: BTreeSet<Edge>) -> BTreeSet<Edge> {
        loop {
            let is_complete = |position: &usize| {
                let has_arrived = |outcome| edges.contains(&(*position, outcome));
                self.0.get(position).is_some_and(|branch| (0..branch.outcomes.len()).all(has_arrived))
            };
            let first_outcomes = edges.iter().filter(|(_, outcome)| *outcome == 0);
            let Some(complete) = first_outcomes.map(|(position, _)| *position).rfind(is_complete) else {
                return edges;
            };
            edges.retain(|(position, _)| *position != complete);
            edges.extend(&self.0[&complete].earlier);
        }
    }
}

/// The reachable positions, each after all that lead to it. Only a `receive` jumps back, and it changes no value.
pub(super) fn in_order(successors: &[Vec<usize>]) -> Vec<usize> {
    let mut is_seen = vec![false; successors.len()];
    let mut finished = Vec::new();
    let mut pending = vec![(0, false)];
    while let Some((position, is_finished)) = pending.pop() {
        if is_finished {
            finished.push(position);
        } else if is_seen.get(position) == Some(&false) {
            is_seen[position] = true;
            pending.push((position, true));
            pending.extend(successors[position].iter().map(|next| (*next, false)));
        }
    }
    finished.reverse();
    finished
}
