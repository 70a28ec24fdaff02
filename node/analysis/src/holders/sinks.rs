//! Where a tainted call to a library leaves its arguments.

use super::code::Code;
use super::libraries::Effect;
use super::processes::{Role, keeps_state, role};
use super::taint::Taint;
use crate::beam::dependence::{Dependence, Known, Site, Target};
use crate::beam::roles as phoenix;
use crate::beam::{FunctionId, reachable, source_name};
use crate::verdict::inspection::Place;

pub(super) enum Sink {
    Place(Place),
    /// The processes of this module, whose callbacks may pass the value on.
    Processes(String),
    /// A function that a library calls with the value.
    Function(FunctionId),
    Subscribers,
}

/// `site` refers to `callee`, and belongs to `function`.
pub(super) fn of(
    code: &Code<'_, '_, '_>,
    module: &[Dependence],
    function: &Dependence,
    site: &Site,
    callee: &FunctionId,
    taint: Taint,
) -> Vec<Sink> {
    let writer = source_name(&function.id.module);
    let argument = |number: usize| site.arguments.get(number).map_or(&Known::Nothing, |value| &value.known);
    let unknown = || Place::Other(format!("whatever {writer} passes to {callee}"));
    let place = match code.effect(&callee.module, &callee.name).unwrap_or(Effect::Unknown) {
        Effect::None if callee.module == "erlang" && callee.is("exit", 2) => unknown(),
        Effect::None | Effect::Read | Effect::Subscribe | Effect::Spawn | Effect::Stream => {
            return Vec::new();
        }
        Effect::Cache if !taint.has_arguments() => return Vec::new(),
        Effect::Cache | Effect::Unknown => unknown(),
        Effect::View if matches!(argument(0), Known::Atom(_) | Known::OwnProcess) => return Vec::new(),
        Effect::View => {
            let views = code.modules.iter().filter(|(_, module)| phoenix::is_live(module));
            return views.map(|(name, _)| Sink::Processes((*name).to_owned())).collect();
        }
        Effect::Broadcast => return vec![Sink::Subscribers],
        Effect::Environment => Place::Other("the application environment".to_owned()),
        // The VM cannot find a table by its name unless that is registered.
        Effect::Table if callee.name == "new" => Place::Other(format!("an ETS table that {writer} creates")),
        Effect::Table => match argument(0).atom() {
            Some(name) => Place::Table(name.to_owned()),
            None => Place::Other(format!("an ETS table that {writer} writes to")),
        },
        Effect::Term => match site.store() {
            Some(key) => Place::Term(key.to_owned()),
            None => Place::Other(format!("a persistent term that {writer} writes")),
        },
        Effect::Send => return receivers(code, module, function, callee, argument(0)),
        Effect::Timer if callee.arity == 2 => return Vec::new(),
        Effect::Timer => return receivers(code, module, function, callee, argument(1)),
        Effect::Start => match started(code, function, site, callee) {
            Some(server) => {
                let is_start = |one: &FunctionId| {
                    callee.name == "start_child" && ["child_spec", "start_link"].contains(&one.name.as_str())
                };
                let starts = code.modules[server.as_str()].exported().filter(is_start);
                return starts.map(Sink::Function).chain([Sink::Processes(server)]).collect();
            }
            None => unknown(),
        },
    };
    vec![Sink::Place(place)]
}

fn is_server(code: &Code<'_, '_, '_>, module: &str) -> bool {
    code.modules.get(module).is_some_and(|interface| role(interface) == Some(Role::Server))
}

fn receivers(
    code: &Code<'_, '_, '_>,
    module: &[Dependence],
    function: &Dependence,
    callee: &FunctionId,
    destination: &Known,
) -> Vec<Sink> {
    let sender = &function.id.module;
    match destination {
        // A process that lasts is a holder already, because the tainted code runs in it.
        Known::OwnProcess => Vec::new(),
        Known::Atom(name) if is_server(code, name) => vec![Sink::Processes(name.to_string())],
        Known::Atom(name) => {
            let servers = code
                .modules
                .iter()
                .filter(|(other, one)| code.is_own(other) && one.may_start(name) && is_server(code, other));
            let callbacks =
                servers.flat_map(|(_, server)| server.exported().filter(|one| keeps_state(server, one)));
            callbacks.map(Sink::Function).chain([Sink::Place(Place::Server(name.to_string()))]).collect()
        }
        _ if ["call", "cast"].contains(&callee.name.as_str()) && is_client(code, module, function) => {
            vec![Sink::Processes(sender.clone())]
        }
        _ => vec![Sink::Place(Place::Other(format!("a process that {} sends to", source_name(sender))))],
    }
}

/// By convention, the functions of a server's module that do not run in the server talk to it.
fn is_client(code: &Code<'_, '_, '_>, module: &[Dependence], function: &Dependence) -> bool {
    let name = function.id.module.as_str();
    if !is_server(code, name) {
        return false;
    }
    let local = |site: &Site| if let Target::Local(callee) = site.target { Some(callee) } else { None };
    let is_callback = |index: &usize| {
        keeps_state(code.modules[name], &module[*index].id) || module[*index].id.name == "terminate"
    };
    let in_server = reachable((0..module.len()).filter(is_callback), |index| {
        module[index].sites.iter().filter_map(local)
    });
    in_server.iter().all(|index| module[*index].id != function.id)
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
