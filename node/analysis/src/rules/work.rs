//! Finds the requests and jobs in which two changed functions can meet.
//!
//! Such work would run one of them in the old version and the other in the new one, if the code were loaded in the middle
//! of it. A safe point is a moment at which no process is in such work.

use crate::beam::roles as phoenix;
use crate::beam::{BySymbol, FunctionId, Symbol, SymbolSet};
use crate::graph::callers::{Callers, Via};
use crate::releases::program::Program;
use relupd_release::verdict::Accepted;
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
    pub(crate) fn find(program: &Program<'_, '_>, callers: &Callers<'_>) -> Option<Self> {
        let changed = entered_from_unchanged_code(callers);
        let meetings = meetings(callers, &changed)?;
        let involved = callers.below(meetings.iter());
        let idle_loops = idle_loops(callers);
        let certain = callers.above(callers.changed.iter().copied(), |caller, callee, via| {
            let is_same_loop = || callers.module(callee).calls.below(callee).contains(&caller);
            // The function that starts a loop may stay on its stack forever.
            (!idle_loops.contains(&callee) || is_same_loop())
                && !is_dispatch(program, callers, caller, callee, via)
        });
        let mut work = Self { receivers: receivers(callers), ..Self::default() };
        for symbol in involved.iter() {
            if changed.contains(&symbol) {
                work.changed.insert(callers.function(symbol));
            }
            if certain.contains(symbol) && idle_loops.contains(&symbol) {
                work.loops.insert(callers.function(symbol));
            }
        }
        let functions = Vec::from_iter(involved.iter().filter(|symbol| certain.contains(*symbol)));
        let pipelines = pipelines(callers, &functions);
        work.functions = by_module(callers, functions.into_iter().chain(pipelines));
        work.dispatchers = by_module(callers, meetings.iter().filter(|symbol| !certain.contains(*symbol)));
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

/// The other functions of the routers among these. A request in any pipeline has yet to reach its controller.
fn pipelines(callers: &Callers<'_>, functions: &[Symbol]) -> BTreeSet<Symbol> {
    let routers =
        functions.iter().map(|function| callers.module(*function)).filter(|module| module.is_router);
    let mut all = BTreeSet::from_iter(routers.flat_map(|router| router.calls.callees.keys().copied()));
    all.retain(|function| !callers.function(*function).name.starts_with("call"));
    all
}

fn by_module(callers: &Callers<'_>, functions: impl Iterator<Item = Symbol>) -> FunctionNames {
    let mut names = FxHashMap::<_, Vec<_>>::default();
    for symbol in functions {
        let function = callers.function(symbol);
        names.entry(function.module).or_default().push(function.name);
    }
    names.into_iter().map(|(module, own)| (module, BTreeSet::from_iter(own))).collect()
}

/// A local call stays in its caller's version, so a private function is part of the changed functions that call it.
fn entered_from_unchanged_code(callers: &Callers<'_>) -> BTreeSet<Symbol> {
    let is_exported = |symbol| callers.is_exported(symbol);
    let is_entered = |symbol: &Symbol| {
        let is_unchanged_and_local =
            |caller, callee, _| !is_exported(callee) && !callers.changed.contains(&caller);
        is_exported(*symbol) || callers.above([*symbol], is_unchanged_and_local).iter().any(is_exported)
    };
    callers.changed.iter().copied().filter(is_entered).collect()
}

/// The functions that are, or lead to, at least two of these.
fn meetings(callers: &Callers<'_>, changed: &BTreeSet<Symbol>) -> Option<SymbolSet> {
    let mut first_reached = BySymbol::default();
    let mut found = Vec::new();
    for &origin in changed {
        let mut next = vec![origin];
        while let Some(function) = next.pop() {
            match first_reached.get(function).first() {
                Some(first) if *first == origin => {}
                Some(_) => found.push(function),
                None => {
                    first_reached.push(function, origin);
                    next.extend(callers.of_function(function).map(|(caller, _)| caller));
                }
            }
        }
    }
    (!found.is_empty()).then(|| callers.above(found, |_, _, _| true))
}

/// The unchanged loops that wait only before or after their calls to changed code.
fn idle_loops(callers: &Callers<'_>) -> BTreeSet<Symbol> {
    let leading = callers.above(callers.changed.iter().copied(), |_, _, via| via != Via::Callback);
    let is_idle_loop = |symbol: &Symbol| {
        let calls = &callers.module(*symbol).calls;
        calls.is_loop(*symbol)
            && !callers.changed.contains(symbol)
            && !calls.waits_between(*symbol, |callee| leading.contains(callee))
    };
    callers.all.iter().filter(is_idle_loop).collect()
}

/// Whether the callee is merely one of many that the caller may choose.
fn is_dispatch(
    program: &Program<'_, '_>,
    callers: &Callers<'_>,
    caller: Symbol,
    callee: Symbol,
    via: Via,
) -> bool {
    let application = |symbol| {
        let module = callers.module(symbol).interface.module.as_str();
        program.modules.get(module).map(|file| &file.application)
    };
    let is_router = callers.module(caller).is_router;
    match via {
        // Every request passes through here, also an event stream that has long left the router behind.
        Via::Call => is_router && callers.function(caller).name.starts_with("call"),
        Via::Message => false,
        Via::Reference => is_router,
        Via::Callback => {
            is_router
                || phoenix::has_connections(&callers.module(callee).interface)
                || application(caller) != application(callee)
        }
    }
}

fn receivers(callers: &Callers<'_>) -> BTreeSet<String> {
    let leading = callers.above(callers.changed.iter().copied(), |_, _, via| via == Via::Call);
    let mut found = BTreeSet::new();
    for handler in leading.iter() {
        let clients =
            callers.of_function(handler).filter(|(_, via)| *via == Via::Message).map(|(client, _)| client);
        let senders = callers.above(clients, |_, _, via| via == Via::Call);
        if senders.iter().any(|sender| sender != handler && callers.changed.contains(&sender)) {
            found.insert(callers.function(handler).module);
        }
    }
    found
}
