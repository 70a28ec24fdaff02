//! The format of a `.beam` file: its chunks, its tables and its instructions.

pub(super) mod chunks;
pub(super) mod code;
pub(super) mod control_flow;
pub(super) mod instructions;
pub(super) mod opcode;
