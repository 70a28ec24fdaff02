//! A module's functions, and what the operands of their instructions refer to.

use super::chunks::{Atoms, Chunks, literal_table, table};
use super::instructions::{BeamInstruction, Operand, opcode, read};
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use rustc_hash::FxHashMap;
use std::cell::OnceCell;

/// Opcodes that refer to a function in another module, each with the position of the operand that holds the import
/// table index.
const IMPORTS: [(u8, usize); 10] =
    [(7, 1), (8, 1), (9, 0), (10, 1), (11, 1), (78, 1), (124, 2), (125, 2), (152, 2), (185, 1)];
/// The number of operands before the segments of `bs_create_bin`, and in each segment.
const HEAD: usize = 6;
const SEGMENT: usize = 6;

/// No function has more arguments. The analysis visits each of them, so a damaged file must not claim billions.
pub(super) const MAX_ARITY: u32 = 255;

pub(super) struct ModuleCode<'b> {
    pub(super) functions: Vec<FunctionCode<'b>>,
    /// Maps labels to indexes in `functions`.
    owners: FxHashMap<u64, usize>,
    atoms: &'b Atoms,
    imports: Vec<[u32; 3]>,
    lambdas: Vec<[u32; 6]>,
    strings: &'b [u8],
    literals: Vec<Literal>,
}

pub(super) struct FunctionCode<'b> {
    pub(super) name: &'b str,
    pub(super) arity: u64,
    pub(super) instructions: Vec<BeamInstruction<'b>>,
}

impl FunctionCode<'_> {
    /// Whether the compiler made it from a fun or a comprehension. Its name then depends on the code around it.
    pub(super) fn is_generated(&self) -> bool {
        self.name.starts_with('-')
    }
}

/// An entry of the literal table, decoded on first use.
pub(super) struct Literal {
    pub(super) encoded: Vec<u8>,
    term: OnceCell<Option<Term>>,
}

impl Literal {
    /// `None` for a term that no file can contain, such as a closure.
    pub(super) fn term(&self) -> Option<&Term> {
        self.term.get_or_init(|| external::decode(&self.encoded).ok()).as_ref()
    }
}

/// The meaning of an operand.
pub(super) enum Resolved<'c> {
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

impl<'b> ModuleCode<'b> {
    /// Returns `None` if an instruction is unknown, or the module is corrupt.
    pub(super) fn read(chunks: &Chunks<'b>, atoms: &'b Atoms) -> Option<Self> {
        Self::with(read(chunks.get(b"Code")?, |_, _| true)?, chunks, atoms)
    }

    /// Like `read`, with only the instructions that matter for calls. Of the labels, it keeps each function's entry.
    pub(super) fn read_calls(chunks: &Chunks<'b>, atoms: &'b Atoms) -> Option<Self> {
        let mut is_at_entry = false;
        let keeps = |number, operands: &[Operand<'_>]| {
            is_at_entry |= number == opcode::FUNC_INFO;
            (number == opcode::LABEL && std::mem::take(&mut is_at_entry))
                || matches!(number, opcode::FUNC_INFO | opcode::LOOP_REC | opcode::LOOP_REC_END)
                || opcode::is_call(number)
                || opcode::WAITS.contains(&number)
                || opcode::FUNS.contains(&number)
                || operands.iter().any(|operand| matches!(operand, Operand::Literal(_) | Operand::Atom(1..)))
        };
        Self::with(read(chunks.get(b"Code")?, keeps)?, chunks, atoms)
    }

    fn with(instructions: Vec<BeamInstruction<'b>>, chunks: &Chunks<'b>, atoms: &'b Atoms) -> Option<Self> {
        let mut code = Self {
            functions: Vec::new(),
            owners: FxHashMap::default(),
            atoms,
            imports: table(chunks.get(b"ImpT")),
            lambdas: table(chunks.get(b"FunT")),
            strings: chunks.get(b"StrT").copied().unwrap_or_default(),
            literals: literals(&literal_table(chunks)?)?,
        };
        if code.imports.iter().any(|[_, _, arity]| *arity > MAX_ARITY) {
            return None;
        }
        // The labels before `func_info` belong to the same function: calls that match no clause jump there.
        let (mut labels, mut is_at_entry) = (Vec::new(), false);
        for instruction in instructions {
            match (instruction.number, instruction.operands.as_slice()) {
                (opcode::LABEL, _) if !std::mem::take(&mut is_at_entry) => labels.push(instruction),
                (opcode::FUNC_INFO, [_, name, arity]) => {
                    let (name, arity) = (code.atom(name.number()?)?, arity.number()?);
                    is_at_entry = true;
                    // This is enough for most functions, whose lists then never have to grow.
                    labels.reserve(16);
                    code.functions.push(FunctionCode {
                        name,
                        arity,
                        instructions: std::mem::take(&mut labels),
                    });
                }
                (number, _) if opcode::POSITIONS.contains(&number) => {}
                _ => {
                    let own = &mut code.functions.last_mut()?.instructions;
                    own.append(&mut labels);
                    own.push(instruction);
                }
            }
        }
        for (index, function) in code.functions.iter().enumerate() {
            let labels = function.instructions.iter().filter(|one| one.number == opcode::LABEL);
            let labels = labels.flat_map(|one| &one.operands).filter_map(Operand::number);
            code.owners.extend(labels.map(|label| (label, index)));
        }
        Some(code)
    }

