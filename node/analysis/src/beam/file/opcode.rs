//! The opcodes that the analysis looks for, named as in OTP's `genop.tab`.

pub(crate) const LABEL: u8 = 1;
pub(crate) const FUNC_INFO: u8 = 2;
pub(crate) const INT_CODE_END: u8 = 3;
const CALL: u8 = 4;
const CALL_LAST: u8 = 5;
const CALL_ONLY: u8 = 6;
const CALL_EXT: u8 = 7;
const CALL_EXT_LAST: u8 = 8;
pub(crate) const BIF0: u8 = 9;
const BIF1: u8 = 10;
const BIF2: u8 = 11;
const TEST_HEAP: u8 = 16;
pub(crate) const RETURN: u8 = 19;
pub(crate) const SEND: u8 = 20;
/// Starts a `receive` that has clauses.
pub(crate) const LOOP_REC: u8 = 23;
/// Skips a message that no clause matches.
pub(crate) const LOOP_REC_END: u8 = 24;
const WAIT: u8 = 25;
const WAIT_TIMEOUT: u8 = 26;
const IS_LT: u8 = 39;
pub(crate) const IS_EQ_EXACT: u8 = 43;
pub(crate) const IS_REFERENCE: u8 = 50;
pub(crate) const TEST_ARITY: u8 = 58;
pub(crate) const SELECT_VAL: u8 = 59;
pub(crate) const SELECT_TUPLE_ARITY: u8 = 60;
const JUMP: u8 = 61;
const CATCH: u8 = 62;
pub(crate) const CATCH_END: u8 = 63;
pub(crate) const MOVE: u8 = 64;
pub(crate) const GET_LIST: u8 = 65;
pub(crate) const GET_TUPLE_ELEMENT: u8 = 66;
pub(crate) const PUT_LIST: u8 = 69;
const BADMATCH: u8 = 72;
const IF_END: u8 = 73;
const CASE_END: u8 = 74;
const CALL_FUN: u8 = 75;
const IS_FUNCTION: u8 = 77;
const CALL_EXT_ONLY: u8 = 78;
const FMOVE: u8 = 96;
const FNEGATE: u8 = 102;
pub(crate) const MAKE_FUN2: u8 = 103;
const TRY: u8 = 104;
pub(crate) const TRY_END: u8 = 105;
pub(crate) const TRY_CASE: u8 = 106;
const TRY_CASE_END: u8 = 107;
const RAISE: u8 = 108;
const APPLY: u8 = 112;
const APPLY_LAST: u8 = 113;
const IS_BOOLEAN: u8 = 114;
const IS_FUNCTION2: u8 = 115;
const BS_TEST_TAIL2: u8 = 121;
const GC_BIF1: u8 = 124;
const GC_BIF2: u8 = 125;
const IS_BITSTR: u8 = 129;
const BS_TEST_UNIT: u8 = 131;
pub(crate) const BS_MATCH_STRING: u8 = 132;
pub(crate) const TRIM: u8 = 136;
pub(crate) const ON_LOAD: u8 = 149;
const GC_BIF3: u8 = 152;
const LINE: u8 = 153;
pub(crate) const PUT_MAP_ASSOC: u8 = 154;
pub(crate) const PUT_MAP_EXACT: u8 = 155;
pub(crate) const IS_MAP: u8 = 156;
pub(crate) const HAS_MAP_FIELDS: u8 = 157;
pub(crate) const GET_MAP_ELEMENTS: u8 = 158;
pub(crate) const IS_TAGGED_TUPLE: u8 = 159;
const GET_HD: u8 = 162;
const GET_TL: u8 = 163;
pub(crate) const PUT_TUPLE2: u8 = 164;
const BS_GET_TAIL: u8 = 165;
const BS_START_MATCH3: u8 = 166;
const BS_GET_POSITION: u8 = 167;
pub(crate) const SWAP: u8 = 169;
const BS_START_MATCH4: u8 = 170;
pub(crate) const MAKE_FUN3: u8 = 171;
pub(crate) const INIT_YREGS: u8 = 172;
const RECV_MARKER_BIND: u8 = 173;
const RECV_MARKER_CLEAR: u8 = 174;
const RECV_MARKER_USE: u8 = 176;
pub(crate) const BS_CREATE_BIN: u8 = 177;
pub(crate) const CALL_FUN2: u8 = 178;
pub(crate) const BADRECORD: u8 = 180;
const UPDATE_RECORD: u8 = 181;
const EXECUTABLE_LINE: u8 = 183;
const DEBUG_LINE: u8 = 184;
const BIF3: u8 = 185;

/// Whether the instruction calls a function or a fun, which overwrites the X registers.
pub(crate) const fn is_call(opcode: u8) -> bool {
    is_direct_call(opcode) || is_fun_call(opcode) || is_apply(opcode) || opcode == SEND
}

/// Whether the instruction names the function that it calls. Its first operand is then the arity.
pub(crate) const fn is_direct_call(opcode: u8) -> bool {
    is_local_call(opcode) || matches!(opcode, CALL_EXT | CALL_EXT_LAST | CALL_EXT_ONLY)
}

