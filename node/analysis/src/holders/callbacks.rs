//! Finds the functions that a call with a computed module and name may reach, as in `apply(Hook, Step, Arguments)`.
//!
//! A library has to get both from somewhere: from its own code, from the app's, or from the configuration. The app's own code
//! may also compute them from any text, so its calls are only resolved if both come from the configuration.

use super::code::Code;
use super::processes::{keeps_state, role};
use crate::beam::Interface;
use crate::libraries::LIBRARIES;
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;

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
    // Most code has `error` or `stop` as a value, and means no function by it.
    let is_distinctive = !LIBRARIES.values.common_atoms.contains(&function.name);
    code.configured_functions().contains(function)
        || (is_distinctive && code.graph.is_named_by_other_code(function))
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
