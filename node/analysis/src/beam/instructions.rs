//! Decodes the instructions in a module's `Code` chunk.

use smallvec::SmallVec;

/// The number of operands of each instruction, indexed by opcode starting at 1, for OTP 25 to 29.
const OPERANDS: &[u8; 193] = b"\
    \x01\x03\x00\x02\x03\x02\x02\x03\x02\x04\x05\x02\x03\x02\x03\x02\x01\x01\x00\x00\x00\x00\x02\x01\x01\
    \x02\x04\x04\x04\x04\x04\x04\x04\x04\x04\x04\x04\x03\x03\x03\x03\x03\x03\x03\x02\x02\x02\x02\x02\x02\
    \x02\x02\x02\x02\x02\x02\x02\x03\x03\x03\x01\x02\x01\x02\x03\x03\x03\x03\x03\x02\x01\x01\x00\x01\x01\
    \x03\x02\x02\x02\x05\x05\x05\x04\x02\x01\x01\x02\x02\x05\x05\x05\x02\x01\x00\x01\x02\x02\x04\x04\x04\
    \x04\x03\x01\x02\x01\x01\x01\x02\x06\x03\x05\x01\x02\x02\x03\x05\x07\x07\x07\x05\x03\x02\x02\x05\x06\
    \x02\x02\x02\x02\x01\x03\x04\x00\x08\x06\x02\x06\x05\x04\x05\x04\x05\x04\x03\x03\x03\x03\x03\x00\x01\
    \x01\x07\x01\x05\x05\x02\x03\x03\x04\x00\x00\x02\x02\x02\x03\x04\x03\x02\x02\x04\x03\x01\x02\x01\x01\
    \x01\x06\x03\x00\x01\x05\x03\x02\x04\x06\x02\x04\x03\x06\x03\x05\x04\x07";

/// The opcodes that relupd looks for, named as in OTP's `genop.tab`.
pub(super) mod opcode {
    pub(crate) const LABEL: u8 = 1;
    pub(crate) const FUNC_INFO: u8 = 2;
    pub(crate) const INT_CODE_END: u8 = 3;
    /// Calls within the module.
    pub(crate) const CALLS: [u8; 3] = [4, 5, 6];
    /// `wait` and `wait_timeout`, which a `receive` compiles to.
    pub(crate) const WAITS: [u8; 2] = [25, 26];
    /// The start of a `receive` that has clauses.
    pub(crate) const LOOP_REC: u8 = 23;
    /// It skips a message that no clause matches.
    pub(crate) const LOOP_REC_END: u8 = 24;
    /// Calls whose module or name is in a register. Their first operand is the arity.
    pub(crate) const APPLIES: [u8; 2] = [112, 113];
    pub(crate) const FUN_CALLS: [u8; 2] = [75, 178];
    pub(crate) const RETURN: u8 = 19;
    pub(crate) const SEND: u8 = 20;
    pub(crate) const IS_EQ_EXACT: u8 = 43;
    pub(crate) const SELECT_VAL: u8 = 59;
    pub(crate) const TEST_ARITY: u8 = 58;
    pub(crate) const SELECT_TUPLE_ARITY: u8 = 60;
    pub(crate) const MOVE: u8 = 64;
    pub(crate) const PUT_LIST: u8 = 69;
    pub(crate) const TRIM: u8 = 136;
    pub(crate) const SWAP: u8 = 169;
    pub(crate) const BS_MATCH_STRING: u8 = 132;
    pub(crate) const ON_LOAD: u8 = 149;
    pub(crate) const PUT_MAP_ASSOC: u8 = 154;
    pub(crate) const PUT_MAP_EXACT: u8 = 155;
    pub(crate) const HAS_MAP_FIELDS: u8 = 157;
    pub(crate) const GET_MAP_ELEMENTS: u8 = 158;
    pub(crate) const IS_TAGGED_TUPLE: u8 = 159;
    pub(crate) const PUT_TUPLE2: u8 = 164;
    pub(crate) const BS_CREATE_BIN: u8 = 177;
    pub(crate) const BADRECORD: u8 = 180;
    pub(crate) const BIF0: u8 = 9;
    pub(crate) const GET_LIST: u8 = 65;
    pub(crate) const INIT_YREGS: u8 = 172;
    pub(crate) const MAKE_FUN2: u8 = 103;
    pub(crate) const MAKE_FUN3: u8 = 171;
    pub(crate) const CALL_FUN2: u8 = 178;
    /// `catch` and `try`.
    pub(crate) const HANDLERS: [u8; 2] = [62, 104];
    pub(crate) const CATCH_END: u8 = 63;
    pub(crate) const TRY_END: u8 = 105;
    pub(crate) const TRY_CASE: u8 = 106;
    /// From `fmove` to `fnegate`.
    pub(crate) const FLOATS: [u8; 7] = [96, 97, 98, 99, 100, 101, 102];
    /// `loop_rec_end`, `wait`, `try_case_end` and `raise`, which do not continue with the next instruction either.
    pub(crate) const RAISES_OR_WAITS: [u8; 4] = [24, 25, 107, 108];
    /// Opcodes, each with an operand that only tells the garbage collector how many registers are in use.
    pub(crate) const LIVE_COUNTS: [(u8, usize); 7] =
        [(124, 1), (125, 1), (152, 1), (154, 3), (155, 3), (166, 2), (177, 2)];
    /// `label`, `test_heap` and `return`.
    pub(crate) const BOOKKEEPING: [u8; 3] = [1, 16, 19];
    /// These only hold a position in the source.
    pub(crate) const POSITIONS: [u8; 3] = [153, 183, 184];
    /// Their first operand is the index of a fun in the lambda table.
    pub(crate) const FUNS: [u8; 3] = [103, 171, 178];
    /// Tail calls, jumps, `return` and errors, none of which continues with the next instruction.
    pub(crate) const ENDS: [u8; 13] = [5, 6, 8, 19, 59, 60, 61, 72, 73, 74, 78, 113, 180];

