//! The children that a supervisor's `init/1` or an application's `start/2` names.

use super::body::Body;
use super::code::{ModuleCode, Resolved};
use crate::beam::noise::Noise;
use relupd_release::ids::Digest;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

/// A function, together with all functions that it reaches in its module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Equal for equal instructions.
    pub code: Digest,
    /// The child ids that appear as literals in the code.
    pub children: BTreeSet<String>,
    /// The atoms in the code, except the names of called functions. Code that starts a child mentions the
    /// child's module.
    pub names: BTreeSet<String>,
}

impl Function {
    /// Returns `None` if there is no such function, or if its code is corrupt.
    pub(super) fn of(code: &ModuleCode<'_>, name: &str, arity: u64) -> Option<Self> {
        let reached = code.reached(code.find(name, arity)?, |_| true);
        let mut children = BTreeSet::new();
        for &index in &reached {
            for instruction in &code.functions[index].instructions {
                for operand in code.operands(index, instruction)? {
                    if let Resolved::Literal(literal) = operand {
                        children
                            .extend(literal.term().into_iter().flat_map(Term::parts).filter_map(child_id));
                    }
                }
            }
        }
        let body = Body::of(code, &reached, Noise::default())?;
        Some(Self { code: body.digest, children, names: body.atoms })
    }
}

/// The id in `#{id => shop_counter, start => ...}` or in `{shop_counter, {M, F, A}, Restart, Shutdown, Type, Modules}`.
fn child_id(term: &Term) -> Option<String> {
    let id = match term.as_tuple() {
        Some([id, start, _, _, _, _]) if start.as_tuple().is_some_and(|start| start.len() == 3) => id,
        _ => term.get("start").and(term.get("id"))?,
    };
    Some(id.as_atom().map_or_else(|| id.to_string(), str::to_owned))
}
