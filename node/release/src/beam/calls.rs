//! Which functions each function of a module calls.

use super::code::{ModuleCode, Resolved};
use super::instructions::{Operand, opcode};
use super::name::FunctionId;
use crate::terms::{Term, external};
use std::collections::{BTreeMap, BTreeSet};

/// Functions with these names block until something happens, in whichever module.
const WAITING: [&str; 4] = ["sleep", "accept", "transport_accept", "recv"];

/// Funs and comprehensions count as part of the function that contains them.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) callees: BTreeMap<FunctionId, BTreeSet<FunctionId>>,
    /// The functions that wait for a message, a timer or a socket.
    waiting: BTreeSet<FunctionId>,
}

impl Calls {
    pub(super) fn of(code: &ModuleCode<'_>) -> Option<Self> {
        let mut calls = Self::default();
        for index in (0..code.functions.len()).filter(|index| !code.functions[*index].is_generated()) {
            let (mut callees, mut waits) = (BTreeSet::new(), false);
            for part in code.reached(index, |one| one.is_generated()) {
                for instruction in &code.functions[part].instructions {
                    waits |= opcode::WAITS.contains(&instruction.number);
                    let places = instruction.operands.iter().enumerate();
                    for (place, _) in
                        places.filter(|(_, one)| !matches!(one, Operand::Packed(..) | Operand::Atom(_)))
                    {
                        add_callees(code, code.operand(part, instruction, place)?, &mut callees);
                    }
                }
            }
            if waits || callees.iter().any(|callee| WAITING.contains(&callee.name.as_str())) {
                calls.waiting.insert(code.id(index));
            }
            calls.callees.insert(code.id(index), callees);
        }
        Some(calls)
    }

    /// Whether it is the loop of a process: it waits, and calls itself again.
    pub(crate) fn is_loop(&self, function: &FunctionId) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        let local = |caller| {
            self.callees.get(caller).into_iter().flatten().filter(|one| one.module == function.module)
        };
        let reached = reachable(local(function), local);
        reached.contains(function) && reached.iter().any(|one| self.waiting.contains(one))
    }
}

/// These functions, and all that they call, directly or not.
pub(crate) fn reachable<'a, Callees: IntoIterator<Item = &'a FunctionId>>(
    from: impl IntoIterator<Item = &'a FunctionId>,
    callees: impl Fn(&'a FunctionId) -> Callees,
) -> BTreeSet<&'a FunctionId> {
    let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(from));
    while let Some(function) = next.pop() {
        if found.insert(function) {
            next.extend(callees(function));
        }
    }
    found
}

fn add_callees(code: &ModuleCode<'_>, operand: Resolved<'_>, callees: &mut BTreeSet<FunctionId>) {
    match operand {
        Resolved::Import(module, name, arity) if module != "erlang" => {
            callees.insert(FunctionId::new(module, name, arity));
        }
        Resolved::Function(callee) if !code.functions[callee].is_generated() => {
            callees.insert(code.id(callee));
        }
        Resolved::Literal(literal) => callees.extend(thunks(&literal.encoded)),
        _ => {}
    }
}

/// The references of the form `fun M:F/0` in encoded terms. Such a fun is usually called right away, as by a task or an
/// agent, whereas one with arguments is usually a handler for later. Searching the bytes is much faster than decoding
/// every literal.
pub(super) fn thunks(encoded: &[u8]) -> impl Iterator<Item = FunctionId> {
    let starts = encoded.iter().enumerate().filter(|(_, byte)| **byte == external::FUN);
    starts.filter_map(|(at, _)| match external::decode_fun(&encoded[at + 1..])? {
        Term::Fun { module, name, arity: 0 } => Some(FunctionId { module, name, arity: 0 }),
        _ => None,
    })
}
