//! The children that a supervisor's `init/1` or an application's `start/2` names.

use super::body::{Body, TracedCode};
use super::file::code::{ModuleCode, Resolved};
use super::noise::Noise;
use super::trace::{self, Context};
use relupd_release::Digest;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

/// The function that starts a module's children, together with all functions that it reaches in its module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartFunction {
    /// Two versions with the same instructions have the same digest.
    pub code: Digest,
    /// The child ids that appear as literals in the code.
    pub children: BTreeSet<String>,
    /// The atoms in the code, except the names of called functions. Code that starts a child mentions the
    /// child's module.
    pub names: BTreeSet<String>,
}

impl StartFunction {
    /// Returns `None` if there is no such function, or if its code is corrupt.
    pub(super) fn of(code: &ModuleCode<'_>, name: &str, arity: u64) -> Option<Self> {
        let functions = code.with_callees(code.find(name, arity)?, |_| true);
        let mut children = BTreeSet::new();
        for &function in &functions {
            for instruction in &code.functions[function].instructions {
                for literal in code.operands(function, instruction)?.iter().filter_map(Resolved::literal_term)
                {
                    children.extend(literal.parts().filter_map(child_id));
                }
            }
        }
        let traces = trace::of_module(code, Context::ONE_MODULE)?;
        let body = Body::of(TracedCode { code, traces: &traces, noise: Noise::default() }, &functions)?;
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
