//! Which registers an instruction reads and writes.

use super::branches::State;
use super::value::{Known, Value};
use crate::beam::instructions::{BeamInstruction, Operand, Register, opcode};

impl State {
    pub(super) fn get(&self, register: Register) -> Value {
        self.registers.get(&register).cloned().unwrap_or_default()
    }

    pub(super) fn set(&mut self, register: Option<Register>, value: Value) {
        self.registers.extend(register.map(|register| (register, value)));
    }

    /// Applies an instruction that calls nothing. Returns what its outcome depends on.
    pub(super) fn apply(&mut self, instruction: &BeamInstruction<'_>, operands: &[Value]) -> Value {
        let number = instruction.number;
        let written = written(instruction);
        let is_read = |place: &usize| {
            written.as_ref().is_none_or(|places| !places.contains(place))
                && !opcode::LIVE_COUNTS.contains(&(number, *place))
        };
        let inputs =
            Value::computed(number, (0..operands.len()).filter(is_read).map(|place| &operands[place]));
        match (number, operands) {
            (opcode::MOVE, [value, _]) => self.set(instruction.register(1), value.clone()),
            (opcode::SWAP, [one, other]) => {
                self.set(instruction.register(0), other.clone());
                self.set(instruction.register(1), one.clone());
            }
            (opcode::BIF0, [value, _]) => self.set(instruction.register(1), value.clone()),
            (opcode::PUT_TUPLE2, [_, _, elements @ ..]) => {
                let known = Known::tuple(elements.iter().map(|element| element.known.clone()));
                self.set(instruction.register(0), Value { known, ..inputs.clone() });
            }
            (opcode::TRIM, _) => {
                self.trim(instruction.operands.first().and_then(Operand::number).unwrap_or_default())
            }
            _ if opcode::FLOATS.contains(&number) => {
                self.floats = Value::computed(number, [&self.floats, &inputs]);
                self.set(instruction.register(1), self.floats.clone());
            }
            _ => {
                for place in written.unwrap_or_else(|| (0..operands.len()).collect()) {
                    self.set(instruction.register(place), Value::computed(place, [&inputs]));
                }
            }
        }
        inputs
    }

    fn trim(&mut self, removed: u64) {
        for (register, value) in std::mem::take(&mut self.registers) {
            match register {
                Register::X(_) => self.set(Some(register), value),
                Register::Y(number) => self.set(number.checked_sub(removed).map(Register::Y), value),
            }
        }
    }
}

/// The operands that an instruction only writes. `None` if it may both read and write each, as in matching a binary.
fn written(instruction: &BeamInstruction<'_>) -> Option<Vec<usize>> {
    let count = instruction.operands.len();
    match instruction.number {
        opcode::GET_LIST => Some(vec![1, 2]),
        opcode::GET_MAP_ELEMENTS => Some((4..count).step_by(2).collect()),
        opcode::INIT_YREGS => Some((0..count).collect()),
        number if opcode::only_reads(number) => Some(Vec::new()),
        number => opcode::result_place(number).map(|place| vec![place]),
    }
}

/// Whether these instructions, which follow a call, overwrite its result without having read it.
pub(super) fn discard_result(instructions: &[BeamInstruction<'_>]) -> bool {
    for next in instructions {
        let mut uses =
            (0..next.operands.len()).filter(|place| next.register(*place) == Some(Register::X(0))).peekable();
        if uses.peek().is_some() {
            return written(next).is_some_and(|places| uses.all(|place| places.contains(&place)));
        }
        if opcode::is_call(next.number) {
            return opcode::is_direct_call(next.number)
                && next.operands.first().and_then(Operand::number) == Some(0);
        }
        if opcode::ENDS.contains(&next.number) {
            return false;
        }
    }
    false
}