pub(crate) const fn is_local_call(opcode: u8) -> bool {
    matches!(opcode, CALL | CALL_LAST | CALL_ONLY)
}

pub(crate) const fn is_fun_call(opcode: u8) -> bool {
    matches!(opcode, CALL_FUN | CALL_FUN2)
}

/// Whether the instruction calls a function whose module and name are in registers. Its first operand is then the arity.
pub(crate) const fn is_apply(opcode: u8) -> bool {
    matches!(opcode, APPLY | APPLY_LAST)
}

pub(crate) const fn is_tail_call(opcode: u8) -> bool {
    matches!(opcode, CALL_LAST | CALL_ONLY | CALL_EXT_LAST | CALL_EXT_ONLY | APPLY_LAST)
}

/// Whether the instruction's first operand may be the index of a fun in the lambda table.
pub(crate) const fn refers_to_fun(opcode: u8) -> bool {
    matches!(opcode, MAKE_FUN2 | MAKE_FUN3 | CALL_FUN2)
}

/// Whether the instruction is the part of a `receive` that blocks.
pub(crate) const fn is_wait(opcode: u8) -> bool {
    matches!(opcode, WAIT | WAIT_TIMEOUT)
}

/// Whether the instruction starts the body of a `try` or a `catch`.
pub(crate) const fn installs_handler(opcode: u8) -> bool {
    matches!(opcode, CATCH | TRY)
}

pub(crate) const fn is_float_operation(opcode: u8) -> bool {
    matches!(opcode, FMOVE..=FNEGATE)
}

/// Whether the instruction only records a position in the source.
pub(crate) const fn is_source_position(opcode: u8) -> bool {
    matches!(opcode, LINE | EXECUTABLE_LINE | DEBUG_LINE)
}

/// Whether even a function that computes nothing may need the instruction.
pub(crate) const fn is_bookkeeping(opcode: u8) -> bool {
    matches!(opcode, LABEL | TEST_HEAP | RETURN)
}

/// Whether execution never continues with the next instruction.
pub(crate) const fn ends_a_path(opcode: u8) -> bool {
    let jumps = matches!(opcode, JUMP | SELECT_VAL | SELECT_TUPLE_ARITY | LOOP_REC_END | WAIT);
    let raises = matches!(opcode, BADMATCH | IF_END | CASE_END | BADRECORD | TRY_CASE_END | RAISE);
    opcode == RETURN || is_tail_call(opcode) || jumps || raises
}

/// Whether the instruction is a test, or another instruction that writes none of its registers.
pub(crate) const fn only_reads(opcode: u8) -> bool {
    matches!(
        opcode,
        WAIT_TIMEOUT | IS_LT
            ..=SELECT_TUPLE_ARITY
                | IS_FUNCTION
                | IS_BOOLEAN
                | IS_FUNCTION2
                | BS_TEST_TAIL2
                | IS_BITSTR
                | BS_TEST_UNIT
                | IS_MAP
                | HAS_MAP_FIELDS
                | IS_TAGGED_TUPLE
                | RECV_MARKER_BIND
                | RECV_MARKER_CLEAR
                | RECV_MARKER_USE
    )
}

/// The index of the operand that gets the result, for an instruction that only reads its other operands.
pub(crate) const fn result_operand(opcode: u8) -> Option<usize> {
    match opcode {
        PUT_TUPLE2 => Some(0),
        BIF0 | LOOP_REC | MOVE | FMOVE | GET_HD | GET_TL | BS_GET_TAIL | BS_GET_POSITION => Some(1),
        PUT_LIST | PUT_MAP_ASSOC | PUT_MAP_EXACT | GET_TUPLE_ELEMENT => Some(2),
        BIF1 | BS_START_MATCH3 | BS_START_MATCH4 | UPDATE_RECORD => Some(3),
        BS_CREATE_BIN | BIF2 | GC_BIF1 => Some(4),
        GC_BIF2 | BIF3 => Some(5),
        GC_BIF3 => Some(6),
        _ => None,
    }
}

/// The index of the operand that refers to the import table.
pub(crate) const fn import_operand(opcode: u8) -> Option<usize> {
    match opcode {
        BIF0 => Some(0),
        CALL_EXT | CALL_EXT_LAST | CALL_EXT_ONLY | BIF1 | BIF2 | BIF3 => Some(1),
        GC_BIF1 | GC_BIF2 | GC_BIF3 => Some(2),
        _ => None,
    }
}

/// The index of the operand that only tells the garbage collector how many registers are in use.
pub(crate) const fn live_count_operand(opcode: u8) -> Option<usize> {
    match opcode {
        GC_BIF1 | GC_BIF2 | GC_BIF3 => Some(1),
        BS_START_MATCH3 | BS_CREATE_BIN => Some(2),
        PUT_MAP_ASSOC | PUT_MAP_EXACT => Some(3),
        _ => None,
    }
}
