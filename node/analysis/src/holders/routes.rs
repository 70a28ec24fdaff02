//! Compares two versions of a router, route by route.
//!
//! One function matches all routes, so it changes with any of them. But a request gets the same `conn` as before unless its own
//! route has changed.

use super::code::Code;
use crate::beam::{Known, Trace};
use crate::libraries::LIBRARIES;
use crate::releases::Programs;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::collections::{BTreeMap, BTreeSet};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Handler {
    plug: String,
    /// `None` if the plug's option is not an atom.
    action: Option<String>,
}

impl Handler {
    fn of(plug: &Term, option: &Term) -> Option<Self> {
        Some(Self { plug: plug.as_atom()?.to_owned(), action: option.as_atom().map(str::to_owned) })
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    handler: Handler,
    /// The path, the plug's option and the pipelines.
    settings: String,
}

/// The functions that handle the routes which have changed or are gone. `None` if any route may have changed.
pub(super) fn handlers_of_changed(code: &Code<'_>, router: &str) -> Option<Vec<FunctionId>> {
    let before = routes(code.programs, router);
    if before.is_empty() || has_changed_option_funs(code.programs, router) {
        return None;
    }
    let after = routes(code.programs.reversed(), router);
    let (old_options, new_options) =
        (options(code.programs, router)?, options(code.programs.reversed(), router)?);
    let with_other_options = old_options
        .iter()
        .filter(|(handler, old)| new_options.get(handler).is_none_or(|new| !are_alike(old, new)));
    let changed = before.difference(&after).map(|route| &route.handler);
    let changed = changed.chain(with_other_options.map(|(handler, _)| handler));
    Some(changed.filter_map(|handler| function_of(code, handler)).collect())
}

/// The routes in the release `from`.
fn routes(programs: Programs<'_>, router: &str) -> BTreeSet<Route> {
    let keys = &LIBRARIES.phoenix.route_keys;
    let route = |map: &Term| {
        let option = map.get(&keys.action)?;
        Some(Route {
            handler: Handler::of(map.get(&keys.plug)?, option)?,
            settings: format!("{} {option} {}", map.get(&keys.path)?, map.get(&keys.pipelines)?),
        })
    };
    // The map of a route is a constant unless its path has parameters.
    let mut maps = programs.from.literals(router);
    maps.extend(programs.traces(router).iter().flat_map(Trace::built_maps));
    maps.iter().flat_map(Term::parts).filter_map(route).collect()
}

/// Returns the `private` and `assigns` of each handler's routes in the release `from`, or `None` if some are unknown.
///
/// From Phoenix 1.8.17 on, a match returns `{Route, {Private, Assigns}, Pipeline, {Plug, Option}}`. Earlier routers have
/// a fun in place of that data, and so get an empty result.
fn options(programs: Programs<'_>, router: &str) -> Option<BTreeMap<Handler, Vec<String>>> {
    let traces = programs.traces(router);
    let matching = traces.iter().filter(|trace| LIBRARIES.phoenix.matches_routes.contains(&trace.id));
    let mut matches = Vec::new();
    for returned in matching.flat_map(|trace| &trace.returns) {
        if let Known::Tuple(elements) = &returned.known
            && let [_route, options, _pipeline, dispatch] = &**elements
        {
            matches.push((options.term(), dispatch.term()));
        }
    }
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    if matches.iter().all(|(options, _)| options.is_none()) {
        return Some(all);
    }
    for (options, dispatch) in matches {
        let ([Term::Map(private), assigns], [plug, option]) = (options?.as_tuple()?, dispatch?.as_tuple()?)
        else {
            return None;
        };
        let mut private = private.clone();
        private.retain(|(key, _)| key.as_atom() != Some(&LIBRARIES.phoenix.live_route_key));
        all.entry(Handler::of(plug, option)?).or_default().push(format!("{} {assigns}", Term::Map(private)));
    }
    Some(all)
}

/// Whether a handler's routes keep their options. The code does not show the path that each belongs to, so a further
/// route counts as a change unless all have the same options.
fn are_alike(old: &[String], new: &[String]) -> bool {
    old == new || BTreeSet::from_iter(old.iter().chain(new)).len() == 1
}

/// Whether the options of any route differ, in a router from before Phoenix 1.8.17. That compiles them into a fun, and
/// the code does not show which route it belongs to.
fn has_changed_option_funs(programs: Programs<'_>, router: &str) -> bool {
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

/// The function that a route calls. `None` if the plug belongs to a listed library.
fn function_of(code: &Code<'_>, handler: &Handler) -> Option<FunctionId> {
    let plug = code.analyzed_module(&handler.plug)?;
    let name = match &handler.action {
        Some(action) if plug.roles.is_controller && plug.exports(action, 2) => action,
        _ => "call",
    };
    Some(FunctionId::new(&handler.plug, name, 2))
}