    /// Whether it is a test, or another instruction that writes none of its registers.
    pub(crate) const fn only_reads(number: u8) -> bool {
        matches!(number, 26 | 39..=60 | 77 | 114 | 115 | 121 | 129 | 131 | 156 | 157 | 159 | 173 | 174 | 176)
    }

    /// The operand that gets the result, for an instruction that only reads its others.
    pub(crate) const fn result_place(number: u8) -> Option<usize> {
        Some(match number {
            PUT_TUPLE2 => 0,
            // Also `fmove`, `get_hd`, `get_tl`, `bs_get_tail` and `bs_get_position`.
            BIF0 | LOOP_REC | MOVE | 96 | 162 | 163 | 165 | 167 => 1,
            // Also `get_tuple_element`.
            PUT_LIST | PUT_MAP_ASSOC | PUT_MAP_EXACT | 66 => 2,
            // `bif1`, `bs_start_match3`, `bs_start_match4` and `update_record`.
            10 | 166 | 170 | 181 => 3,
            // Also `bif2` and `gc_bif1`.
            BS_CREATE_BIN | 11 | 124 => 4,
            // `gc_bif2` and `bif3`.
            125 | 185 => 5,
            // `gc_bif3`.
            152 => 6,
            _ => return None,
        })
    }

    /// Whether it names the function that it calls. Its first operand is then the arity.
    pub(crate) const fn is_direct_call(number: u8) -> bool {
        matches!(number, 4..=8 | 78)
    }

    /// Whether it calls a function or a fun, which overwrites the X registers.
    pub(crate) const fn is_call(number: u8) -> bool {
        matches!(number, 4..=8 | SEND | 75 | 78 | 112 | 113 | 178)
    }
}

#[derive(Clone, Debug)]
pub(super) struct BeamInstruction<'b> {
    pub(super) number: u8,
    pub(super) operands: SmallVec<[Operand<'b>; 3]>,
}

impl BeamInstruction<'_> {
    pub(super) fn register(&self, place: usize) -> Option<Register> {
        self.operands.get(place)?.register()
    }
}

/// A call takes its arguments from the X registers, starting at 0. The Y registers are on the stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Register {
    X(u64),
    Y(u64),
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Operand<'b> {
    Plain(u64),
    /// A 1-based index into the atom table; 0 is the empty list.
    Atom(u64),
    /// A label of this module; 0 is none.
    Label(u64),
    /// An index into the literal table.
    Literal(u64),
    /// An integer or a register: its tag and its encoded bytes.
    Packed(u8, &'b [u8]),
}

impl<'b> Operand<'b> {
    fn of(tag: u8, value: Option<u64>, bytes: &'b [u8]) -> Option<Self> {
        match tag {
            0 => value.map(Self::Plain),
            2 => value.map(Self::Atom),
            5 => value.map(Self::Label),
            EXTENDED => None,
            _ => Some(Self::Packed(tag, bytes)),
        }
    }

    pub(super) const fn number(&self) -> Option<u64> {
        match self {
            Self::Plain(value) | Self::Atom(value) | Self::Label(value) | Self::Literal(value) => {
                Some(*value)
            }
            Self::Packed(..) => None,
        }
    }

    pub(super) fn register(&self) -> Option<Register> {
        match *self {
            Self::Packed(X_REGISTER, bytes) => Reader { rest: bytes }.value()?.1.map(Register::X),
            Self::Packed(Y_REGISTER, bytes) => Reader { rest: bytes }.value()?.1.map(Register::Y),
            _ => None,
        }
    }

    /// The value of an integer, if it fits.
    pub(super) fn integer(&self) -> Option<u64> {
        match *self {
            Self::Packed(INTEGER, bytes) => Reader { rest: bytes }.value()?.1,
            other => other.number(),
        }
    }
}

