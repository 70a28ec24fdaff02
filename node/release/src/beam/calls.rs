//! Which functions each function of a module calls.

use super::code::{ModuleCode, Resolved};
use super::instructions::{Operand, opcode};
use super::name::FunctionId;
use super::symbols::{Symbol, Symbols};
use crate::terms::{Term, external};
use std::collections::{BTreeMap, BTreeSet};

/// Functions with these names block until something happens, in whichever module.
const WAITING: [&str; 4] = ["sleep", "accept", "transport_accept", "recv"];

/// Funs and comprehensions count as part of the function that contains them.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) callees: BTreeMap<Symbol, Vec<Symbol>>,
    /// The functions that wait for a message, a timer or a socket.
    waiting: BTreeSet<Symbol>,
}

impl Calls {
    pub(super) fn of(code: &ModuleCode<'_>, symbols: &mut Symbols) -> Option<Self> {
        let mut calls = Self::default();
        for (index, function) in code.functions.iter().enumerate().filter(|(_, one)| !one.is_generated()) {
            let (mut callees, mut waits, mut receives) = (Vec::new(), false, false);
            let mut add = |module: &str, name: &str, arity| {
                waits |= WAITING.contains(&name);
                callees.push(symbols.of(module, name, arity));
            };
            for part in code.reached(index, |one| one.is_generated()) {
                for instruction in &code.functions[part].instructions {
                    receives |= opcode::WAITS.contains(&instruction.number);
                    for (place, operand) in instruction.operands.iter().enumerate() {
                        let is_jump = matches!(operand, Operand::Label(_))
                            && !opcode::CALLS.contains(&instruction.number);
                        if !is_jump && !matches!(operand, Operand::Packed(..) | Operand::Atom(_)) {
                            add_callees(code, code.operand(part, instruction, place)?, &mut add);
                        }
                    }
                }
            }
            let caller = symbols.of(code.name(), function.name, function.arity);
            calls.waiting.extend((waits || receives).then_some(caller));
            callees.sort_unstable();
            callees.dedup();
            calls.callees.insert(caller, callees);
        }
        Some(calls)
    }

    /// Whether it is the loop of a process: it waits, and calls itself again.
    pub(crate) fn is_loop(&self, function: Symbol) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        let reached = self.below(function);
        reached.contains(&function) && !reached.is_disjoint(&self.waiting)
    }

    /// What a function calls, directly or through other functions of its module.
    pub(crate) fn below(&self, function: Symbol) -> BTreeSet<Symbol> {
        reachable(self.of_function(function), |caller| self.of_function(caller))
    }

    /// The callees of a function; none for a function of another module.
    pub(crate) fn of_function(&self, function: Symbol) -> impl Iterator<Item = Symbol> {
        self.callees.get(&function).into_iter().flatten().copied()
    }
}

/// These functions, and all that they call, directly or not.
pub(crate) fn reachable<F: Copy + Ord, Callees: IntoIterator<Item = F>>(
    from: impl IntoIterator<Item = F>,
    callees: impl Fn(F) -> Callees,
) -> BTreeSet<F> {
    let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(from));
    while let Some(function) = next.pop() {
        if found.insert(function) {
            next.extend(callees(function));
        }
    }
    found
}

fn add_callees(code: &ModuleCode<'_>, operand: Resolved<'_>, add: &mut impl FnMut(&str, &str, u64)) {
    match operand {
        Resolved::Import(module, name, arity) if module != "erlang" => add(module, name, arity),
        Resolved::Function(callee) if !code.functions[callee].is_generated() => {
            add(code.name(), code.functions[callee].name, code.functions[callee].arity);
        }
        Resolved::Literal(literal) => {
            thunks(&literal.encoded).for_each(|one| add(&one.module, &one.name, one.arity))
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beam::chunks::{atoms, chunks, unpack};
    use std::process::Command;

    #[test]
    fn skipping_instructions_changes_no_call() {
        let find = "for app <- [:stdlib, :elixir], do: IO.puts(:code.lib_dir(app))";
        let found = Command::new("elixir").args(["-e", find]).output().unwrap().stdout;
        let directories = String::from_utf8(found).unwrap();
        let files =
            directories.lines().flat_map(|one| std::fs::read_dir(format!("{one}/ebin")).unwrap().take(40));
        let beams = files
            .map(|file| file.unwrap().path())
            .filter(|path| path.extension().is_some_and(|end| end == "beam"));
        let mut compared = 0;
        for path in beams {
            let content = unpack(&std::fs::read(&path).unwrap()).unwrap();
            let (chunks, mut symbols) = (chunks(&content).unwrap(), Symbols::default());
            let atoms = atoms(&chunks).unwrap();
            let [all, some] = [ModuleCode::read(&chunks, &atoms), ModuleCode::read_calls(&chunks, &atoms)]
                .map(|code| Calls::of(&code.unwrap(), &mut symbols).unwrap());
            assert!(all.callees == some.callees && all.waiting == some.waiting, "{}", path.display());
            compared += 1;
        }
        assert!(compared > 70);
    }
}