    pub(super) fn id(&self, index: usize) -> FunctionId {
        let FunctionCode { name, arity, .. } = self.functions[index];
        FunctionId::new(self.name(), name, arity)
    }

    pub(super) fn name(&self) -> &'b str {
        self.atom(1).unwrap_or_default()
    }

    pub(super) fn find(&self, name: &str, arity: u64) -> Option<usize> {
        self.functions.iter().position(|function| function.name == name && function.arity == arity)
    }

    /// The operands of an instruction of the function at `index`. `None` if one of them refers to nothing.
    pub(super) fn operands(
        &self,
        index: usize,
        instruction: &BeamInstruction<'b>,
    ) -> Option<Vec<Resolved<'_>>> {
        (0..instruction.operands.len()).map(|place| self.operand(index, instruction, place)).collect()
    }

    pub(super) fn operand(
        &self,
        index: usize,
        instruction: &BeamInstruction<'b>,
        place: usize,
    ) -> Option<Resolved<'_>> {
        let (number, operand) = (instruction.number, *instruction.operands.get(place)?);
        let row = || usize::try_from(operand.number()?).ok();
        if let Some(text) = self.string(instruction, place) {
            return Some(Resolved::Text(text));
        }
        Some(match operand {
            Operand::Plain(_) if IMPORTS.contains(&(number, place)) => {
                let [module, name, arity] = *self.imports.get(row()?)?;
                Resolved::Import(self.atom(module.into())?, self.atom(name.into())?, arity.into())
            }
            Operand::Plain(_) if place == 0 && opcode::FUNS.contains(&number) => {
                let [_name, _arity, label, ..] = *self.lambdas.get(row()?)?;
                Resolved::Function(*self.owners.get(&label.into())?)
            }
            Operand::Plain(label) if number == opcode::LABEL => Resolved::Label(label),
            Operand::Atom(atom) if atom > 0 => Resolved::Atom(self.atom(atom)?),
            Operand::Label(label) if label > 0 => match *self.owners.get(&label)? {
                own if own == index && !opcode::CALLS.contains(&number) => Resolved::Label(label),
                other => Resolved::Function(other),
            },
            Operand::Literal(_) => Resolved::Literal(self.literals.get(row()?)?),
            other => Resolved::Other(other),
        })
    }

    /// The function at `index`, followed by the functions that it reaches through those that `follows` selects.
    pub(super) fn reached(&self, index: usize, follows: impl Fn(&FunctionCode<'_>) -> bool) -> Vec<usize> {
        let (mut found, mut next) = (vec![index], 0);
        while let Some(&caller) = found.get(next) {
            let refers = |one: &&BeamInstruction<'_>| {
                opcode::CALLS.contains(&one.number) || opcode::FUNS.contains(&one.number)
            };
            for instruction in self.functions[caller].instructions.iter().filter(refers) {
                for place in 0..instruction.operands.len() {
                    if let Some(Resolved::Function(callee)) = self.operand(caller, instruction, place)
                        && follows(&self.functions[callee])
                        && !found.contains(&callee)
                    {
                        found.push(callee);
                    }
                }
            }
            next += 1;
        }
        found
    }

    /// The text that this operand refers to, if it is an offset into the string table.
    fn string(&self, instruction: &BeamInstruction<'_>, place: usize) -> Option<&'b [u8]> {
        let operand = |place: usize| instruction.operands.get(place);
        let length = match instruction.number {
            opcode::BS_MATCH_STRING if place == 3 => operand(2)?.integer()?.div_ceil(8),
            opcode::BS_CREATE_BIN if place >= HEAD && (place - HEAD) % SEGMENT == 4 => {
                let Operand::Atom(kind) = *operand(place - 4)? else { return None };
                (self.atom(kind) == Some("string")).then_some(operand(place + 1)?.integer()?)?
            }
            _ => return None,
        };
        let start = usize::try_from(operand(place)?.number()?).ok()?;
        self.strings.get(start..start.checked_add(usize::try_from(length).ok()?)?)
    }

    fn atom(&self, number: u64) -> Option<&'b str> {
        self.atoms.get(number.try_into().ok()?)
    }
}

/// The table has a count, then each literal with its length in front.
pub(super) fn literals(table: &[u8]) -> Option<Vec<Literal>> {
    let Some((count, mut rest)) = table.split_first_chunk::<4>() else { return Some(Vec::new()) };
    let mut literals = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (length, after) = rest.split_first_chunk::<4>()?;
        let (literal, after) = after.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        literals.push(Literal { encoded: literal.to_vec(), term: OnceCell::new() });
        rest = after;
    }
    Some(literals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_with_an_impossible_arity_makes_the_code_unreadable() {
        for (arity, is_readable) in [(255, true), (256, false), (u32::MAX, false)] {
            // Each table begins with the number of its rows.
            let imports = [1, 1, 1, arity].map(u32::to_be_bytes).concat();
            let mut chunks = Chunks::default();
            chunks.insert(*b"AtU8", b"\0\0\0\x01\x04shop");
            chunks.insert(*b"ImpT", &imports);
            let atoms = crate::beam::chunks::atoms(&chunks).unwrap();
            assert_eq!(ModuleCode::with(Vec::new(), &chunks, &atoms).is_some(), is_readable, "{arity}");
        }
    }
}