/// The tags of operands.
const INTEGER: u8 = 1;
const X_REGISTER: u8 = 3;
const Y_REGISTER: u8 = 4;
const EXTENDED: u8 = 7;

/// Decodes the instructions that `keeps` selects by their opcode and operands. Returns `None` if any instruction is
/// unknown, or the content is corrupt.
pub(super) fn read(
    content: &[u8],
    mut keeps: impl FnMut(u8, &[Operand<'_>]) -> bool,
) -> Option<Vec<BeamInstruction<'_>>> {
    let head = usize::try_from(u32::from_be_bytes(*content.first_chunk()?)).ok()?;
    let mut reader = Reader { rest: content.get(head.checked_add(4)?..)? };
    let mut instructions = Vec::with_capacity(content.len() / 8);
    let mut operands = Vec::new();
    loop {
        let number = reader.byte()?;
        if number == opcode::INT_CODE_END {
            return Some(instructions);
        }
        operands.clear();
        for _ in 0..*OPERANDS.get(usize::from(number).checked_sub(1)?)? {
            reader.operand(&mut operands)?;
        }
        if keeps(number, &operands) {
            instructions.push(BeamInstruction { number, operands: SmallVec::from_slice(&operands) });
        }
    }
}

struct Reader<'b> {
    rest: &'b [u8],
}

impl<'b> Reader<'b> {
    fn byte(&mut self) -> Option<u8> {
        let (&first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(first)
    }

    /// Decodes a tag and its value, if the value fits in 64 bits.
    fn value(&mut self) -> Option<(u8, Option<u64>)> {
        let first = self.byte()?;
        let (kind, high) = (first & 0x07, u64::from(first >> 5));
        if first & 0x08 == 0 {
            return Some((kind, Some(u64::from(first >> 4))));
        }
        if first & 0x10 == 0 {
            return Some((kind, Some(high << 8 | u64::from(self.byte()?))));
        }
        let length = if high == 7 { self.length()?.checked_add(9)? } else { high + 2 };
        let (bytes, rest) = self.rest.split_at_checked(usize::try_from(length).ok()?)?;
        self.rest = rest;
        let value = bytes.iter().fold(0u64, |value, byte| value << 8 | u64::from(*byte));
        Some((kind, (bytes.len() <= 8).then_some(value)))
    }

    /// The length of a long value. It is never long itself, which would let the input decide how deep this recurses.
    fn length(&mut self) -> Option<u64> {
        if self.rest.first()? & 0xf8 == 0xf8 { None } else { self.plain() }
    }

    fn plain(&mut self) -> Option<u64> {
        match self.value()? {
            (0, value) => value,
            _ => None,
        }
    }

    /// Decodes an operand and appends it. A list appends its elements; lists do not contain lists.
    fn operand(&mut self, operands: &mut Vec<Operand<'b>>) -> Option<()> {
        let (first, rest) = self.rest.split_at_checked(1)?;
        // Most operands have their tag and their value in one byte.
        if first[0] & 0x0f < EXTENDED {
            operands.push(Operand::of(first[0] & 0x07, Some(u64::from(first[0] >> 4)), first)?);
            self.rest = rest;
            return Some(());
        }
        // The first bytes of an extended operand that is a list, and of one that is an allocation list.
        let width = match first[0] {
            0x17 => 1,
            0x37 => 2,
            _ => return self.single(operands),
        };
        self.byte()?;
        let length = self.plain()?;
        operands.extend((width == 1).then_some(Operand::Plain(length)));
        let length = length.checked_mul(width)?;
        (0..length).try_for_each(|_| self.single(operands))
    }

    fn single(&mut self, operands: &mut Vec<Operand<'b>>) -> Option<()> {
        let before = self.rest;
        let mut found = self.value()?;
        let is_typed = found == (EXTENDED, Some(5));
        let start = if is_typed { self.rest } else { before };
        if is_typed {
            found = self.value()?;
        }
        operands.push(match found {
            (EXTENDED, Some(2)) => Operand::Plain(self.plain()?),
            (EXTENDED, Some(4)) => Operand::Literal(self.plain()?),
            (tag, value) => Operand::of(tag, value, start.get(..start.len() - self.rest.len())?)?,
        });
        // Skip the compiler's type annotation, which does not affect behaviour.
        if is_typed { self.plain().map(drop) } else { Some(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(operand: &[u8]) -> Vec<u8> {
        [&[0, 0, 0, 0, opcode::LABEL], operand, &[opcode::INT_CODE_END]].concat()
    }

    #[test]
    fn a_length_that_has_a_length_is_corrupt_and_not_a_stack_overflow() {
        assert!(read(&label(&[0xf9, 0x00, 1, 2, 3, 4, 5, 6, 7, 8, 9]), |_, _| true).is_some());
        assert!(read(&label(&vec![0xf8; 1 << 20]), |_, _| true).is_none());
    }
}
