//! Recognizes the roles that Phoenix gives to modules and to their callbacks.

use crate::beam::{FunctionId, Interface};

/// A LiveView or a LiveComponent.
pub(crate) fn is_live(module: &Interface) -> bool {
    module.exports("__live__", 0)
}

pub(crate) fn is_channel(module: &Interface) -> bool {
    module.exports("__intercepts__", 0)
}

fn is_socket(module: &Interface) -> bool {
    module.exports("__channel__", 1)
}

/// Whether its processes stay connected to a client.
pub(crate) fn has_connections(module: &Interface) -> bool {
    is_live(module) || is_channel(module) || is_socket(module)
}

pub(crate) fn is_router(module: &Interface) -> bool {
    module.exports("__routes__", 0)
}

/// Endpoints, routers and controllers are plugs too.
pub(crate) fn is_plug(module: &Interface) -> bool {
    module.exports("init", 1) && module.exports("call", 2)
}

/// Whether only Phoenix calls its callbacks, for one request, event or render at a time.
pub(crate) fn is_called_by_phoenix(module: &Interface) -> bool {
    has_connections(module) || is_plug(module) || module.exports("__components__", 0)
}

/// Whether this callback sets up a connection, or decides who may have one.
pub(crate) fn opens_a_connection(module: &Interface, function: &FunctionId) -> bool {
    match (function.name.as_str(), function.arity) {
        ("on_mount", 4) => true,
        ("mount", 1 | 3) | ("handle_params", 3) | ("update", 2) | ("update_many" | "preload", 1) => {
            is_live(module)
        }
        ("join", 3) => is_channel(module),
        ("connect", 2 | 3) | ("id" | "__channel__", 1) => is_socket(module),
        _ => false,
    }
}
