//! Which functions each function of a module calls.

use super::code::{FunctionCode, ModuleCode, Resolved};
use super::generated::describes_its_module;
use super::instructions::{Operand, Register, opcode};
use super::symbols::{Name, Renumbering, Symbol, Symbols};
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Functions with these names block until something happens, in whichever module.
const WAITING: [&str; 4] = ["sleep", "accept", "transport_accept", "recv"];

pub(super) const SERVERS: [&str; 3] = ["gen_server", "gen_statem", "Elixir.GenServer"];

/// Funs and comprehensions count as part of the function that contains them.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) callees: BTreeMap<Symbol, Vec<Symbol>>,
    /// What each function may call without the call showing it.
    pub(crate) references: BTreeMap<Symbol, References>,
    /// Whether the module has a `receive` that matches any message.
    pub(crate) receives_anything: bool,
    /// Whether it sends, waits, captures a remote function or calls through a variable. Its imports show none of that.
    pub(crate) has_hidden_effects: bool,
    /// The functions that wait for a message, a timer or a socket.
    waiting: BTreeSet<Symbol>,
    /// The calls and waits of each function, in the order of its code. Empty if no function waits.
    steps: BTreeMap<Symbol, Vec<Step>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct References {
    /// The atoms that a function uses as values.
    pub(crate) names: Vec<Name>,
    /// The names that it calls in a module from a variable. The arity is unknown for a computed list of arguments.
    applies: BTreeSet<(Name, Option<u64>)>,
    /// Whether it calls a function whose name is in a variable.
    pub(crate) applies_any: bool,
    /// Whether it sends a call or a cast to a generic server.
    pub(crate) calls_a_server: bool,
}

impl References {
    pub(crate) fn may_apply(&self, name: Name, arity: u64) -> bool {
        self.applies.contains(&(name, None))
            || self.applies.contains(&(name, Some(arity)))
            || (self.applies_any && self.names.contains(&name))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Call(Symbol),
    Wait,
}

/// Collects the steps and the references of one function.
struct Reader<'s> {
    symbols: &'s mut Symbols,
    steps: Vec<Step>,
    references: References,
    has_received: bool,
    has_hidden_effects: bool,
    /// The atoms that were put into registers since the last call.
    arguments: SmallVec<[(Register, Name); 4]>,
}

impl Reader<'_> {
    fn read(&mut self, code: &ModuleCode<'_>, function: usize) -> Option<()> {
        for instruction in &code.functions[function].instructions {
            let number = instruction.number;
            // The `wait` of a `receive` follows the code of its clauses.
            if number == opcode::LOOP_REC || (opcode::WAITS.contains(&number) && !self.has_received) {
                self.steps.push(Step::Wait);
            }
            self.has_received |= number == opcode::LOOP_REC;
            self.has_hidden_effects |= opcode::is_call(number) && !opcode::is_direct_call(number);
            if opcode::APPLIES.contains(&number) {
                let arity = instruction.operands.first()?.number()?;
                self.apply(Register::X(arity.saturating_add(1)), Some(arity));
            }
            if number == opcode::MOVE
                && let Resolved::Atom(name) = code.operand(function, instruction, 0)?
            {
                self.arguments.push((instruction.register(1)?, self.symbols.name(name)));
            }
            for (place, operand) in instruction.operands.iter().enumerate() {
                let is_jump = matches!(operand, Operand::Label(_)) && !opcode::CALLS.contains(&number);
                if !is_jump && !matches!(operand, Operand::Packed(..)) {
                    self.add(code, &code.operand(function, instruction, place)?);
                }
            }
        }
        Some(())
    }

    fn add(&mut self, code: &ModuleCode<'_>, operand: &Resolved<'_>) {
        match *operand {
            Resolved::Import("erlang", "apply" | "make_fun", 3) => self.apply(Register::X(1), None),
            Resolved::Import(module, name, arity) if module != "erlang" => self.call(module, name, arity),
            Resolved::Function(callee) if !code.functions[callee].is_generated() => {
                self.call(code.name(), code.functions[callee].name, code.functions[callee].arity);
            }
            Resolved::Atom(name) => {
                self.references.names.push(self.symbols.name(name));
            }
            Resolved::Literal(literal) => {
                self.has_hidden_effects |= captures(&literal.encoded).next().is_some();
                for thunk in thunks(&literal.encoded) {
                    self.call(&thunk.module, &thunk.name, thunk.arity);
                }
                let names = external::names(&literal.encoded).map(|name| self.symbols.name(name));
                self.references.names.extend(names);
            }
            _ => {}
        }
    }

    fn apply(&mut self, name: Register, arity: Option<u64>) {
        match self.arguments.iter().rfind(|(register, _)| *register == name) {
            Some((_, name)) => self.references.applies.extend([(*name, arity)]),
            None => self.references.applies_any = true,
        }
        self.arguments.clear();
    }

    fn call(&mut self, module: &str, name: &str, arity: u64) {
        self.arguments.clear();
        if WAITING.contains(&name) {
            self.steps.push(Step::Wait);
        }
        self.references.calls_a_server |= SERVERS.contains(&module) && matches!(name, "call" | "cast");
        self.steps.push(Step::Call(self.symbols.of(module, name, arity)));
    }
}

