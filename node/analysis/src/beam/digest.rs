//! Digests of functions. Releases are stripped of everything except the code, so two functions count as equal if they
//! have the same instructions. Their position in the module and in the source is ignored.

use super::code::{ModuleCode, Resolved};
use super::instructions::{BeamInstruction, Operand};
use crate::beam::noise::Noise;
use relupd_release::ids::Digest;
use relupd_release::terms::external;

/// The digest of these functions together. They refer to each other by their position in the list, and to all other
/// functions by name. `None` if the code is corrupt.
pub(super) fn digest(code: &ModuleCode<'_>, functions: &[usize], noise: Noise<'_>) -> Option<Digest> {
    let whole = |index: usize| code.functions[index].instructions.iter().collect();
    digest_of_parts(code, functions, whole, noise)
}

/// The same for the instructions that `part` selects from each function.
pub(super) fn digest_of_parts<'c, 'b: 'c>(
    code: &ModuleCode<'b>,
    functions: &[usize],
    part: impl Fn(usize) -> Vec<&'c BeamInstruction<'b>>,
    noise: Noise<'_>,
) -> Option<Digest> {
    let mut bytes = Vec::new();
    for &index in functions {
        let mut labels = Vec::new();
        for instruction in part(index) {
            bytes.push(instruction.number);
            for operand in code.operands(index, instruction)? {
                let mut add = |kind: u8, part: &[u8]| {
                    bytes.push(kind);
                    bytes.extend(part.len().to_be_bytes());
                    bytes.extend(part);
                };
                match operand {
                    Resolved::Atom(name) => add(b'a', name.as_bytes()),
                    Resolved::Text(text) => add(b't', text),
                    Resolved::Literal(literal) => match literal.term() {
                        Some(term) => add(b'l', &external::encode(&noise.removed(term))),
                        None => add(b'l', &literal.encoded),
                    },
                    Resolved::Import(module, name, arity) => {
                        add(b'i', format!("{module}:{name}/{arity}").as_bytes())
                    }
                    Resolved::Function(callee) => match functions.iter().position(|one| *one == callee) {
                        Some(position) => add(b'p', &position.to_be_bytes()),
                        None => add(b'f', code.id(callee).to_string().as_bytes()),
                    },
                    Resolved::Label(label) => add(b'j', &first_use(&mut labels, label).to_be_bytes()),
                    Resolved::Other(Operand::Packed(kind, packed)) => add(kind, packed),
                    Resolved::Other(other) => add(b'n', &other.number()?.to_be_bytes()),
                }
            }
        }
    }
    Some(Digest::of(&bytes))
}

/// Numbers labels in order of first use.
fn first_use(labels: &mut Vec<u64>, label: u64) -> usize {
    labels.iter().position(|one| *one == label).unwrap_or_else(|| {
        labels.push(label);
        labels.len() - 1
    })
}
