//! Executes one function with symbolic values, and records its sites.

use super::branches::{Branches, Outcome, State};
use super::registers::{Registers, discards_result};
use super::site::{Context, Site, Target, Trace};
use super::tags::Tags;
use super::value::{Known, Origin, Value};
use crate::beam::digest::digest;
use crate::beam::file::code::{Literal, MAX_ARITY, ModuleCode, Resolved};
use crate::beam::file::control_flow::ControlFlow;
use crate::beam::file::instructions::{Instruction, Operand, Register};
use crate::beam::file::opcode;
use crate::beam::kind::Kind;
use crate::libraries::LIBRARIES;
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use rustc_hash::FxHashMap;
use std::mem;
use std::rc::Rc;

/// The two outcomes of a `try`, and of a call that may raise.
const RETURNS: usize = 0;
const RAISES: usize = 1;

pub(super) struct Tracker<'c, 'b> {
    code: &'c ModuleCode<'b>,
    function: usize,
    instructions: &'c [Instruction<'b>],
    context: Context<'c>,
    branches: Branches,
    /// The state at the instruction that is being executed.
    state: State,
    sites: Vec<Site>,
    results: Vec<Value>,
    exits: Vec<Value>,
    tags_of_returns: Vec<Tags>,
    /// What each outcome of the last instruction says about the tag.
    tested_tags: Vec<Option<Tags>>,
    inputs: FxHashMap<usize, Vec<Known>>,
    map_updates: Vec<usize>,
}

