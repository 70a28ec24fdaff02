//! A module's functions, and what the operands of their instructions refer to.

use super::chunks::{Atoms, Chunks, literal_table, table};
use super::instructions::{Instruction, Operand, decode};
use super::opcode;
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use rustc_hash::FxHashMap;
use std::cell::OnceCell;
use std::mem;
use std::rc::Rc;

/// `bs_create_bin` has this many operands before its segments.
const OPERANDS_BEFORE_SEGMENTS: usize = 6;
/// A segment has a type, a number, a unit, flags, a value and a size.
const OPERANDS_PER_SEGMENT: usize = 6;
const SEGMENT_VALUE: usize = 4;

/// No function has more arguments than this. The analysis visits each of them, so a damaged file must not claim billions.
pub(crate) const MAX_ARITY: u64 = 255;

/// Within a module, a function is identified by its index in `functions`.
pub(crate) struct ModuleCode<'b> {
    pub(crate) functions: Vec<FunctionCode<'b>>,
    function_by_label: FxHashMap<u64, usize>,
    atoms: &'b Atoms,
    imports: Vec<[u32; 3]>,
    exports: Vec<[u32; 3]>,
    lambdas: Vec<[u32; 6]>,
    strings: &'b [u8],
    literals: Vec<Literal>,
}

pub(crate) struct FunctionCode<'b> {
    pub(crate) name: &'b str,
    pub(crate) arity: u64,
    pub(crate) instructions: Vec<Instruction<'b>>,
}

impl FunctionCode<'_> {
    /// Whether the compiler made the function from a fun or a comprehension. Its name then depends on the code around it.
    pub(crate) fn is_generated(&self) -> bool {
        self.name.starts_with('-')
    }
}

/// An entry of the literal table, decoded on first use.
pub(crate) struct Literal {
    pub(crate) encoded: Vec<u8>,
    term: OnceCell<Option<Rc<Term>>>,
}

impl Literal {
    /// `None` for a term that cannot be decoded. Such a literal is compared by its bytes.
    pub(crate) fn shared_term(&self) -> Option<&Rc<Term>> {
        self.term.get_or_init(|| external::decode(&self.encoded).ok().map(Rc::new)).as_ref()
    }

    pub(crate) fn term(&self) -> Option<&Term> {
        self.shared_term().map(Rc::as_ref)
    }
}

