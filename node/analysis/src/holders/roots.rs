//! Where the search begins: at the affected functions, and at the holders that get their results from a library.

use super::affected::Affected;
use super::candidate::Place;
use super::clauses;
use super::code::Code;
use super::processes::{keeps_state, role};
use super::search::Search;
use super::taint::Taint;
use crate::beam::{Site, Symbol, Trace};
use crate::libraries::LIBRARIES;
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

pub(super) fn add_all<'a>(search: &mut Search<'a>, code: &Code<'a>, affected: &Affected<'a>) {
    let by_module = &affected.notes.by_module;
    let with_effects = code.modules_with_effects(by_module.keys().copied());
    for (name, functions) in by_module {
        let can_run = !name.starts_with(&LIBRARIES.generated.mix_tasks);
        if can_run && (with_effects.contains(name) || role(code.analyzed[name]).is_some()) {
            functions.iter().for_each(|function| search.begin_at(*function));
        }
    }
    let mut first_responder = None;
    for (name, functions) in by_module {
        let module = code.analyzed[name];
        let has_callbacks = role(module).is_some() || module.roles.responds() || module.can_be_child();
        if !has_callbacks && !code.graph.configuration.may_name_module(name) {
            continue;
        }
        for &export in
            functions.iter().filter(|one| affected.functions.contains(**one) && code.graph.is_exported(**one))
        {
            add_receivers_of_result(search, code, affected, export);
            if module.roles.responds() {
                first_responder.get_or_insert(export);
            }
        }
    }
    if let Some(responder) = first_responder {
        add_observers_of_responses(search, code, responder);
    }
    add_changed_libraries(search, code);
}

/// Adds whatever keeps the result of an affected export, when OTP or a library calls it.
fn add_receivers_of_result(
    search: &mut Search<'_>,
    code: &Code<'_>,
    affected: &Affected<'_>,
    export: Symbol,
) {
    let module = code.program.interface_of(export);
    let function = code.function(export);
    let name = function.module.as_str();
    // A supervisor keeps a child spec, and libraries configure a repo or an endpoint with `init/2`.
    let configures = function.name == "child_spec" || (function.name == "init" && module.can_be_child());
    let only_replies = || {
        let is_source =
            |traces: &[Trace], site: &Site| affected.sources(code).is_source(traces, export, site);
        clauses::has_clauses(module, &function)
            && clauses::differ_only_in_replies(code, &function, &BTreeSet::new(), is_source)
    };
    if configures || (keeps_state(module, &function) && role(module).is_some() && !only_replies()) {
        search.feed_processes(name, export);
    }
    let configuration = &code.graph.configuration;
    if configuration.may_name_module(name) && configuration.may_name_function(&function) {
        let place = Place::Other(format!("whatever is configured to call {function}"));
        search.add_write(place, function.clone(), export);
    }
    if module.roles.is_router && is_pipeline(&function) {
        search.enter_callbacks(name, export);
    }
}

fn is_pipeline(function: &FunctionId) -> bool {
    function.arity == 2 && !LIBRARIES.phoenix.not_pipelines.contains(function)
}

/// A plug can ask to see each response, for example to cache it.
fn add_observers_of_responses(search: &mut Search<'_>, code: &Code<'_>, responder: Symbol) {
    for module in code.analyzed.keys() {
        for plug in code.program.functions_calling(module, &LIBRARIES.phoenix.observes_responses) {
            search.enter(&plug, Taint::ALL, responder);
        }
    }
}

/// The entries in `libraries.toml` say what a library does with the app's values, and nothing about its own state.
fn add_changed_libraries(search: &mut Search<'_>, code: &Code<'_>) {
    for function in code.changed.iter().filter(|function| !code.is_analyzed(&function.module)) {
        if let Some(library) = code.program.application(&function.module) {
            let place = Place::Other(format!("the processes and tables of {library}"));
            search.add_write(place, (*function).clone(), code.symbol(function));
        }
    }
}
