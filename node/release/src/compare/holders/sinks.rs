//! Where a tainted call to a library leaves its arguments.

use super::candidate::Place;
use super::code::Code;
use super::libraries::Effect;
use super::processes::{Role, role};
use super::taint::Taint;
use crate::beam::dependence::{Dependence, Known, Site, Target};
use crate::beam::{FunctionId, source_name};

pub(super) enum Sink {
    Place(Place),
    /// The processes of this module, whose callbacks may pass the value on.
    Processes(String),
    Subscribers,
}

/// `site` refers to `callee`, and belongs to `function`.
pub(super) fn of(
    code: &Code<'_, '_, '_>,
    function: &Dependence,
    site: &Site,
    callee: &FunctionId,
    taint: Taint,
) -> Vec<Sink> {
    let module = function.id.module.as_str();
    let writer = source_name(module);
    let argument = |number: usize| site.arguments.get(number).map_or(&Known::Nothing, |value| &value.known);
    let unknown = || Place::Other(format!("whatever {writer} passes to {callee}"));
    let place = match code.effect(&callee.module, &callee.name).unwrap_or(Effect::Unknown) {
        Effect::None if callee.module == "erlang" && callee.is("exit", 2) => unknown(),
        Effect::None | Effect::Read | Effect::Subscribe | Effect::Spawn => return Vec::new(),
        Effect::Cache if !taint.has_arguments() => return Vec::new(),
        Effect::Cache | Effect::Unknown => unknown(),
        Effect::Broadcast => return vec![Sink::Subscribers],
        Effect::Environment => Place::Other("the application environment".to_owned()),
        Effect::Table => match argument(0).atom() {
            Some(name) => Place::Table(name.to_owned()),
            None => Place::Other(format!("an ETS table that {writer} writes to")),
        },
        Effect::Term => match argument(0).parts().iter().find_map(Known::atom) {
            Some(key) => Place::Term(key.to_owned()),
            None => Place::Other(format!("a persistent term that {writer} writes")),
        },
        Effect::Send => return receivers(code, module, callee, argument(0)),
        Effect::Timer if callee.arity == 2 => return Vec::new(),
        Effect::Timer => return receivers(code, module, callee, argument(1)),
        Effect::Start => match started(code, function, site, callee) {
            Some(server) => return vec![Sink::Processes(server)],
            None => unknown(),
        },
    };
    vec![Sink::Place(place)]
}

fn is_server(code: &Code<'_, '_, '_>, module: &str) -> bool {
    code.modules.get(module).is_some_and(|interface| role(interface) == Some(Role::Server))
}

fn receivers(code: &Code<'_, '_, '_>, sender: &str, callee: &FunctionId, destination: &Known) -> Vec<Sink> {
    // By convention, a server's module contains its client functions.
    let is_client = is_server(code, sender) && ["call", "cast"].contains(&callee.name.as_str());
    let own = is_client.then(|| Sink::Processes(sender.to_owned()));
    match destination {
        // A process that lasts is a holder already, because the tainted code runs in it.
        Known::OwnProcess => Vec::new(),
        Known::Atom(name) if is_server(code, name) => vec![Sink::Processes(name.to_string())],
        Known::Atom(name) => own.into_iter().chain([Sink::Place(Place::Server(name.to_string()))]).collect(),
        _ => {
            let unknown = Place::Other(format!("a process that {} sends to", source_name(sender)));
            vec![own.unwrap_or(Sink::Place(unknown))]
        }
    }
}

/// The server that a call starts, if its arguments name exactly one.
fn started(
    code: &Code<'_, '_, '_>,
    function: &Dependence,
    site: &Site,
    callee: &FunctionId,
) -> Option<String> {
    let child = site.arguments.get(usize::from(callee.name == "start_child" || callee.arity == 4))?;
    let in_child_spec = || {
        child.sites().find_map(|index| match &function.sites[index].target {
            Target::Dynamic { module, name: Some(name), .. } if name == "start_link" => module.as_deref(),
            _ => None,
        })
    };
    let module = child.known.parts().first().and_then(Known::atom).or_else(in_child_spec)?;
    is_server(code, module).then(|| module.to_owned())
}
