//! Finds the LiveViews and components whose page in the browser may be outdated.
//!
//! LiveView only sends the parts of a page whose assigns have changed. So the page keeps what the old code has rendered, and
//! is part of the view's state. The root layout is not: only a request renders it, so a restart would not replace it either.

use super::affected::Affected;
use super::code::Code;
use crate::beam::Symbol;
use crate::graph::{Edge, Via};
use crate::libraries::LIBRARIES;
use crate::releases::{layouts_of, live_routes};
use relupd_release::function::FunctionId;
use std::collections::{BTreeMap, BTreeSet};

/// Each module whose connections have such a page, with an affected function that renders it.
pub(super) fn outdated(code: &Code<'_>, affected: &Affected<'_>) -> BTreeMap<String, Symbol> {
    let mut outdated = BTreeMap::new();
    for (module, renderer) in renderers(code) {
        let renderer = code.symbol(&renderer);
        if affected.functions.contains(renderer) {
            outdated.entry(module).or_insert(renderer);
        }
    }
    outdated
}

/// The templates and the layouts, each with the view, the component or the hook that it is rendered for.
fn renderers(code: &Code<'_>) -> Vec<(String, FunctionId)> {
    let mut all = Vec::new();
    for (&name, module) in &code.analyzed {
        let mut own = Vec::new();
        if module.roles.is_live {
            own.extend(module.exported().filter(|export| LIBRARIES.phoenix.renders_view.contains(export)));
        }
        if module.roles.is_live || module.roles.is_hook {
            own.extend(layouts_of(code.program, name));
        }
        all.extend(own.into_iter().map(|function| (name.to_owned(), function)));
        if module.roles.is_router {
            for route in live_routes(code.program, name) {
                all.extend(route.layouts.into_iter().map(|layout| (route.view.clone(), layout)));
            }
        }
    }
    all
}

/// Those of these modules that would lose rows if they stayed open. LiveView renders a changed template in full, and it no
/// longer has the rows of a stream or of a temporary assign.
pub(super) fn losing_rows(code: &Code<'_>, outdated: BTreeSet<String>) -> BTreeSet<String> {
    if outdated.is_empty() {
        return outdated;
    }
    let follows = |edge: Edge| {
        let caller = code.program.interface_of(edge.caller);
        edge.via != Via::Message && code.is_analyzed(&caller.module) && !caller.roles.is_router
    };
    let mut dropping = BTreeSet::new();
    for function in code.graph.ancestors(functions_that_drop_rows(code), follows).iter() {
        // Any view may have this hook.
        if LIBRARIES.roles.hook.contains(&code.function(function)) {
            return outdated;
        }
        dropping.insert(code.function(function).module);
    }
    &outdated & &dropping
}

fn functions_that_drop_rows(code: &Code<'_>) -> Vec<Symbol> {
    let phoenix = &LIBRARIES.phoenix;
    let mut functions = code.graph.users_of(&phoenix.temporary_assigns_option);
    functions.retain(|function| code.is_analyzed(&code.function(*function).module));
    for module in code.analyzed.keys() {
        let streaming = code.program.functions_calling(module, &phoenix.streams);
        functions.extend(streaming.iter().map(|function| code.symbol(function)));
    }
    functions
}
