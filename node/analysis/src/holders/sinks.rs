//! Where a tainted call to a library leaves its arguments.

use super::candidate::Place;
use super::code::Code;
use super::processes::{Role, keeps_state, role};
use super::taint::Taint;
use crate::beam::{Known, Site, Target, Trace};
use crate::libraries::{Effect, LIBRARIES};
use crate::reachable::reachable;
use relupd_release::function::{FunctionId, source_name};

pub(super) enum Sink {
    Place(Place),
    /// The processes of this module, whose callbacks may pass the value on.
    Processes(String),
    /// A function that a library calls with the value.
    Function(FunctionId),
    /// Every process that subscribes to a topic.
    Subscribers,
}

/// A call from the app's code to a function that `libraries.toml` lists, or that is part of OTP or Elixir.
pub(super) struct LibraryCall<'a> {
    pub(super) code: &'a Code<'a>,
    pub(super) module: &'a [Trace],
    pub(super) caller: &'a Trace,
    pub(super) site: &'a Site,
    pub(super) callee: &'a FunctionId,
}

impl LibraryCall<'_> {
    pub(super) fn sinks(&self, taint: Taint) -> Vec<Sink> {
        let writer = source_name(&self.caller.id.module);
        let other = |description: String| vec![Sink::Place(Place::Other(description))];
        let unknown = || other(format!("whatever {writer} passes to {}", self.callee));
        match self.code.effect_of(self.site).unwrap_or(Effect::Unknown) {
            Effect::None if LIBRARIES.processes.signalling.contains(self.callee) => unknown(),
            Effect::None | Effect::Read | Effect::Subscribe | Effect::Spawn | Effect::Stream => Vec::new(),
            Effect::Cache if !taint.has_arguments() => Vec::new(),
            Effect::Cache | Effect::Unknown => unknown(),
            Effect::View => self.other_views(),
            Effect::Broadcast => vec![Sink::Subscribers],
            Effect::Environment => other("the application environment".to_owned()),
            // The VM cannot find a table by its name unless that is registered.
            Effect::Table if LIBRARIES.storage.creating_tables.contains(self.callee) => {
                other(format!("an ETS table that {writer} creates"))
            }
            Effect::Table => match self.argument(0).atom() {
                Some(name) => vec![Sink::Place(Place::Table(name.to_owned()))],
                None => other(format!("an ETS table that {writer} writes to")),
            },
            Effect::Term => match self.site.store_name() {
                Some(key) => vec![Sink::Place(Place::Term(key.to_owned()))],
                None => other(format!("a persistent term that {writer} writes")),
            },
            Effect::Send => self.receivers(self.argument(0)),
            Effect::Timer if self.callee.arity == 2 => self.receivers(&Known::OwnProcess),
            Effect::Timer => self.receivers(self.argument(1)),
            Effect::Start => self.started_server().map_or_else(unknown, |server| self.start_of(server)),
        }
    }

    fn argument(&self, index: usize) -> &Known {
        self.site.arguments.get(index).map_or(&Known::Nothing, |value| &value.known)
    }

    fn other_views(&self) -> Vec<Sink> {
        // An atom names a component, which lives in the caller's own process.
        if self.argument(0).atom().is_some() || matches!(self.argument(0), Known::OwnProcess) {
            return Vec::new();
        }
        let views = self.code.analyzed.iter().filter(|(_, module)| module.roles.is_live);
        views.map(|(name, _)| Sink::Processes((*name).to_owned())).collect()
    }

    fn receivers(&self, destination: &Known) -> Vec<Sink> {
        let sender = &self.caller.id.module;
        // A process that lasts is a holder already, because the tainted code runs in it.
        if matches!(destination, Known::OwnProcess) {
            return Vec::new();
        }
        match destination.atom() {
            Some(name) if self.is_server(name) => vec![Sink::Processes(name.to_owned())],
            Some(name) => self.registered_process(name),
            None if self.is_client_of_its_module() => vec![Sink::Processes(sender.clone())],
            None => {
                vec![Sink::Place(Place::Other(format!("a process that {} sends to", source_name(sender))))]
            }
        }
    }

    /// Any of the app's servers that knows the name may be registered under it.
    fn registered_process(&self, name: &str) -> Vec<Sink> {
        let mut sinks = Vec::new();
        for (module, interface) in &self.code.analyzed {
            if self.code.is_own(module) && interface.has_name(name) && self.is_server(module) {
                sinks.extend(
                    interface.exported().filter(|export| keeps_state(interface, export)).map(Sink::Function),
                );
            }
        }
        sinks.push(Sink::Place(Place::Server(name.to_owned())));
        sinks
    }

    /// By convention, the functions of a server's module that do not run in the server send their calls and casts to it.
    fn is_client_of_its_module(&self) -> bool {
        let Self { module, caller, .. } = *self;
        if !["call", "cast"].contains(&self.callee.name.as_str()) || !self.is_server(&caller.id.module) {
            return false;
        }
        let server = self.code.analyzed[caller.id.module.as_str()];
        let is_callback =
            |index: &usize| keeps_state(server, &module[*index].id) || module[*index].id.name == "terminate";
        let local_callee =
            |site: &Site| if let Target::Local(callee) = site.target { Some(callee) } else { None };
        let callbacks = (0..module.len()).filter(is_callback);
        let run_in_the_server =
            reachable(callbacks, |index| module[index].sites.iter().filter_map(local_callee));
        run_in_the_server.iter().all(|index| module[*index].id != caller.id)
    }

    /// The server that the call starts, if its arguments name one.
    fn started_server(&self) -> Option<&str> {
        // A supervisor or a name to register comes first.
        let index = if self.callee.name == "start_child" || self.callee.arity == 4 { 1 } else { 0 };
        let child = self.site.arguments.get(index)?;
        let module_in_child_spec = |site: usize| match &self.caller.sites[site].target {
            Target::Dynamic { module, name: Some(name), .. } if name == "start_link" => module.as_deref(),
            _ => None,
        };
        let module = child.known.tag().or_else(|| child.sites().find_map(module_in_child_spec))?;
        if self.is_server(module) { Some(module) } else { None }
    }

    fn start_of(&self, server: &str) -> Vec<Sink> {
        let mut sinks = Vec::new();
        if self.callee.name == "start_child" {
            let exports = self.code.analyzed[server].exported();
            sinks.extend(
                exports.filter(|export| LIBRARIES.callbacks.of_children.contains(export)).map(Sink::Function),
            );
        }
        sinks.push(Sink::Processes(server.to_owned()));
        sinks
    }

    fn is_server(&self, module: &str) -> bool {
        self.code.analyzed_module(module).is_some_and(|interface| role(interface) == Some(Role::Server))
    }
}
