//! Runs one function symbolically, and notes its sites.

use super::branches::{Branches, State, in_order};
use super::registers::discard_result;
use super::site::{Context, Dependence, Site, Target};
use super::value::{Known, Origin, Value};
use crate::beam::calls::SERVERS;
use crate::beam::code::{Literal, MAX_ARITY, ModuleCode, Resolved};
use crate::beam::digest::digest;
use crate::beam::instructions::{BeamInstruction, Operand, Register, opcode};
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use rustc_hash::FxHashMap;

const LOGGERS: [&str; 5] = ["Elixir.IO", "Elixir.Logger", "io", "logger", "telemetry"];

pub(super) struct Reader<'c, 'b> {
    code: &'c ModuleCode<'b>,
    function: usize,
    instructions: &'c [BeamInstruction<'b>],
    context: Context<'c>,
    branches: Branches,
    /// At the instruction that is being read.
    state: State,
    sites: Vec<Site>,
    results: Vec<Value>,
}

impl<'c, 'b> Reader<'c, 'b> {
    pub(super) fn new(code: &'c ModuleCode<'b>, function: usize, context: Context<'c>) -> Self {
        Self {
            code,
            function,
            instructions: &code.functions[function].instructions,
            context,
            branches: Branches::default(),
            state: State::default(),
            sites: Vec::new(),
            results: Vec::new(),
        }
    }

    pub(super) fn read(mut self) -> Option<Dependence> {
        let id = self.code.id(self.function);
        let parameters =
            (0..id.arity.min(MAX_ARITY.into())).map(|one| (Register::X(one), Value::parameter(one)));
        let entry = State { registers: parameters.collect(), ..State::default() };
        let mut arriving = FxHashMap::from_iter([(0, vec![entry])]);
        let successors = self.successors();
        for position in in_order(&successors) {
            self.state = self.branches.join(arriving.remove(&position)?)?;
            let next = &successors[position];
            self.step(position, next.len())?;
            if let [only] = next.as_slice() {
                arriving.entry(*only).or_default().push(std::mem::take(&mut self.state));
                continue;
            }
            for (outcome, target) in next.iter().enumerate() {
                let mut state = self.state.clone();
                // The body of a `try` always runs. Its outcome is known only at its end.
                if !opcode::HANDLERS.contains(&self.instructions[position].number) {
                    state.edges = [(position, outcome)].into();
                }
                arriving.entry(*target).or_default().push(state);
            }
        }
        let parts = self.code.reached(self.function, |one| one.is_generated());
        Some(Dependence { id, parts, sites: self.sites, result: Value::computed("either", &self.results) })
    }

    /// For each instruction, the next one if it may continue there, and then its labels.
    fn successors(&self) -> Vec<Vec<usize>> {
        let all = self.instructions.iter().enumerate();
        let labels = all.clone().filter(|(_, one)| one.number == opcode::LABEL);
        let labels = FxHashMap::from_iter(
            labels.map(|(position, one)| (one.operands.first().and_then(Operand::number), position)),
        );
        let of = |(position, instruction): (usize, &BeamInstruction<'b>)| {
            let mut next = Vec::new();
            if !self.ends_a_path(instruction) {
                next.push(position + 1);
            }
            if !opcode::is_call(instruction.number) {
                let jumps =
                    instruction.operands.iter().filter(|operand| matches!(operand, Operand::Label(1..)));
                next.extend(jumps.filter_map(|label| labels.get(&label.number())));
            }
            next
        };
        all.map(of).collect()
    }

    fn ends_a_path(&self, instruction: &BeamInstruction<'b>) -> bool {
        opcode::ENDS.contains(&instruction.number)
            || opcode::RAISES_OR_WAITS.contains(&instruction.number)
            || matches!(
                self.code.operand(self.function, instruction, 1),
                Some(
                    Resolved::Import("erlang", "error", _) | Resolved::Import("erlang", "exit" | "throw", 1)
                )
            )
    }

    fn step(&mut self, position: usize, outcomes: usize) -> Option<()> {
        let instruction = &self.instructions[position];
        let number = instruction.number;
        if opcode::is_call(number) {
            return self.call(position);
        }
        let resolved = self.code.operands(self.function, instruction)?;
        let mut operands = Vec::from_iter(resolved.iter().map(|operand| self.value(operand)));
        match (number, resolved.first()) {
            (opcode::RETURN, _) => self.results.push(self.state.get(Register::X(0))),
            (opcode::MAKE_FUN3, Some(Resolved::Function(fun))) => {
                let value = self.site(false, Target::Local(*fun), operands.split_off(3.min(operands.len())));
                self.state.set(instruction.register(1), value);
            }
            // Compilers before OTP 24 pass the captured values in the first registers.
            (opcode::MAKE_FUN2, Some(Resolved::Function(fun))) => {
                let all = Value::computed(number, self.state.registers.values());
                let count = self.code.functions[*fun].arity.min(MAX_ARITY.into());
                let value = self.site(false, Target::Local(*fun), (0..count).map(|_| all.clone()).collect());
                self.state.set(Some(Register::X(0)), value);
            }
            (opcode::TRY_END | opcode::TRY_CASE | opcode::CATCH_END, _) => self.leave_handler(number),
            _ if opcode::HANDLERS.contains(&number) => {
                self.branches.add(position, &self.state.edges, &["returns", "raises"].map(Value::constant));
                self.state.handlers.push(position);
            }
            _ => {
                if number == opcode::PUT_TUPLE2 {
                    self.capture_by_name(operands.get_mut(2..)?);
                }
                let inputs = self.state.apply(instruction, &operands);
                self.may_raise(&inputs);
                if outcomes > 1 {
                    let tests = Vec::from_iter(
                        (0..outcomes).map(|outcome| test(number, outcome, &operands, &inputs)),
                    );
                    self.branches.add(position, &self.state.edges, &tests);
                }
            }
        }
        Some(())
    }