/// The meaning of an operand.
pub(crate) enum Resolved<'c> {
    Atom(&'c str),
    Literal(&'c Literal),
    /// Part of the string table.
    Text(&'c [u8]),
    /// Module, name and arity.
    Import(&'c str, &'c str, u64),
    /// An index into the module's functions.
    Function(usize),
    /// A label within the same function.
    Label(u64),
    /// A number or a register.
    Other(Operand<'c>),
}

impl<'c> Resolved<'c> {
    pub(crate) fn literal_term(&self) -> Option<&'c Term> {
        if let Self::Literal(literal) = self { literal.term() } else { None }
    }

    pub(crate) const fn number(&self) -> Option<u64> {
        if let Self::Other(operand) = self { operand.number() } else { None }
    }
}

impl<'b> ModuleCode<'b> {
    /// Returns `None` if an instruction is unknown, or the module is corrupt.
    pub(crate) fn read(chunks: &Chunks<'b>, atoms: &'b Atoms) -> Option<Self> {
        Self::assemble(decode(chunks.get(b"Code")?, |_, _| true)?, chunks, atoms)
    }

    /// Like `read`, with only the instructions that matter for calls. Of the labels, it keeps each function's entry.
    pub(crate) fn read_calls(chunks: &Chunks<'b>, atoms: &'b Atoms) -> Option<Self> {
        let mut is_before_entry = false;
        let is_wanted = |opcode, operands: &[Operand<'_>]| match opcode {
            opcode::FUNC_INFO => {
                is_before_entry = true;
                true
            }
            opcode::LABEL => mem::take(&mut is_before_entry),
            opcode::LOOP_REC | opcode::LOOP_REC_END => true,
            _ => {
                let has_names = |operand| matches!(operand, &Operand::Literal(_) | &Operand::Atom(1..));
                opcode::is_call(opcode)
                    || opcode::is_wait(opcode)
                    || opcode::refers_to_fun(opcode)
                    || operands.iter().any(has_names)
            }
        };
        Self::assemble(decode(chunks.get(b"Code")?, is_wanted)?, chunks, atoms)
    }

    fn assemble(instructions: Vec<Instruction<'b>>, chunks: &Chunks<'b>, atoms: &'b Atoms) -> Option<Self> {
        let imports = table(chunks.get(b"ImpT"));
        if imports.iter().any(|[_, _, arity]| u64::from(*arity) > MAX_ARITY) {
            return None;
        }
        let functions = split_into_functions(instructions, atoms)?;
        let mut function_by_label = FxHashMap::default();
        for (index, function) in functions.iter().enumerate() {
            for label in function.instructions.iter().filter(|one| one.opcode == opcode::LABEL) {
                function_by_label.insert(label.number(0)?, index);
            }
        }
        Some(Self {
            functions,
            function_by_label,
            atoms,
            imports,
            exports: table(chunks.get(b"ExpT")),
            lambdas: table(chunks.get(b"FunT")),
            strings: chunks.get(b"StrT").copied().unwrap_or_default(),
            literals: literals(&literal_table(chunks)?)?,
        })
    }

    pub(crate) fn name(&self) -> &'b str {
        self.atoms.get(1).unwrap_or_default()
    }

    pub(crate) fn is_exported(&self, function: usize) -> bool {
        self.exports.iter().any(|&[_, _, label]| self.function_by_label.get(&label.into()) == Some(&function))
    }

    pub(crate) fn id(&self, function: usize) -> FunctionId {
        let FunctionCode { name, arity, .. } = self.functions[function];
        FunctionId::new(self.name(), name, arity)
    }

    pub(crate) fn find(&self, name: &str, arity: u64) -> Option<usize> {
        self.functions.iter().position(|function| function.name == name && function.arity == arity)
    }

    /// The operands of one of a function's instructions. `None` if one of them refers to nothing.
    pub(crate) fn operands(
        &self,
        function: usize,
        instruction: &Instruction<'b>,
    ) -> Option<Vec<Resolved<'_>>> {
        (0..instruction.operands.len()).map(|index| self.operand(function, instruction, index)).collect()
    }

    pub(crate) fn operand(
        &self,
        function: usize,
        instruction: &Instruction<'b>,
        index: usize,
    ) -> Option<Resolved<'_>> {
        let opcode = instruction.opcode;
        let operand = *instruction.operands.get(index)?;
        if let Some(text) = self.string(instruction, index) {
            return Some(Resolved::Text(text));
        }
        Some(match operand {
            Operand::Plain(row) if opcode::import_operand(opcode) == Some(index) => {
                let [module, name, arity] = *row_of(&self.imports, row)?;
                let module = self.atoms.get(module.into())?;
                Resolved::Import(module, self.atoms.get(name.into())?, arity.into())
            }
            Operand::Plain(row) if index == 0 && opcode::refers_to_fun(opcode) => {
                let [_name, _arity, label, ..] = *row_of(&self.lambdas, row)?;
                Resolved::Function(*self.function_by_label.get(&label.into())?)
            }
            Operand::Plain(label) if opcode == opcode::LABEL => Resolved::Label(label),
            Operand::Atom(atom @ 1..) => Resolved::Atom(self.atoms.get(atom)?),
            Operand::Label(label @ 1..) => {
                let target = *self.function_by_label.get(&label)?;
                let is_jump = target == function && !opcode::is_local_call(opcode);
                if is_jump { Resolved::Label(label) } else { Resolved::Function(target) }
            }
            Operand::Literal(row) => Resolved::Literal(row_of(&self.literals, row)?),
            other => Resolved::Other(other),
        })
    }

    /// A function, followed by the functions that the compiler has made from its funs and comprehensions.
    pub(crate) fn with_its_funs(&self, function: usize) -> Vec<usize> {
        self.with_callees(function, FunctionCode::is_generated)
    }

    /// A function, followed by the functions of this module that it reaches through those that `follows` selects.
    pub(crate) fn with_callees(
        &self,
        function: usize,
        follows: impl Fn(&FunctionCode<'b>) -> bool,
    ) -> Vec<usize> {
        let mut found = vec![function];
        let mut visited = 0;
        while let Some(&caller) = found.get(visited) {
            visited += 1;
            for callee in self.local_callees(caller) {
                if follows(&self.functions[callee]) && !found.contains(&callee) {
                    found.push(callee);
                }
            }
        }
        found
    }

    /// The functions of this module that a function calls, or makes a fun of.
    fn local_callees(&self, caller: usize) -> impl Iterator<Item = usize> {
        self.functions[caller].instructions.iter().filter_map(move |instruction| {
            let index = if opcode::is_local_call(instruction.opcode) {
                1
            } else if opcode::refers_to_fun(instruction.opcode) {
                0
            } else {
                return None;
            };
            let Resolved::Function(callee) = self.operand(caller, instruction, index)? else { return None };
            Some(callee)
        })
    }

    /// The text that an operand refers to, if it is an offset into the string table.
    fn string(&self, instruction: &Instruction<'_>, index: usize) -> Option<&'b [u8]> {
        let operands = &instruction.operands;
        let length = match instruction.opcode {
            opcode::BS_MATCH_STRING if index == 3 => operands.get(2)?.integer()?.div_ceil(8),
            opcode::BS_CREATE_BIN => {
                let index_in_segment = index.checked_sub(OPERANDS_BEFORE_SEGMENTS)? % OPERANDS_PER_SEGMENT;
                if index_in_segment != SEGMENT_VALUE {
                    return None;
                }
                let Operand::Atom(segment_type) = operands[index - SEGMENT_VALUE] else { return None };
                if self.atoms.get(segment_type) != Some("string") {
                    return None;
                }
                operands.get(index + 1)?.integer()?
            }
            _ => return None,
        };
        let start = usize::try_from(instruction.number(index)?).ok()?;
        self.strings.get(start..)?.get(..usize::try_from(length).ok()?)
    }
}

/// A function starts with a label, `func_info` and the label of its entry. A call that matches no clause jumps to the first
/// label, so that belongs to the function too.
fn split_into_functions<'b>(
    instructions: Vec<Instruction<'b>>,
    atoms: &'b Atoms,
) -> Option<Vec<FunctionCode<'b>>> {
    let mut functions: Vec<FunctionCode<'b>> = Vec::new();
    // These labels belong to the next function if `func_info` follows them.
    let mut labels = Vec::new();
    let mut is_before_entry = false;
    for instruction in instructions {
        match instruction.opcode {
            opcode::LABEL if is_before_entry => {
                is_before_entry = false;
                functions.last_mut()?.instructions.push(instruction);
            }
            opcode::LABEL => labels.push(instruction),
            opcode::FUNC_INFO => {
                is_before_entry = true;
                // This is enough for most functions, whose lists then never have to grow.
                labels.reserve(16);
                functions.push(FunctionCode {
                    name: atoms.get(instruction.number(1)?)?,
                    arity: instruction.number(2)?,
                    instructions: mem::take(&mut labels),
                });
            }
            opcode if opcode::is_source_position(opcode) => {}
            _ => {
                let function = functions.last_mut()?;
                function.instructions.append(&mut labels);
                function.instructions.push(instruction);
            }
        }
    }
    Some(functions)
}

