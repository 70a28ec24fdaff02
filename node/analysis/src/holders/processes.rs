//! Recognizes the modules whose callbacks pass a state from one message to the next.

use super::code::Code;
use crate::beam::Interface;
use crate::graph::{Edge, Via};
use crate::libraries::{Effect, LIBRARIES};
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The VM attributes the processes to this module.
    Server,
    /// The module runs in the processes of LiveViews, channels or sockets.
    Connection,
    /// The module runs in the process of a library, as a `gen_event` handler or a websocket handler does.
    Hosted,
}

/// `None` for a module without a state.
pub(super) fn role(module: &Interface) -> Option<Role> {
    if module.roles.has_connections() || module.roles.is_hook {
        return Some(Role::Connection);
    }
    if !module.exports_one_of(&LIBRARIES.callbacks.of_stateful_modules) {
        return None;
    }
    let behaviours = &LIBRARIES.behaviours.attributed;
    let is_generic = module.has_behaviour(behaviours)
        || module.calls_in(behaviours, "start_link")
        || module.calls_in(behaviours, "start");
    let is_special_process = module.exports("system_continue", 3);
    if (is_generic && module.exports("init", 1) && !module.is_hosted()) || is_special_process {
        return Some(Role::Server);
    }
    // A controller may give its actions any name.
    if !module.roles.is_controller && module.exported().any(|export| is_handler(&export)) {
        return Some(Role::Hosted);
    }
    None
}

fn is_handler(function: &FunctionId) -> bool {
    LIBRARIES.callbacks.handlers.contains(function) && !LIBRARIES.callbacks.not_handlers.contains(function)
}

/// Whether the result of this export becomes the state of a process.
pub(super) fn keeps_state(module: &Interface, function: &FunctionId) -> bool {
    let name = function.name.as_str();
    let is_state_function = function.arity == 3 && name != "terminate" && module.mentions("state_functions");
    // In a plain server, a function with the name of a hosted module's callback is meant for clients.
    let is_for_clients = || {
        LIBRARIES.callbacks.of_hosted_modules.contains(function)
            && module.exports("init", 1)
            && !module.is_hosted()
    };
    (is_handler(function) && !is_for_clients())
        || is_state_function
        || ["init", "system_continue"].contains(&name)
        || module.roles.opens_a_connection(function)
}

/// Code that runs in processes which outlive a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lasting {
    /// The callbacks of this module.
    Callbacks(String),
    /// A function that is the loop of a process, or enters one.
    Loop(FunctionId),
}

/// The code whose processes may receive a broadcast, on whichever topic.
pub(super) fn subscribers(code: &Code<'_>) -> BTreeSet<Lasting> {
    let phoenix = &LIBRARIES.phoenix;
    let mut subscribers = BTreeSet::new();
    let mut subscribing_functions = Vec::new();
    for (&name, module) in &code.analyzed {
        let is_subscribed_by_phoenix =
            module.roles.is_channel && module.exports_one_of(&phoenix.of_subscribed_channels);
        if is_subscribed_by_phoenix || module.exports_one_of(&phoenix.of_trackers) {
            subscribers.insert(Lasting::Callbacks(name.to_owned()));
        }
        if module.calls_one_of(&phoenix.subscribes) {
            let subscribes =
                |callee: &FunctionId| code.effect(&callee.module, &callee.name) == Some(Effect::Subscribe);
            subscribing_functions.extend(code.program.callers_in(name, subscribes));
        }
    }
    subscribers.extend(lasting_callers(code, subscribing_functions));
    subscribers
}

/// The code that may run one of these functions in its own process, and outlives a request.
pub(super) fn lasting_callers(
    code: &Code<'_>,
    functions: impl IntoIterator<Item = FunctionId>,
) -> BTreeSet<Lasting> {
    let starts = functions.into_iter().map(|function| code.symbol(&function));
    let mut callers = BTreeSet::new();
    for symbol in code.graph.ancestors(starts, |edge| stays_in_one_process(code, edge)).iter() {
        let function = code.function(symbol);
        let Some(module) = code.analyzed_module(&function.module) else { continue };
        if role(module).is_some() && keeps_state(module, &function) {
            callers.insert(Lasting::Callbacks(function.module));
        } else if code.program.calls_of(symbol).leads_to_loop(symbol) {
            callers.insert(Lasting::Loop(function));
        }
    }
    callers
}

fn stays_in_one_process(code: &Code<'_>, edge: Edge) -> bool {
    match edge.via {
        Via::Call => true,
        Via::Message => false,
        Via::Reference | Via::Callback => {
            let user = code.program.interface_of(edge.caller);
            let used = code.program.interface_of(edge.callee);
            // Code names a process or an endpoint to start it or to build a URL.
            code.is_own(&user.module) && !user.roles.is_router && role(used).is_none() && !used.can_be_child()
        }
    }
}