    fn may_raise(&mut self, inputs: &Value) {
        for handler in self.state.handlers.iter().filter(|_| !inputs.origins.is_empty()) {
            self.branches.extend(*handler, inputs);
        }
    }

    fn leave_handler(&mut self, number: u8) {
        let Some(position) = self.state.handlers.pop() else { return };
        let edge = (position, usize::from(number != opcode::TRY_END));
        let exception = self.branches.control(&[edge].into());
        if number == opcode::CATCH_END {
            let either = Value::computed("either", [&self.state.get(Register::X(0)), &exception]);
            self.state.set(Some(Register::X(0)), either);
            return;
        }
        self.state.edges.insert(edge);
        if number == opcode::TRY_CASE {
            for part in 0..3 {
                self.state.set(Some(Register::X(part)), Value::computed(part, [&exception]));
            }
        }
    }

    fn call(&mut self, position: usize) -> Option<()> {
        let instruction = &self.instructions[position];
        let (target, mut arguments) = self.callee(instruction)?;
        // In `GenServer.call(Cart, :total)`, the two atoms are a process and a message.
        if matches!(&target, Target::Remote(callee) if !SERVERS.contains(&callee.module.as_str()) && !callee.name.starts_with("send"))
        {
            self.capture_by_name(&mut arguments);
        }
        let is_a_check = self.may_be_a_check(&target, position);
        let result = self.site(true, target, arguments);
        self.may_raise(&result);
        if opcode::ENDS.contains(&instruction.number) {
            self.results.push(result.clone());
        } else if is_a_check {
            self.branches.add(position, &self.state.edges, &[result.clone(), result.clone()]);
            self.state.edges = [(position, 0)].into();
        }
        self.state.registers.retain(|register, _| matches!(register, Register::Y(_)));
        self.state.set(Some(Register::X(0)), result);
        Some(())
    }

    /// A call such as `authorize!(user)` decides whether the rest of its caller runs, by raising.
    fn may_be_a_check(&self, target: &Target, position: usize) -> bool {
        let name = match target {
            Target::Remote(callee) if LOGGERS.contains(&callee.module.as_str()) => return false,
            Target::Remote(callee) => callee.name.as_str(),
            Target::Local(callee) => self.code.functions[*callee].name,
            Target::Dynamic { .. } | Target::Fun | Target::Module(_) => "",
        };
        name.ends_with('!') || discard_result(&self.instructions[position + 1..])
    }

    fn callee(&mut self, instruction: &BeamInstruction<'b>) -> Option<(Target, Vec<Value>)> {
        let code = self.code;
        let arity = match instruction.number {
            opcode::SEND => 2,
            number => instruction.operands.get(usize::from(number == opcode::CALL_FUN2))?.number()?,
        };
        let arity = Some(arity).filter(|arity| *arity <= MAX_ARITY.into())?;
        let register = |number| self.state.get(Register::X(number));
        let dynamic = |first: u64, arity| Target::Dynamic {
            module: register(first).atom().map(str::to_owned),
            name: register(first + 1).atom().map(str::to_owned),
            arity,
        };
        let mut arguments = Vec::from_iter((0..arity).map(register));
        let target = match (instruction.number, code.operand(self.function, instruction, 1)) {
            (opcode::SEND, _) => Target::Remote(FunctionId::new("erlang", "send", 2)),
            (opcode::CALL_FUN2, _) => {
                arguments.push(self.value(&code.operand(self.function, instruction, 2)?));
                Target::Fun
            }
            (number, _) if opcode::FUN_CALLS.contains(&number) => {
                arguments.push(register(arity));
                Target::Fun
            }
            (number, _) if opcode::APPLIES.contains(&number) => {
                arguments.extend([arity, arity + 1].map(register));
                dynamic(arity, Some(arity))
            }
            (_, Some(Resolved::Import("erlang", "apply" | "make_fun", 3))) => dynamic(0, None),
            (_, Some(Resolved::Import("erlang", "apply", 2))) => {
                arguments.reverse();
                Target::Fun
            }
            (_, Some(Resolved::Import(module, name, arity))) => {
                Target::Remote(FunctionId::new(module, name, arity))
            }
            (_, Some(Resolved::Function(callee))) => Target::Local(callee),
            _ => return None,
        };
        // The target has the module's name, which is no argument to the function that runs.
        if let Target::Dynamic { module: Some(_), arity, .. } = target {
            *arguments.get_mut(usize::try_from(arity.unwrap_or(0)).ok()?)? = Value::default();
        }
        Some((target, arguments))
    }