impl<'c, 'b> Tracker<'c, 'b> {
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
            exits: Vec::new(),
            tags_of_returns: Vec::new(),
            tested_tags: Vec::new(),
            inputs: FxHashMap::default(),
            map_updates: Vec::new(),
        }
    }

    /// Returns `None` if the code is corrupt.
    pub(super) fn run(mut self) -> Option<Trace> {
        let id = self.code.id(self.function);
        let flow = ControlFlow::of(self.code, self.function);
        let entry =
            State { registers: Registers::with_parameters(id.arity.min(MAX_ARITY)), ..State::default() };
        let mut arriving = FxHashMap::from_iter([(0, vec![entry])]);
        for position in flow.in_execution_order() {
            self.state = self.branches.join(arriving.remove(&position)?)?;
            let successors = flow.successors(position);
            self.execute(position, successors.len())?;
            if let [only] = successors {
                arriving.entry(*only).or_default().push(mem::take(&mut self.state));
                continue;
            }
            let mut tested_tags = mem::take(&mut self.tested_tags).into_iter();
            for (number, successor) in successors.iter().enumerate() {
                let mut state = self.state.clone();
                state.tags = tested_tags.next().flatten().unwrap_or(state.tags);
                // The body of a `try` always runs. Its outcome is known only at its end.
                if !opcode::installs_handler(self.instructions[position].opcode) {
                    state.outcomes = [Outcome { branch: position, number }].into();
                }
                arriving.entry(*successor).or_default().push(state);
            }
        }
        Some(Trace {
            id,
            parts: self.code.with_its_funs(self.function),
            sites: self.sites,
            result: Value::computed("either", &self.results),
            returns: self.results,
            exits: self.exits,
            tags_of_returns: self.tags_of_returns,
            inputs: self.inputs,
            map_updates: self.map_updates,
        })
    }

    fn execute(&mut self, position: usize, outcome_count: usize) -> Option<()> {
        let instruction = &self.instructions[position];
        let opcode = instruction.opcode;
        if opcode::is_call(opcode) {
            return self.call(position);
        }
        let resolved = self.code.operands(self.function, instruction)?;
        let mut operands = Vec::from_iter(resolved.iter().map(|operand| self.value_of(operand)));
        match (opcode, resolved.first()) {
            (opcode::RETURN, _) => self.add_return(self.x_register(0)),
            (opcode::MAKE_FUN3, Some(Resolved::Function(fun))) => {
                let captured = operands.split_off(3.min(operands.len()));
                let value = self.add_reference(Target::Local(*fun), captured);
                self.state.registers.set_operand(instruction, 1, value);
            }
            // Compilers before OTP 24 pass the captured values in the first registers.
            (opcode::MAKE_FUN2, Some(Resolved::Function(fun))) => {
                let any_register = Value::computed(opcode, self.state.registers.all());
                let count = self.code.functions[*fun].arity.min(MAX_ARITY);
                let value = self.add_reference(Target::Local(*fun), vec![any_register; count as usize]);
                self.state.registers.set(Register::X(0), value);
            }
            (opcode::TRY_END | opcode::TRY_CASE | opcode::CATCH_END, _) => self.leave_handler(opcode),
            _ if opcode::installs_handler(opcode) => {
                self.branches.add(
                    position,
                    &self.state.outcomes,
                    &["returns", "raises"].map(Value::constant),
                );
                self.state.handlers.push(position);
            }
            _ => self.compute(position, operands, outcome_count)?,
        }
        Some(())
    }

    /// Executes a test, a move, or an instruction that builds or takes apart a term.
    fn compute(&mut self, position: usize, mut operands: Vec<Value>, outcome_count: usize) -> Option<()> {
        let instruction = &self.instructions[position];
        match instruction.opcode {
            opcode::PUT_TUPLE2 => self.add_references_by_name(operands.get_mut(2..)?),
            opcode::PUT_MAP_ASSOC | opcode::PUT_MAP_EXACT => {
                self.record_inputs(position, &operands);
                self.map_updates.push(position);
            }
            _ => {}
        }
        if matches!(
            instruction.opcode,
            opcode::PUT_LIST | opcode::PUT_TUPLE2 | opcode::PUT_MAP_ASSOC | opcode::PUT_MAP_EXACT
        ) {
            operands.iter_mut().for_each(Value::mark_as_element);
        }
        let inputs = self.state.registers.execute(instruction, &operands);
        self.may_raise_depending_on(&inputs);
        if outcome_count > 1 {
            let tags = |number| Tags::after_test(instruction.opcode, &operands, number);
            self.tested_tags = (0..outcome_count).map(tags).collect();
            let test = |number| test_of_outcome(instruction.opcode, number, &operands, &inputs);
            self.branches.add(position, &self.state.outcomes, &Vec::from_iter((0..outcome_count).map(test)));
        }
        Some(())
    }

    fn add_return(&mut self, value: Value) {
        self.results.push(value);
        self.tags_of_returns.push(self.state.tags.clone());
        self.exits.push(self.branches.condition(&self.state.outcomes));
    }

    fn record_inputs(&mut self, position: usize, inputs: &[Value]) {
        self.inputs.insert(position, inputs.iter().map(|input| input.known.clone()).collect());
    }

    fn x_register(&self, number: u64) -> Value {
        self.state.registers.get(Register::X(number))
    }

    /// Whether an enclosing `try` returns or raises now depends on these inputs too.
    fn may_raise_depending_on(&mut self, inputs: &Value) {
        if inputs.origins.is_empty() {
            return;
        }
        for handler in &self.state.handlers {
            self.branches.add_dependency(*handler, inputs);
        }
    }

    fn leave_handler(&mut self, opcode: u8) {
        let Some(branch) = self.state.handlers.pop() else { return };
        let outcome = Outcome { branch, number: if opcode == opcode::TRY_END { RETURNS } else { RAISES } };
        let exception = self.branches.condition(&[outcome].into());
        // After a `catch`, both outcomes continue here, with a result or an exception in the same register.
        if opcode == opcode::CATCH_END {
            let either = Value::computed("either", [&self.x_register(0), &exception]);
            self.state.registers.set(Register::X(0), either);
            return;
        }
        self.state.outcomes.insert(outcome);
        if opcode == opcode::TRY_CASE {
            // The registers get the exception's class, reason and stack trace.
            for number in 0..3 {
                self.state.registers.set(Register::X(number), Value::computed(number, [&exception]));
            }
        }
    }

    fn call(&mut self, position: usize) -> Option<()> {
        let instruction = &self.instructions[position];
        let mut arguments =
            Vec::from_iter((0..arity_of_call(instruction)?).map(|number| self.x_register(number)));
        self.record_inputs(position, &arguments);
        let target = self.target_of_call(instruction, &mut arguments)?;
        let mut known = Known::Nothing;
        if let Target::Remote(callee) = &target {
            known = Kind::returned_by(callee).map_or(Known::Nothing, Known::OfKind);
            // In `GenServer.call(Cart, :total)`, the two atoms are a process and a message.
            if !LIBRARIES.processes.addressing.contains(callee) {
                self.add_references_by_name(&mut arguments);
            }
        }
        let may_be_a_check = self.may_be_a_check(&target, position);
        let is_log =
            matches!(&target, Target::Remote(callee) if LIBRARIES.functions.writing_logs.contains(callee));
        let result = self.add_site(true, target, arguments).known_as(known);
        let result = if is_log { self.value_of(&Resolved::Atom("ok")) } else { result };
        self.may_raise_depending_on(&result);
        if opcode::is_tail_call(instruction.opcode) {
            self.add_return(result.clone());
        } else if may_be_a_check {
            self.branches.add(position, &self.state.outcomes, &[result.clone(), result.clone()]);
            self.state.outcomes = [Outcome { branch: position, number: RETURNS }].into();
        }
        self.state.registers.return_from_call(result);
        Some(())
    }

    /// A call such as `authorize!(user)` decides whether the rest of its caller runs, by raising.
    fn may_be_a_check(&self, target: &Target, position: usize) -> bool {
        let name = match target {
            Target::Remote(callee) if LIBRARIES.functions.logging.contains(callee) => return false,
            Target::Remote(callee) => callee.name.as_str(),
            Target::Local(callee) => self.code.functions[*callee].name,
            Target::Dynamic { .. } | Target::Configured | Target::Fun | Target::Module(_) => "",
        };
        name.ends_with('!') || discards_result(&self.instructions[position + 1..])
    }

    /// Finds out what a call instruction calls, and adds the values that decide that to `arguments`.
    fn target_of_call(
        &mut self,
        instruction: &Instruction<'b>,
        arguments: &mut Vec<Value>,
    ) -> Option<Target> {
        let code = self.code;
        let arity = arguments.len() as u64;
        Some(match (instruction.opcode, code.operand(self.function, instruction, 1)) {
            (opcode::SEND, _) => Target::Remote(FunctionId::new("erlang", "send", 2)),
            (opcode::CALL_FUN2, _) => {
                arguments.push(self.value_of(&code.operand(self.function, instruction, 2)?));
                Target::Fun
            }
            (opcode, _) if opcode::is_fun_call(opcode) => {
                arguments.push(self.x_register(arity));
                Target::Fun
            }
            (opcode, _) if opcode::is_apply(opcode) => {
                arguments.push(self.x_register(arity));
                arguments.push(self.x_register(arity + 1));
                dynamic_target(&mut arguments[arity as usize..], Some(arity))?
            }
            (_, Some(Resolved::Import("erlang", "apply" | "make_fun", 3))) => {
                dynamic_target(arguments, None)?
            }
            (_, Some(Resolved::Import("erlang", "apply", 2))) => {
                // The fun is the first argument here, and a site has it last.
                arguments.reverse();
                Target::Fun
            }
            (_, Some(Resolved::Import(module, name, arity))) => {
                Target::Remote(FunctionId::new(module, name, arity))
            }
            (_, Some(Resolved::Function(callee))) => Target::Local(callee),
            _ => return None,
        })
    }

    /// A module followed by a name, as in `spawn(M, F, A)` or `{M, F, A}`, is treated like a fun.
    fn add_references_by_name(&mut self, values: &mut [Value]) {
        for index in 1..values.len() {
            if let Some(target) = self.target_by_name(values[index - 1].atom(), values[index].atom()) {
                let reference = self.add_reference(target, Vec::new());
                values[index].origins = Value::computed("and", [&values[index], &reference]).origins;
            }
        }
    }

    fn target_by_name(&self, module: Option<&str>, name: Option<&str>) -> Option<Target> {
        let module = module.filter(|module| (self.context.is_module)(module))?;
        Some(Target::Dynamic { module: Some(module.to_owned()), name: Some(name?.to_owned()), arity: None })
    }

    fn module_target(&self, name: &str) -> Option<Target> {
        if (self.context.is_module)(name) { Some(Target::Module(name.to_owned())) } else { None }
    }

    /// Adds a site that names code without calling it.
    fn add_reference(&mut self, target: Target, captured: Vec<Value>) -> Value {
        self.add_site(false, target, captured)
    }

    /// Adds a site, and returns its result.
    fn add_site(&mut self, is_call: bool, target: Target, arguments: Vec<Value>) -> Value {
        let Value { fingerprint, .. } = match (&target, self.context.noise) {
            // The name of a fun depends on the code around it, so the fun's own code stands for it.
            (Target::Local(fun), Some(noise)) if self.code.functions[*fun].is_generated() => {
                Value::computed(digest(self.code, &self.code.with_its_funs(*fun), noise), &arguments)
            }
            (Target::Local(callee), _) => Value::computed(self.code.id(*callee), &arguments),
            _ => Value::computed(&target, &arguments),
        };
        let origins = [Origin::Site(self.sites.len())].into();
        let condition = self.branches.condition(&self.state.outcomes);
        let tags = self.state.tags.clone();
        self.sites.push(Site { is_call, target, arguments, condition, tags, fingerprint });
        Value { fingerprint, origins, known: Known::Nothing }
    }

    fn value_of(&mut self, operand: &Resolved<'_>) -> Value {
        match *operand {
            Resolved::Atom(name) => {
                let reference = self.module_target(name).map(|target| self.add_reference(target, Vec::new()));
                Value::computed(name, &reference).known_as(Known::constant(Term::atom(name)))
            }
            Resolved::Literal(literal) => self.value_of_literal(literal),
            Resolved::Text(text) => Value::constant(text),
            Resolved::Import("erlang", "self", 0) => Value::constant(("self", 0)).known_as(Known::OwnProcess),
            Resolved::Import(_, name, arity) => Value::constant((name, arity)),
            Resolved::Function(_) | Resolved::Label(_) => Value::default(),
            Resolved::Other(operand) => match operand.register() {
                Some(register) => self.state.registers.get(register),
                None => Value::constant(operand).known_as(immediate(operand)),
            },
        }
    }

    fn value_of_literal(&mut self, literal: &Literal) -> Value {
        let Some(term) = literal.shared_term() else { return Value::constant(&literal.encoded) };
        let mut targets = Vec::new();
        for target in term.parts().filter_map(|part| self.target_in_literal(part)) {
            if !is_location_of_log(term) && !targets.contains(&target) {
                targets.push(target);
            }
        }
        let references =
            Vec::from_iter(targets.into_iter().map(|target| self.add_reference(target, Vec::new())));
        let value = match self.context.noise {
            Some(noise) => Value::computed(external::encode(&noise.removed(term)), &references),
            None => Value::computed(&literal.encoded, &references),
        };
        value.known_as(Known::Constant(Rc::clone(term)))
    }

    fn target_in_literal(&self, part: &Term) -> Option<Target> {
        match part {
            Term::Atom(name) => self.module_target(name),
            Term::Fun { module, name, arity } => {
                Some(Target::Remote(FunctionId::new(module, name, (*arity).into())))
            }
            Term::Tuple(elements) => {
                self.target_by_name(elements.first()?.as_atom(), elements.get(1)?.as_atom())
            }
            _ => None,
        }
    }
}

