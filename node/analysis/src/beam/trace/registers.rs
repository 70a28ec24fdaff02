//! The registers of a function, and which of them an instruction reads and writes.

use super::value::{Known, Value};
use crate::beam::file::instructions::{Instruction, Register};
use crate::beam::file::opcode;
use crate::beam::kind::Kind;
use std::collections::BTreeMap;
use std::mem;

#[derive(Clone, Default)]
pub(super) struct Registers {
    values: BTreeMap<Register, Value>,
    /// All floating-point registers together.
    floats: Value,
}

impl Registers {
    pub(super) fn with_parameters(arity: u64) -> Self {
        let values = (0..arity).map(|number| (Register::X(number), Value::parameter(number))).collect();
        Self { values, floats: Value::default() }
    }

    /// The registers after several paths have met. `either` combines the values that they have for one register.
    pub(super) fn joined(paths: &[&Self], either: impl Fn(Vec<&Value>) -> Value) -> Self {
        let mut values = BTreeMap::new();
        for register in paths[0].values.keys() {
            if let Some(alternatives) = paths.iter().map(|path| path.values.get(register)).collect() {
                values.insert(*register, either(alternatives));
            }
        }
        Self { values, floats: either(paths.iter().map(|path| &path.floats).collect()) }
    }

    pub(super) fn get(&self, register: Register) -> Value {
        self.values.get(&register).cloned().unwrap_or_default()
    }

    pub(super) fn set(&mut self, register: Register, value: Value) {
        self.values.insert(register, value);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Value> {
        self.values.values()
    }

    /// Stores a value in the operand at this index, if that is a register.
    pub(super) fn set_operand(&mut self, instruction: &Instruction<'_>, index: usize, value: Value) {
        if let Some(register) = instruction.register(index) {
            self.set(register, value);
        }
    }

    /// Only the stack survives a call.
    pub(super) fn return_from_call(&mut self, result: Value) {
        self.values.retain(|register, _| matches!(register, Register::Y(_)));
        self.set(Register::X(0), result);
    }

    /// Executes an instruction that calls nothing. Returns one value that combines all inputs of the instruction, which is
    /// what its outcome depends on.
    pub(super) fn execute(&mut self, instruction: &Instruction<'_>, operands: &[Value]) -> Value {
        let opcode = instruction.opcode;
        let outputs = output_operands(instruction);
        let is_input = |index: &usize| {
            let is_output = outputs.as_ref().is_some_and(|outputs| outputs.contains(index));
            !is_output && opcode::live_count_operand(opcode) != Some(*index)
        };
        let inputs =
            Value::computed(opcode, (0..operands.len()).filter(is_input).map(|index| &operands[index]));
        match (opcode, operands) {
            (opcode::MOVE | opcode::BIF0, [value, _]) => self.set_operand(instruction, 1, value.clone()),
            (opcode::SWAP, [one, other]) => {
                self.set_operand(instruction, 0, other.clone());
                self.set_operand(instruction, 1, one.clone());
            }
            (opcode::PUT_TUPLE2, [_, _, elements @ ..]) => {
                self.set_operand(instruction, 0, inputs.clone().known_as(Known::tuple(elements)));
            }
            (opcode::TRIM, _) => self.trim_stack(instruction.number(0).unwrap_or_default()),
            _ if opcode::is_float_operation(opcode) => {
                self.floats = Value::computed(opcode, [&self.floats, &inputs]);
                self.set_operand(instruction, 1, self.floats.clone());
            }
            _ => {
                // Every output depends on all inputs. If the outputs are unknown, any operand may be one.
                let known = known_of_result(instruction, operands);
                for index in outputs.unwrap_or_else(|| (0..operands.len()).collect()) {
                    let result = Value::computed(index, [&inputs]).known_as(known.clone());
                    self.set_operand(instruction, index, result);
                }
            }
        }
        inputs
    }

    /// Removes the lowest Y registers, which renumbers the others.
    fn trim_stack(&mut self, removed: u64) {
        for (register, value) in mem::take(&mut self.values) {
            match register {
                Register::X(_) => self.set(register, value),
                Register::Y(number) if number >= removed => self.set(Register::Y(number - removed), value),
                Register::Y(_) => {}
            }
        }
    }
}

fn known_of_result(instruction: &Instruction<'_>, operands: &[Value]) -> Known {
    match (instruction.opcode, operands) {
        (opcode::PUT_LIST, _) => Known::OfKind(Kind::List),
        (opcode::PUT_MAP_ASSOC, [_, map, ..]) => map.known.kind().map_or(Known::Nothing, Known::OfKind),
        (opcode::GET_TUPLE_ELEMENT, [Value { known: Known::Parameter(number), .. }, ..])
            if instruction.number(1) == Some(0) =>
        {
            Known::FirstElementOf(*number)
        }
        _ => Known::Nothing,
    }
}

/// The operands that an instruction only writes. `None` if it may both read and write each, as in matching a binary.
fn output_operands(instruction: &Instruction<'_>) -> Option<Vec<usize>> {
    let count = instruction.operands.len();
    match instruction.opcode {
        opcode::GET_LIST => Some(vec![1, 2]),
        opcode::GET_MAP_ELEMENTS => Some((4..count).step_by(2).collect()),
        opcode::INIT_YREGS => Some((0..count).collect()),
        opcode if opcode::only_reads(opcode) => Some(Vec::new()),
        opcode => opcode::result_operand(opcode).map(|index| vec![index]),
    }
}

/// Whether these instructions, which follow a call, overwrite its result without having read it.
pub(super) fn discards_result(following: &[Instruction<'_>]) -> bool {
    for instruction in following {
        let is_the_result = |index: &usize| instruction.register(*index) == Some(Register::X(0));
        let uses = Vec::from_iter((0..instruction.operands.len()).filter(is_the_result));
        if !uses.is_empty() {
            let Some(outputs) = output_operands(instruction) else { return false };
            return uses.iter().all(|index| outputs.contains(index));
        }
        if opcode::is_call(instruction.opcode) {
            let has_no_arguments = instruction.number(0) == Some(0);
            return opcode::is_direct_call(instruction.opcode) && has_no_arguments;
        }
        if opcode::ends_a_path(instruction.opcode) {
            return false;
        }
    }
    false
}