    /// A module followed by a name, as in `spawn(M, F, A)` or `{M, F, A}`, is treated like a fun.
    fn capture_by_name(&mut self, values: &mut [Value]) {
        for place in 1..values.len() {
            if let Some(target) = self.by_name(values[place - 1].atom(), values[place].atom()) {
                let capture = self.site(false, target, Vec::new());
                values[place].origins = Value::computed("and", [&values[place], &capture]).origins;
            }
        }
    }

    fn by_name(&self, module: Option<&str>, name: Option<&str>) -> Option<Target> {
        let module = module.filter(|module| (self.context.is_module)(module))?;
        Some(Target::Dynamic { module: Some(module.to_owned()), name: Some(name?.to_owned()), arity: None })
    }

    /// Adds a site, and returns its result.
    fn site(&mut self, is_call: bool, target: Target, arguments: Vec<Value>) -> Value {
        let fingerprint = match (&target, self.context.noise) {
            // The name of a fun depends on the code around it.
            (Target::Local(fun), Some(noise)) if self.code.functions[*fun].is_generated() => {
                let parts = self.code.reached(*fun, |one| one.is_generated());
                Value::computed(digest(self.code, &parts, noise), &arguments).fingerprint
            }
            (Target::Local(callee), _) => Value::computed(self.code.id(*callee), &arguments).fingerprint,
            _ => Value::computed(&target, &arguments).fingerprint,
        };
        let origins = [Origin::Site(self.sites.len())].into();
        let control = self.branches.control(&self.state.edges);
        self.sites.push(Site { is_call, target, arguments, control, fingerprint });
        Value { fingerprint, origins, known: Known::Nothing }
    }

    fn value(&mut self, operand: &Resolved<'_>) -> Value {
        match *operand {
            Resolved::Atom(name) => {
                let mention = self.mention(name).map(|target| self.site(false, target, Vec::new()));
                Value { known: Known::Atom(name.into()), ..Value::computed(name, &mention) }
            }
            Resolved::Literal(literal) => self.literal(literal),
            Resolved::Text(text) => Value::constant(text),
            Resolved::Import("erlang", "self", 0) => {
                Value { known: Known::OwnProcess, ..Value::constant(("self", 0)) }
            }
            Resolved::Import(_, name, arity) => Value::constant((name, arity)),
            Resolved::Function(_) | Resolved::Label(_) => Value::default(),
            Resolved::Other(other) => match other.register() {
                Some(register) => self.state.get(register),
                None => Value::constant(other),
            },
        }
    }

    fn mention(&self, name: &str) -> Option<Target> {
        (self.context.is_module)(name).then(|| Target::Module(name.to_owned()))
    }

    fn literal(&mut self, literal: &Literal) -> Value {
        let Some(term) = literal.term() else { return Value::constant(&literal.encoded) };
        let mut targets = Vec::new();
        for part in term.parts() {
            let target = match part {
                Term::Atom(name) => self.mention(name),
                Term::Fun { module, name, arity } => {
                    Some(Target::Remote(FunctionId::new(module, name, (*arity).into())))
                }
                Term::Tuple(elements) if elements.len() > 1 => {
                    self.by_name(elements[0].as_atom(), elements[1].as_atom())
                }
                _ => None,
            };
            targets.extend(target.filter(|target| !targets.contains(target)));
        }
        let sites = Vec::from_iter(targets.into_iter().map(|target| self.site(false, target, Vec::new())));
        let mut value = match self.context.noise {
            Some(noise) => Value::computed(external::encode(&noise.removed(term)), &sites),
            None => Value::computed(&literal.encoded, &sites),
        };
        if let Some(elements) = term.as_tuple() {
            let known =
                |element: &Term| element.as_atom().map_or(Known::Nothing, |name| Known::Atom(name.into()));
            value.known = Known::tuple(elements.iter().map(known));
        }
        value
    }
}

/// The condition of one outcome. That of a case in a jump table does not depend on which other cases there are.
fn test(number: u8, outcome: usize, operands: &[Value], inputs: &Value) -> Value {
    let is_case = outcome > 0 && [opcode::SELECT_VAL, opcode::SELECT_TUPLE_ARITY].contains(&number);
    match operands.get(1 + 2 * outcome) {
        Some(case) if is_case => Value::computed(number, [&operands[0], case]),
        _ => Value::computed(outcome, [inputs]),
    }
}
