//! Finds the requests and jobs in which two changed functions can meet.
//!
//! Such work would run one of them in the old version and the other in the new one, if the code were loaded in the middle
//! of it. A safe point is a moment at which no process is in such work.

use super::comparison::Comparison;
use crate::beam::Symbol;
use crate::graph::{Ancestors, CallGraph, Edge, Via};
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use relupd_release::function::FunctionId;
use relupd_release::verdict::Accepted;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The names of functions, of any arity, by module.
pub(crate) type FunctionNames = BTreeMap<String, BTreeSet<String>>;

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
    /// The work that is left without the spec's `safe_modules`. `None` if no two changed functions can meet then.
    #[must_use]
    pub fn unless_accepted(&self, accepted: &Accepted) -> Option<Self> {
        let mut work = self.clone();
        work.changed.retain(|function| !accepted.is_safe(&function.module));
        work.loops.retain(|function| !accepted.is_safe(&function.module));
        work.functions.retain(|module, _| !accepted.is_safe(module));
        work.receivers.retain(|module| !accepted.is_safe(module));
        if work.changed.len() > 1 { Some(work) } else { None }
    }
}

/// `None` if no two changed functions can meet.
pub(crate) fn find(comparison: Comparison<'_>) -> Option<Work> {
    let Comparison { from: program, graph, .. } = comparison;
    let ancestors = graph.ancestors(comparison.changed_symbols(), |_| true);
    let entry_points = entered_from_unchanged_code(graph, &ancestors);
    let meetings = where_two_changes_meet(graph, &entry_points)?;
    let idle_loops = idle_loops(comparison, &ancestors);
    let certain = graph.ancestors(ancestors.starts(), |edge| {
        // The function that starts a loop may stay on its stack forever.
        let enters_a_loop = idle_loops.contains(&edge.callee)
            && !program.calls_of(edge.callee).reached_from(edge.callee).contains(&edge.caller);
        !enters_a_loop && !is_dispatch(program, edge)
    });

    let mut work = Work { receivers: receivers(comparison, &ancestors), ..Work::default() };
    let mut on_the_stack = Vec::new();
    for function in ancestors.below(meetings.iter()) {
        if entry_points.contains(&function) {
            work.changed.insert(program.function(function));
        }
        if certain.contains(function) {
            on_the_stack.push(function);
            if idle_loops.contains(&function) {
                work.loops.insert(program.function(function));
            }
        }
    }
    on_the_stack.extend(pipelines(program, &on_the_stack));
    work.functions = by_module(program, on_the_stack);
    work.dispatchers = by_module(program, meetings.iter().filter(|function| !certain.contains(*function)));
    Some(work)
}

/// The changed functions that a call can enter in another version than its caller's. A local call stays in its caller's
/// version, so a private function is part of the changed functions that call it.
fn entered_from_unchanged_code(graph: &CallGraph<'_>, ancestors: &Ancestors) -> BTreeSet<Symbol> {
    let is_local_and_unchanged =
        |edge: Edge| !graph.is_exported(edge.callee) && !ancestors.is_start(edge.caller);
    let is_entered = |changed: &Symbol| {
        graph.ancestors([*changed], is_local_and_unchanged).iter().any(|function| graph.is_exported(function))
    };
    ancestors.starts().filter(is_entered).collect()
}

/// The functions that are, or lead to, at least two of the `changed` ones. `None` if there is no such function.
fn where_two_changes_meet(graph: &CallGraph<'_>, changed: &BTreeSet<Symbol>) -> Option<Ancestors> {
    let ancestors = graph.ancestors(changed.iter().copied(), |_| true);
    // A function reaches two changes if the nearest change of one of its callees differs from its own.
    let is_meeting = |function: &Symbol| {
        let nearest = ancestors.nearest_start(*function);
        ancestors.callees(*function).any(|callee| ancestors.nearest_start(callee) != nearest)
    };
    let lowest_meetings = Vec::from_iter(ancestors.iter().filter(is_meeting));
    if lowest_meetings.is_empty() {
        return None;
    }
    Some(graph.ancestors(lowest_meetings, |_| true))
}

/// The unchanged loops that wait only before or after their calls to changed code.
fn idle_loops(comparison: Comparison<'_>, ancestors: &Ancestors) -> BTreeSet<Symbol> {
    let leading_to_a_change =
        comparison.graph.ancestors(ancestors.starts(), |edge| edge.via != Via::Callback);
    let is_idle_loop = |function: &Symbol| {
        let calls = comparison.from.calls_of(*function);
        calls.is_loop(*function)
            && !ancestors.is_start(*function)
            && !calls.waits_between(*function, |callee| leading_to_a_change.contains(callee))
    };
    ancestors.iter().filter(is_idle_loop).collect()
}

/// Whether the callee is merely one of many that the caller may choose.
fn is_dispatch(program: &Program<'_>, Edge { caller, callee, via }: Edge) -> bool {
    let is_router = program.interface_of(caller).roles.is_router;
    match via {
        // Every request passes through here, also an event stream that has long left the router behind.
        Via::Call => is_router && LIBRARIES.phoenix.dispatches.contains(&program.function(caller)),
        Via::Message => false,
        Via::Reference => is_router,
        Via::Callback => {
            is_router
                || program.interface_of(callee).roles.has_connections()
                || !program.are_in_one_application(caller, callee)
        }
    }
}

/// The pipelines of each router that has one of these functions. A request in any pipeline has yet to reach its controller.
fn pipelines(program: &Program<'_>, functions: &[Symbol]) -> BTreeSet<Symbol> {
    let of_routers = functions.iter().filter(|function| program.interface_of(**function).roles.is_router);
    let routers = BTreeSet::from_iter(of_routers.filter_map(|function| program.module_of(*function)));
    let all = routers.into_iter().flat_map(|router| program.calls(router).callees.keys().copied());
    all.filter(|function| !LIBRARIES.phoenix.dispatches.contains(&program.function(*function))).collect()
}

/// The servers that run changed code for a message that other changed code sends.
fn receivers(comparison: Comparison<'_>, ancestors: &Ancestors) -> BTreeSet<String> {
    let graph = comparison.graph;
    let is_call = |edge: Edge| edge.via == Via::Call;
    let mut servers = BTreeSet::new();
    for handler in graph.ancestors(ancestors.starts(), is_call).iter() {
        let messages = graph.edges_to(handler).into_iter().filter(|edge| edge.via == Via::Message);
        let senders = graph.ancestors(messages.map(|edge| edge.caller), is_call);
        if senders.iter().any(|sender| sender != handler && ancestors.is_start(sender)) {
            servers.insert(comparison.from.function(handler).module);
        }
    }
    servers
}

pub(super) fn by_module(program: &Program<'_>, functions: impl IntoIterator<Item = Symbol>) -> FunctionNames {
    // A large release has tens of thousands, and hashing their modules is much faster than comparing them.
    let mut names = FxHashMap::<_, Vec<_>>::default();
    for symbol in functions {
        let function = program.function(symbol);
        names.entry(function.module).or_default().push(function.name);
    }
    names.into_iter().map(|(module, own)| (module, BTreeSet::from_iter(own))).collect()
}
