//! Compares two versions of a router, route by route.
//!
//! One function matches all routes, so it changes with any of them. But a request gets the same `conn` as before unless its own
//! route has changed.

use super::code::Code;
use crate::beam::Trace;
use crate::libraries::LIBRARIES;
use crate::releases::Programs;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::collections::BTreeSet;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    plug: String,
    /// `None` if the plug's option is not an atom.
    action: Option<String>,
    /// The path, the plug's option and the pipelines.
    settings: String,
}

/// The functions that handle the routes which have changed or are gone. `None` if any route may have changed.
pub(super) fn handlers_of_changed(code: &Code<'_>, router: &str) -> Option<Vec<FunctionId>> {
    let before = routes(code.programs, router);
    if before.is_empty() || has_changed_options(code.programs, router) {
        return None;
    }
    let after = routes(code.programs.reversed(), router);
    Some(before.difference(&after).filter_map(|route| handler(code, route)).collect())
}

/// The routes in the release `from`.
fn routes(programs: Programs<'_>, router: &str) -> BTreeSet<Route> {
    let keys = &LIBRARIES.phoenix.route_keys;
    let route = |map: &Term| {
        let option = map.get(&keys.action)?;
        Some(Route {
            plug: map.get(&keys.plug)?.as_atom()?.to_owned(),
            action: option.as_atom().map(str::to_owned),
            settings: format!("{} {option} {}", map.get(&keys.path)?, map.get(&keys.pipelines)?),
        })
    };
    // The map of a route is a constant unless its path has parameters.
    let mut maps = programs.from.literals(router);
    maps.extend(programs.traces(router).iter().flat_map(Trace::built_maps));
    maps.iter().flat_map(Term::parts).filter_map(route).collect()
}

/// A route's options are compiled into a fun, and the code does not show which route that belongs to.
fn has_changed_options(programs: Programs<'_>, router: &str) -> bool {
    let [before, after] = programs.both().map(|program| {
        let funs = program.bodies(router).funs.iter();
        let with_options = funs.filter(|(name, body)| {
            let phoenix = &LIBRARIES.phoenix;
            let has_options = !body.atoms.is_disjoint(&phoenix.route_options);
            is_part_of_matching(name) && has_options && !body.atoms.contains(&phoenix.live_route_key)
        });
        let mut digests = Vec::from_iter(with_options.map(|(_, body)| body.digest));
        digests.sort_unstable();
        digests
    });
    before != after
}

/// A fun is named after the function that contains it, as in `-name/3-fun-0-`.
fn is_part_of_matching(fun: &str) -> bool {
    let function = fun.trim_start_matches('-').split('/').next().unwrap_or_default();
    LIBRARIES.phoenix.matches_routes.matches(function, 0)
}

/// `None` if the plug belongs to a listed library.
fn handler(code: &Code<'_>, route: &Route) -> Option<FunctionId> {
    let plug = code.analyzed_module(&route.plug)?;
    let name = match &route.action {
        Some(action) if plug.roles.is_controller && plug.exports(action, 2) => action,
        _ => "call",
    };
    Some(FunctionId::new(&route.plug, name, 2))
}
