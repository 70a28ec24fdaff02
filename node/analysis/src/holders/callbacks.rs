//! Finds the functions that a call through a variable may reach, as in `Cache:put(Key, Value)` or `apply(Hook, Step, Arguments)`.
//!
//! A library has to get a module and a name from somewhere: from its own code, from the app's, or from the configuration. The
//! app's own code may also compute them from any text, so its calls are only resolved if both come from the configuration.

use super::code::Code;
use super::processes::{keeps_state, role};
use super::strangers;
use crate::beam::{Interface, Site, Target};
use crate::libraries::{Effect, LIBRARIES};
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;

/// The analyzed functions that a call through a variable in the module `caller` may reach. `None` if the call may also
/// reach something unknown.
pub(super) fn callees(
    code: &Code<'_>,
    caller: &str,
    module: Option<&str>,
    name: Option<&str>,
    arity: Option<u64>,
) -> Option<Vec<FunctionId>> {
    let fits = |function: &FunctionId| {
        name.is_none_or(|name| name == function.name) && arity.is_none_or(|arity| arity == function.arity)
    };
    if let Some(module) = module {
        if let Some(interface) = code.analyzed_module(module) {
            return Some(interface.exported().filter(fits).collect());
        }
        let is_harmless = code.effect(module, name.unwrap_or_default()) == Some(Effect::None);
        return if is_harmless { Some(Vec::new()) } else { None };
    }
    let name = name?;
    let mut callees = Vec::from_iter(code.exports_named(name).iter().filter(|export| fits(export)).cloned());
    // The call is meant for some module. So if the caller can know none of them, it has got one in a way that is not seen.
    let is_known = |callee: &FunctionId| strangers::may_know(code, caller, &callee.module);
    if callees.iter().any(is_known) {
        callees.retain(is_known);
    }
    // A parser's handler has a `handle_event/3` too, but only Phoenix calls that of a view.
    if code.is_library(caller) {
        callees.retain(|function| !code.analyzed[function.module.as_str()].roles.has_connections());
    }
    if code.analyzed_module(caller).is_some_and(|interface| interface.roles.is_protocol) {
        callees.retain(|function| function.module.starts_with(caller));
        return Some(callees);
    }
    // Elixir compiles `map.key` to such a call too, in case the map turns out to be a module.
    let is_explained =
        code.exports_named(name).iter().any(fits) || arity == Some(0) || is_harmless_in_libraries(code, name);
    if is_explained { Some(callees) } else { None }
}

/// Whether listed libraries have functions of this name, and all of them are harmless.
fn is_harmless_in_libraries(code: &Code<'_>, name: &str) -> bool {
    let exporters = code.program.interfaces().filter(|(_, interface)| interface.exports_name(name));
    let effects = Vec::from_iter(exporters.filter_map(|(module, _)| code.effect(module, name)));
    !effects.is_empty() && effects.iter().all(|effect| *effect == Effect::None)
}

/// The functions that a call in this library may reach if it computes the name too.
pub(super) fn given_to(code: &Code<'_>, library: Option<&ApplicationName>) -> Vec<FunctionId> {
    let mut callees = Vec::new();
    for (name, module) in &code.analyzed {
        let is_candidate = !code.is_library(name) || code.program.application(name) == library;
        if is_candidate && !module.roles.is_called_by_phoenix() && !module.roles.is_router {
            let exports = module.exported().filter(|export| !is_called_by_otp(module, export));
            callees.extend(
                exports.filter(|export| is_named(code, export) || is_callback_of(code, library, export)),
            );
        }
    }
    callees
}

fn is_called_by_otp(module: &Interface, export: &FunctionId) -> bool {
    LIBRARIES.callbacks.starting.contains(export) || (role(module).is_some() && keeps_state(module, export))
}

/// Whether other code or the configuration has both the function's module and its name as values.
fn is_named(code: &Code<'_>, function: &FunctionId) -> bool {
    // Most code has `error` or `stop` as a value, and only means a function by it right after a module.
    let is_distinctive = !LIBRARIES.values.common_atoms.contains(&function.name);
    code.configured_functions().contains(function)
        || (code.graph.is_named_by_other_code(function)
            && (is_distinctive || is_named_as_a_pair(code, function)))
}

fn is_named_as_a_pair(code: &Code<'_>, function: &FunctionId) -> bool {
    let is_the_pair = |site: &Site| match &site.target {
        Target::Dynamic { module: Some(module), name: Some(name), .. } => {
            *module == function.module && *name == function.name
        }
        _ => !site.is_call && site.remote() == Some(function),
    };
    let modules =
        code.graph.modules_with_name(&function.module).into_iter().filter(|name| code.is_analyzed(name));
    modules.flat_map(|name| code.traces(name)).flat_map(|user| &user.sites).any(is_the_pair)
}

/// Whether the library has the function's name as a value, and no other module calls the function by name.
fn is_callback_of(code: &Code<'_>, library: Option<&ApplicationName>, function: &FunctionId) -> bool {
    let program = code.program;
    let is_in_library =
        |user| program.module_of(user).is_some_and(|module| program.application(module) == library);
    let is_in_own_module = |caller| program.module_of(caller) == Some(function.module.as_str());
    !LIBRARIES.values.common_atoms.contains(&function.name)
        && code.graph.users_of(&function.name).into_iter().any(is_in_library)
        && code.graph.direct_callers(code.symbol(function)).into_iter().all(is_in_own_module)
}
