//! Digests of functions. Releases are stripped of everything except the code, so two functions count as equal if they
//! have the same instructions. Their position in the module and in the source is ignored.

use super::file::code::{ModuleCode, Resolved};
use super::file::instructions::{Instruction, Operand};
use super::noise::Noise;
use relupd_release::Digest;
use relupd_release::terms::external;

/// The digest of these functions together. They refer to each other by their index in the list, and to all other
/// functions by name. `None` if the code is corrupt.
pub(super) fn digest(code: &ModuleCode<'_>, functions: &[usize], noise: Noise<'_>) -> Option<Digest> {
    let all_instructions = |function: usize| code.functions[function].instructions.iter().collect();
    digest_of_selection(code, functions, all_instructions, noise)
}

/// Like [`digest`], for only the instructions that `select` returns for each function.
pub(super) fn digest_of_selection<'c, 'b: 'c>(
    code: &ModuleCode<'b>,
    functions: &[usize],
    select: impl Fn(usize) -> Vec<&'c Instruction<'b>>,
    noise: Noise<'_>,
) -> Option<Digest> {
    let mut encoder = Encoder { code, functions, noise, labels: Vec::new(), bytes: Vec::new() };
    for &function in functions {
        encoder.labels.clear();
        for instruction in select(function) {
            encoder.bytes.push(instruction.opcode);
            for operand in code.operands(function, instruction)? {
                encoder.add_operand(&operand)?;
            }
        }
    }
    Some(Digest::of(&encoder.bytes))
}

/// Writes instructions in a form that does not depend on the module's tables.
struct Encoder<'e, 'b> {
    code: &'e ModuleCode<'b>,
    functions: &'e [usize],
    noise: Noise<'e>,
    /// The labels of the current function, in the order of their first use.
    labels: Vec<u64>,
    bytes: Vec<u8>,
}

impl Encoder<'_, '_> {
    fn add_operand(&mut self, operand: &Resolved<'_>) -> Option<()> {
        match *operand {
            Resolved::Atom(name) => self.add(b'a', name.as_bytes()),
            Resolved::Text(text) => self.add(b't', text),
            Resolved::Literal(literal) => match literal.term() {
                Some(term) => self.add(b'l', &external::encode(&self.noise.removed(term))),
                None => self.add(b'l', &literal.encoded),
            },
            Resolved::Import(module, name, arity) => {
                self.add(b'i', format!("{module}:{name}/{arity}").as_bytes())
            }
            Resolved::Function(callee) => {
                match self.functions.iter().position(|function| *function == callee) {
                    Some(index) => self.add(b'p', &index.to_be_bytes()),
                    None => self.add(b'f', self.code.id(callee).to_string().as_bytes()),
                }
            }
            Resolved::Label(label) => {
                let number = self.renumber(label);
                self.add(b'j', &number.to_be_bytes());
            }
            Resolved::Other(Operand::Packed(tag, packed)) => self.add(tag, packed),
            Resolved::Other(other) => self.add(b'n', &other.number()?.to_be_bytes()),
        }
        Some(())
    }

    fn add(&mut self, tag: u8, content: &[u8]) {
        self.bytes.push(tag);
        self.bytes.extend(content.len().to_be_bytes());
        self.bytes.extend(content);
    }

    fn renumber(&mut self, label: u64) -> usize {
        if let Some(number) = self.labels.iter().position(|known| *known == label) {
            return number;
        }
        self.labels.push(label);
        self.labels.len() - 1
    }
}