impl Calls {
    pub(super) fn of(code: &ModuleCode<'_>, symbols: &mut Symbols) -> Option<Self> {
        let mut calls =
            Self { receives_anything: code.functions.iter().any(receives_anything), ..Self::default() };
        let mut steps = Vec::new();
        for (index, function) in code.functions.iter().enumerate().filter(|(_, one)| !one.is_generated()) {
            let mut reader = Reader {
                symbols,
                steps: Vec::new(),
                references: References::default(),
                has_received: false,
                has_hidden_effects: false,
                arguments: SmallVec::new(),
            };
            for part in code.reached(index, |one| one.is_generated()) {
                reader.read(code, part)?;
            }
            let caller = reader.symbols.of(code.name(), function.name, function.arity);
            calls.has_hidden_effects |= reader.has_hidden_effects || reader.steps.contains(&Step::Wait);
            let mut callees = Vec::new();
            for step in &reader.steps {
                match step {
                    Step::Call(callee) => callees.push(*callee),
                    Step::Wait => calls.waiting.extend([caller]),
                }
            }
            callees.sort_unstable();
            callees.dedup();
            calls.callees.insert(caller, callees);
            if describes_its_module(function.name) {
                reader.references = References::default();
            }
            reader.references.names.sort_unstable();
            reader.references.names.dedup();
            calls.references.insert(caller, reader.references);
            steps.push((caller, reader.steps));
        }
        if !calls.waiting.is_empty() {
            calls.steps.extend(steps);
        }
        Some(calls)
    }

    pub(super) fn renumbered(mut self, new: &Renumbering) -> Self {
        fn rekeyed<T>(map: BTreeMap<Symbol, T>, new: &Renumbering) -> BTreeMap<Symbol, T> {
            map.into_iter().map(|(function, value)| (new.symbol(function), value)).collect()
        }
        for callees in self.callees.values_mut() {
            callees.iter_mut().for_each(|callee| *callee = new.symbol(*callee));
            callees.sort_unstable();
        }
        for references in self.references.values_mut() {
            references.names.iter_mut().for_each(|name| *name = new.name(*name));
            references.applies =
                references.applies.iter().map(|(name, arity)| (new.name(*name), *arity)).collect();
        }
        for step in self.steps.values_mut().flatten() {
            if let Step::Call(callee) = step {
                *callee = new.symbol(*callee);
            }
        }
        Self {
            callees: rekeyed(self.callees, new),
            references: rekeyed(self.references, new),
            waiting: self.waiting.iter().map(|function| new.symbol(*function)).collect(),
            steps: rekeyed(self.steps, new),
            ..self
        }
    }

    /// Whether one round of a loop may wait between two of the selected calls.
    pub(crate) fn waits_between(&self, function: Symbol, is_selected: impl Fn(Symbol) -> bool) -> bool {
        let mut has_called = false;
        let mut has_waited = false;
        for step in self.steps.get(&function).into_iter().flatten() {
            match *step {
                Step::Wait => has_waited |= has_called,
                // This begins the next round.
                Step::Call(callee) if self.below(callee).contains(&function) => {}
                Step::Call(callee) if is_selected(callee) && has_waited => return true,
                Step::Call(callee) if is_selected(callee) => has_called = true,
                Step::Call(callee) => {
                    let waits =
                        self.waiting.contains(&callee) || !self.below(callee).is_disjoint(&self.waiting);
                    has_waited |= has_called && waits;
                }
            }
        }
        false
    }

    /// Whether it is the loop of a process: it waits, and calls itself again.
    pub(crate) fn is_loop(&self, function: Symbol) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        let reached = self.below(function);
        reached.contains(&function) && !reached.is_disjoint(&self.waiting)
    }

    /// Whether a function calls one whose name is in a variable.
    pub(crate) fn applies_any(&self, function: Symbol) -> bool {
        self.references.get(&function).is_some_and(|references| references.applies_any)
    }

    /// Whether it is the loop of a process, or enters one in its module.
    pub(crate) fn leads_to_loop(&self, function: Symbol) -> bool {
        !self.waiting.is_empty() && self.below(function).into_iter().any(|one| self.is_loop(one))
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

fn receives_anything(function: &FunctionCode<'_>) -> bool {
    let count = |number| function.instructions.iter().filter(|one| one.number == number).count();
    count(opcode::LOOP_REC) > count(opcode::LOOP_REC_END)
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

/// The references of the form `fun M:F/0` in encoded terms. Such a fun is usually called right away, as by a task or an
/// agent, whereas one with arguments is usually a handler for later. Searching the bytes is much faster than decoding
/// every literal.
pub(super) fn thunks(encoded: &[u8]) -> impl Iterator<Item = FunctionId> {
    captures(encoded).filter(|function| function.arity == 0)
}

fn captures(encoded: &[u8]) -> impl Iterator<Item = FunctionId> {
    let starts = encoded.iter().enumerate().filter(|(_, byte)| **byte == external::FUN);
    starts.filter_map(|(at, _)| match external::decode_fun(&encoded[at + 1..])? {
        Term::Fun { module, name, arity } => Some(FunctionId { module, name, arity: arity.into() }),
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
            assert!(all.references == some.references && all.steps == some.steps, "{}", path.display());
            compared += 1;
        }
        assert!(compared > 70);
    }
}