fn row_of<T>(table: &[T], index: u64) -> Option<&T> {
    table.get(usize::try_from(index).ok()?)
}

/// The table has a count, and then each literal with its length in front.
pub(crate) fn literals(table: &[u8]) -> Option<Vec<Literal>> {
    let Some((count, mut rest)) = table.split_first_chunk::<4>() else { return Some(Vec::new()) };
    let mut literals = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (length, after) = rest.split_first_chunk::<4>()?;
        let (literal, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        literals.push(Literal { encoded: literal.to_vec(), term: OnceCell::new() });
        rest = after;
    }
    Some(literals)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beam::file::chunks::atoms;

    #[test]
    fn an_import_with_an_impossible_arity_makes_the_code_unreadable() {
        for (arity, is_readable) in [(255, true), (256, false), (u32::MAX, false)] {
            // Each table begins with the number of its rows.
            let imports = [1, 1, 1, arity].map(u32::to_be_bytes).concat();
            let mut chunks = Chunks::default();
            chunks.insert(*b"AtU8", b"\0\0\0\x01\x04shop");
            chunks.insert(*b"ImpT", &imports);
            let atoms = atoms(&chunks).unwrap();
            assert_eq!(ModuleCode::assemble(Vec::new(), &chunks, &atoms).is_some(), is_readable, "{arity}");
        }
    }
}
