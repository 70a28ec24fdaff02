//! Finds the requests and jobs in which two changed functions can meet.
//!
//! Such work would run one of them in the old version and the other in the new one, if the code were loaded in the middle
//! of it. A safe point is a moment at which no process is in such work.

use super::accepted::Accepted;
use super::callers::{Callers, Via};
use super::phoenix;
use super::program::Program;
use crate::beam::{FunctionId, Symbol};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The names of functions, of any arity, by module.
type FunctionNames = BTreeMap<String, BTreeSet<String>>;

/// How the VM recognizes that work on a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Work {
    /// The changed functions that can meet another one.
    pub changed: BTreeSet<FunctionId>,
    /// The functions in which they meet, and those on the way from there. A tail call leaves only those on the stack.
    pub functions: FunctionNames,
    /// A process that waits in one of these is between two pieces of work.
    pub loops: BTreeSet<FunctionId>,
    /// The functions of libraries and routers that reach changed code only through callbacks. They are also on the stack of
    /// every unrelated request, so they count only while a process is running.
    pub dispatchers: FunctionNames,
    /// The servers that changed code sends messages to. Their work begins when the message is sent.
    pub receivers: BTreeSet<String>,
}

impl Work {
    /// `None` if no two changed functions can meet.
    pub(super) fn find(program: &Program<'_, '_>, callers: &Callers) -> Option<Self> {
        let changed = entered_from_unchanged_code(callers);
        let meetings = meetings(callers, &changed);
        if meetings.is_empty() {
            return None;
        }
        let involved = callers.below(meetings.iter().copied());
        let idle_loops = idle_loops(callers);
        let certain = callers.above(callers.changed.iter().copied(), |caller, callee, via| {
            let is_same_loop = || callers.nodes[&callee].calls.below(callee).contains(&caller);
            // The function that starts a loop may stay on its stack forever.
            (!idle_loops.contains(&callee) || is_same_loop())
                && !is_dispatch(program, callers, caller, callee, via)
        });
        let mut work = Self { receivers: receivers(callers), ..Self::default() };
        for symbol in involved {
            let function = &callers.nodes[&symbol].function;
            if changed.contains(&symbol) {
                work.changed.insert(function.clone());
            }
            if certain.contains(&symbol) {
                add(&mut work.functions, function);
                if idle_loops.contains(&symbol) {
                    work.loops.insert(function.clone());
                }
            } else if meetings.contains(&symbol) {
                add(&mut work.dispatchers, function);
            }
        }
        Some(work)
    }

    /// The work that is left without the spec's `safe_modules`.
    #[must_use]
    pub fn unless_accepted(&self, accepted: &Accepted) -> Option<Self> {
        let mut work = self.clone();
        work.changed.retain(|function| !accepted.is_safe(&function.module));
        work.loops.retain(|function| !accepted.is_safe(&function.module));
        work.functions.retain(|module, _| !accepted.is_safe(module));
        work.receivers.retain(|module| !accepted.is_safe(module));
        (work.changed.len() > 1).then_some(work)
    }
}

fn add(names: &mut FunctionNames, function: &FunctionId) {
    names.entry(function.module.clone()).or_default().insert(function.name.clone());
}

/// A local call stays in its caller's version, so a private function is part of the changed functions that call it.
fn entered_from_unchanged_code(callers: &Callers) -> BTreeSet<Symbol> {
    let is_exported = |symbol: Symbol| {
        let node = &callers.nodes[&symbol];
        node.module.exports(&node.function.name, node.function.arity)
    };
    let is_entered = |symbol: &Symbol| {
        let is_unchanged_and_local =
            |caller, callee, _| !is_exported(callee) && !callers.changed.contains(&caller);
        callers.above([*symbol], is_unchanged_and_local).into_iter().any(is_exported)
    };
    callers.changed.iter().copied().filter(is_entered).collect()
}

/// The functions that are, or lead to, at least two of these.
fn meetings(callers: &Callers, changed: &BTreeSet<Symbol>) -> BTreeSet<Symbol> {
    let mut first_reached = FxHashMap::default();
    let mut found = Vec::new();
    for &origin in changed {
        let mut next = vec![origin];
        while let Some(function) = next.pop() {
            match first_reached.get(&function) {
                Some(first) if *first == origin => {}
                Some(_) => found.push(function),
                None => {
                    first_reached.insert(function, origin);
                    next.extend(callers.nodes[&function].callers.iter().map(|(caller, _)| *caller));
                }
            }
        }
    }
    callers.above(found, |_, _, _| true)
}

/// The unchanged loops that wait only before or after their calls to changed code.
fn idle_loops(callers: &Callers) -> BTreeSet<Symbol> {
    let leading = callers.above(callers.changed.iter().copied(), |_, _, via| via != Via::Callback);
    let is_idle_loop = |symbol: &Symbol| {
        let calls = &callers.nodes[symbol].calls;
        calls.is_loop(*symbol)
            && !callers.changed.contains(symbol)
            && !calls.waits_between(*symbol, |callee| leading.contains(&callee))
    };
    callers.nodes.keys().copied().filter(is_idle_loop).collect()
}

/// Whether the callee is merely one of many that the caller may choose.
fn is_dispatch(
    program: &Program<'_, '_>,
    callers: &Callers,
    caller: Symbol,
    callee: Symbol,
    via: Via,
) -> bool {
    let application = |symbol| {
        let module = callers.nodes[&symbol].function.module.as_str();
        program.modules.get(module).map(|file| &file.application)
    };
    let is_router = || phoenix::is_router(&callers.nodes[&caller].module);
    match via {
        Via::Call | Via::Message => false,
        Via::Reference => is_router(),
        Via::Callback => {
            is_router()
                || phoenix::has_connections(&callers.nodes[&callee].module)
                || application(caller) != application(callee)
        }
    }
}

fn receivers(callers: &Callers) -> BTreeSet<String> {
    let leading = callers.above(callers.changed.iter().copied(), |_, _, via| via == Via::Call);
    let mut found = BTreeSet::new();
    for handler in leading {
        let node = &callers.nodes[&handler];
        let clients = node.callers.iter().filter(|(_, via)| *via == Via::Message).map(|(client, _)| *client);
        let senders = callers.above(clients, |_, _, via| via == Via::Call);
        if senders.intersection(&callers.changed).any(|sender| *sender != handler) {
            found.insert(node.function.module.clone());
        }
    }
    found
}
