//! Recognizes the modules whose callbacks pass a state from one message to the next.

use super::code::Code;
use super::libraries::Effect;
use crate::beam::roles as phoenix;
use crate::beam::{FunctionId, Interface};
use crate::graph::callers::{Callers, Index, Via};
use relupd_release::info::ReleaseError;
use std::collections::BTreeSet;

const GENERIC: [&str; 6] = [
    "gen_server",
    "gen_statem",
    "supervisor",
    "Elixir.GenServer",
    "Elixir.Supervisor",
    "Elixir.DynamicSupervisor",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The VM attributes its processes to it.
    Server,
    Connection,
    /// It runs in the process of a library, as a `gen_event` handler or a websocket handler does.
    Hosted,
}

pub(super) fn role(module: &Interface) -> Option<Role> {
    if phoenix::has_connections(module) || module.exports("on_mount", 4) {
        return Some(Role::Connection);
    }
    if !module.exports_any(&["init", "start_link", "child_spec", "system_continue", "handle_info"]) {
        return None;
    }
    let is_generic = |name: &&str| {
        module.behaviours.contains(*name) || module.calls(name, "start_link") || module.calls(name, "start")
    };
    if (module.exports("init", 1) && GENERIC.iter().any(is_generic) && !module.is_hosted())
        || module.exports("system_continue", 3)
    {
        return Some(Role::Server);
    }
    // A controller may give its actions any name.
    let is_hosted =
        !module.exports("action", 2) && module.exported().any(|function| is_handler(&function.name));
    is_hosted.then_some(Role::Hosted)
}

fn is_handler(name: &str) -> bool {
    (name.starts_with("handle_") && name != "handle_errors")
        || name.starts_with("websocket_")
        || name == "callback_mode"
}

/// Whether the result of this export becomes the state of a process.
pub(super) fn keeps_state(module: &Interface, function: &FunctionId) -> bool {
    let name = function.name.as_str();
    let is_state = function.arity == 3 && name != "terminate" && module.mentions("state_functions");
    is_handler(name)
        || is_state
        || ["init", "system_continue"].contains(&name)
        || phoenix::opens_a_connection(module, function)
}

/// The modules whose processes may receive a broadcast, on whichever topic.
pub(super) fn subscribers(
    code: &Code<'_, '_, '_>,
    index: &mut Index<'_, '_, '_>,
) -> Result<BTreeSet<String>, ReleaseError> {
    let mut found = BTreeSet::new();
    let mut subscribing = Vec::new();
    for (name, module) in &code.modules {
        // Phoenix subscribes a channel to its own topic, and a presence module sees every change that it tracks.
        if (phoenix::is_channel(module) && module.exports_any(&["handle_info", "handle_out"]))
            || module.exports("handle_metas", 4)
            || module.exports("handle_diff", 2)
        {
            found.insert((*name).to_owned());
        }
        if module.calls("Elixir.Phoenix.PubSub", "subscribe") {
            let subscribes =
                |callee: &FunctionId| code.effect(&callee.module, &callee.name) == Some(Effect::Subscribe);
            subscribing.extend(code.program.callers_in(name, subscribes)?);
        }
    }
    let callers = Callers::of(index, &Vec::from_iter(&subscribing))?;
    let is_in_same_process = |caller, callee, via| match via {
        Via::Call => true,
        Via::Message => false,
        Via::Reference | Via::Callback => {
            let user = callers.module(caller);
            let used = &callers.module(callee).interface;
            // Code names a process or an endpoint to start it or to build a URL.
            code.is_own(&user.interface.module)
                && !user.is_router
                && role(used).is_none()
                && !used.can_be_child()
        }
    };
    for symbol in callers.above(callers.changed.iter().copied(), is_in_same_process).iter() {
        let function = callers.function(symbol);
        let Some(module) = code.modules.get(function.module.as_str()) else { continue };
        let is_callback = role(module).is_some() && keeps_state(module, &function);
        if is_callback || callers.module(symbol).calls.leads_to_loop(symbol) {
            found.insert(function.module);
        }
    }
    Ok(found)
}
