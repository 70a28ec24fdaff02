//! Which instruction of a function can follow which. An instruction is identified by its position in the function.

use super::code::{ModuleCode, Resolved};
use super::instructions::{Instruction, Operand};
use super::opcode;
use crate::reachable::reachable;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};

/// A call that matches no clause jumps to the function's first label, and fails there.
const NO_MATCHING_CLAUSE: usize = 0;

pub(crate) struct ControlFlow {
    /// For each instruction: the next one if it may continue there, and then the labels that it may jump to.
    successors: Vec<Vec<usize>>,
    position_by_label: FxHashMap<u64, usize>,
    /// The instructions at which the function ends without an exception.
    returns: BTreeSet<usize>,
}

impl ControlFlow {
    pub(crate) fn of(code: &ModuleCode<'_>, function: usize) -> Self {
        let instructions = &code.functions[function].instructions;
        let mut position_by_label = FxHashMap::default();
        for (position, instruction) in instructions.iter().enumerate() {
            if let (opcode::LABEL, Some(label)) = (instruction.opcode, instruction.number(0)) {
                position_by_label.insert(label, position);
            }
        }
        let mut successors = Vec::with_capacity(instructions.len());
        let mut returns = BTreeSet::new();
        for (position, instruction) in instructions.iter().enumerate() {
            let raises = always_raises(code, function, instruction);
            if instruction.opcode == opcode::RETURN || (opcode::is_tail_call(instruction.opcode) && !raises) {
                returns.insert(position);
            }
            let mut next = Vec::new();
            if !opcode::ends_a_path(instruction.opcode) && !raises {
                next.push(position + 1);
            }
            next.extend(jump_labels(instruction).filter_map(|label| position_by_label.get(&label)));
            successors.push(next);
        }
        Self { successors, position_by_label, returns }
    }

    pub(crate) fn successors(&self, position: usize) -> &[usize] {
        self.successors.get(position).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn position_of(&self, label: u64) -> Option<usize> {
        self.position_by_label.get(&label).copied()
    }

    /// The reachable positions, each after all that lead to it. Only a `receive` jumps back, and it changes no value.
    pub(crate) fn in_execution_order(&self) -> Vec<usize> {
        enum Task {
            Enter(usize),
            Leave(usize),
        }
        let mut is_entered = vec![false; self.successors.len()];
        let mut left = Vec::new();
        let mut tasks = vec![Task::Enter(0)];
        while let Some(task) = tasks.pop() {
            match task {
                Task::Leave(position) => left.push(position),
                Task::Enter(position) if is_entered.get(position) == Some(&false) => {
                    is_entered[position] = true;
                    tasks.push(Task::Leave(position));
                    tasks.extend(self.successors(position).iter().copied().map(Task::Enter));
                }
                Task::Enter(_) => {}
            }
        }
        left.reverse();
        left
    }

    /// The positions on all paths that lead from `starts` to a return, and pass no position that `is_avoided`.
    pub(crate) fn paths_to_a_return(
        &self,
        starts: &[usize],
        is_avoided: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        let allowed_successors = |position| {
            let successors = self.successors(position).iter().copied();
            successors.filter(|next| *next != NO_MATCHING_CLAUSE && !is_avoided(*next))
        };
        let allowed_starts = starts.iter().copied().filter(|start| !is_avoided(*start));
        let reached = reachable(allowed_starts, allowed_successors);
        let mut predecessors = BTreeMap::<usize, Vec<usize>>::new();
        for &position in &reached {
            for next in allowed_successors(position) {
                predecessors.entry(next).or_default().push(position);
            }
        }
        let returns = reached.intersection(&self.returns).copied();
        reachable(returns, |position| predecessors.get(&position).into_iter().flatten().copied())
    }
}

fn always_raises<'b>(code: &ModuleCode<'b>, function: usize, instruction: &Instruction<'b>) -> bool {
    matches!(
        code.operand(function, instruction, 1),
        Some(Resolved::Import("erlang", "error", _) | Resolved::Import("erlang", "exit" | "throw", 1))
    )
}

/// The labels that an instruction may jump to. A call has none, because its label is the entry of a function.
fn jump_labels(instruction: &Instruction<'_>) -> impl Iterator<Item = u64> {
    let operands = if opcode::is_call(instruction.opcode) { &[] } else { instruction.operands.as_slice() };
    operands
        .iter()
        .filter_map(|operand| if let Operand::Label(label @ 1..) = operand { Some(*label) } else { None })
}
