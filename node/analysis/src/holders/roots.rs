//! Where the search begins: at the affected functions, and at the holders that get their results from a library.

use super::affected::Affected;
use super::code::Code;
use super::processes::{keeps_state, role};
use super::search::Search;
use super::taint::Taint;
use crate::beam::roles as phoenix;
use crate::beam::{FunctionId, Symbol};
use crate::rules::startup::roots::Graph;
use crate::verdict::inspection::Place;
use relupd_release::info::ReleaseError;

pub(super) fn of_affected<'p>(
    search: &mut Search<'_, 'p, '_>,
    code: &Code<'_, 'p, '_>,
    graph: &Graph<'_, '_, '_>,
    affected: &Affected<'p>,
) -> Result<(), ReleaseError> {
    let with_effects = code.with_effects(affected.by_module.keys().copied())?;
    for (name, functions) in &affected.by_module {
        if with_effects.contains(name) || role(code.modules[name]).is_some() {
            functions.iter().for_each(|function| search.begin_at(*function));
        }
    }
    let mut responder = None;
    for (name, functions) in &affected.by_module {
        let module = code.modules[name];
        let has_state = role(module).is_some();
        let is_configured = graph.is_configured(name);
        if !has_state && !is_configured && !phoenix::is_called_by_phoenix(module) && !module.can_be_child() {
            continue;
        }
        for &symbol in functions.iter().filter(|symbol| affected.contains(**symbol)) {
            let function = code.id(symbol);
            if !module.exports(&function.name, function.arity) {
                continue;
            }
            // A supervisor keeps a child spec, and libraries configure a repo or an endpoint with `init/2`.
            let configures =
                function.name == "child_spec" || (function.name == "init" && module.can_be_child());
            if configures || (has_state && keeps_state(module, &function)) {
                search.feed(name, symbol);
            }
            if is_configured && graph.is_configured_function(&function) {
                search.add(Place::Other(format!("whatever is configured to call {function}")), name, symbol);
            }
            if phoenix::is_router(module) && is_pipeline(&function) {
                search.enter_callbacks(name, symbol);
            }
            responder = responder.or(phoenix::is_called_by_phoenix(module).then_some(symbol));
        }
    }
    responder.map_or(Ok(()), |responder| of_responses(search, code, responder))
}

fn is_pipeline(function: &FunctionId) -> bool {
    function.arity == 2 && function.name != "call" && !function.name.starts_with("__")
}

/// A plug can ask to see each response, for example to cache it.
fn of_responses(
    search: &mut Search<'_, '_, '_>,
    code: &Code<'_, '_, '_>,
    responder: Symbol,
) -> Result<(), ReleaseError> {
    const REGISTER: &str = "register_before_send";
    for (name, _) in code.modules.iter().filter(|(_, module)| module.calls("Elixir.Plug.Conn", REGISTER)) {
        for plug in code.program.callers_in(name, |callee| callee.name == REGISTER)? {
            search.enter(&plug, Taint::ALL, responder);
        }
    }
    Ok(())
}

/// The entries in `libraries.toml` say what a library does with the app's values, and nothing about its own state.
pub(super) fn of_changed_library(
    search: &mut Search<'_, '_, '_>,
    code: &Code<'_, '_, '_>,
    function: &FunctionId,
) {
    if !code.modules.contains_key(function.module.as_str())
        && let Some(library) = code.program.application(&function.module)
    {
        search.add(
            Place::Other(format!("the processes and tables of {library}")),
            &function.module,
            code.symbol(function),
        );
    }
}