/// A log statement names the function that it is in, and nothing calls that name.
fn is_location_of_log(literal: &Term) -> bool {
    let location = literal.get(&LIBRARIES.functions.log_location_key).and_then(Term::as_tuple);
    matches!(literal, Term::Map(_)) && matches!(location, Some([_, _, Term::Integer(_)]))
}

fn arity_of_call(instruction: &Instruction<'_>) -> Option<u64> {
    let arity = match instruction.opcode {
        opcode::SEND => 2,
        opcode::CALL_FUN2 => instruction.number(1)?,
        _ => instruction.number(0)?,
    };
    if arity <= MAX_ARITY { Some(arity) } else { None }
}

/// The target of a call whose module and name are the first two of these values.
fn dynamic_target(values: &mut [Value], arity: Option<u64>) -> Option<Target> {
    let [module_value, name_value, ..] = values else { return None };
    let module = module_value.atom().map(str::to_owned);
    // The target has the module's name now, and the function that runs does not get it as an argument.
    if module.is_some() {
        *module_value = Value::default();
    }
    Some(Target::Dynamic { module, name: name_value.atom().map(str::to_owned), arity })
}

/// The term that an instruction has in an operand, without referring to a table.
fn immediate(operand: Operand<'_>) -> Known {
    match (operand, operand.integer()) {
        (Operand::Atom(0), _) => Known::constant(Term::List(Vec::new())),
        (Operand::Packed(..), Some(integer)) => Known::constant(Term::Integer(integer.into())),
        _ => Known::Nothing,
    }
}

/// What decides one outcome of an instruction. A case of a jump table does not depend on which other cases there are.
fn test_of_outcome(opcode: u8, number: usize, operands: &[Value], inputs: &Value) -> Value {
    let is_case = number > 0 && matches!(opcode, opcode::SELECT_VAL | opcode::SELECT_TUPLE_ARITY);
    match operands.get(1 + 2 * number) {
        Some(case) if is_case => Value::computed(opcode, [&operands[0], case]),
        _ => Value::computed(number, [inputs]),
    }
}
