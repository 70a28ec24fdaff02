//! Where a tainted call to a library leaves its arguments.

use super::candidate::Place;
use super::code::Code;
use super::messages::{self, Kind, Message};
use super::processes::{Role, keeps_state, role};
use super::receivers::{self, Receiver};
use super::sessions::{self, SessionStore};
use super::tables;
use super::taint::Taint;
use crate::beam::{Known, Site, Target, Trace};
use crate::libraries::{Effect, LIBRARIES};
use crate::reachable::reachable;
use relupd_release::function::{FunctionId, source_name};

pub(super) enum Sink {
    Place(Place),
    /// The processes of this module, whose callbacks may pass the value on.
    Processes(String),
    /// The processes of this module, which get the value as a message.
    Mailbox(String, Message),
    /// A function that a library calls with the value.
    Function(FunctionId),
    /// A function that receives the value as a message, and may return it.
    Waiting(FunctionId),
    /// Every process that subscribes to a topic.
    Subscribers(Message),
    /// The mailbox of the calling process. If that lasts, it is a holder already, because the tainted code runs in it.
    OwnMailbox(Message),
}

impl Sink {
    fn of_receiver(receiver: Receiver, message: Message) -> Self {
        match receiver {
            Receiver::Processes(module) => Self::Mailbox(module, message),
            Receiver::Function(function) => Self::Waiting(function),
            Receiver::WithinLibrary(function) | Receiver::Loop(function) => Self::Function(function),
        }
    }

    fn of_sessions(store: SessionStore) -> Self {
        match store {
            SessionStore::Table(Some(name)) => Self::Place(Place::Table(name)),
            SessionStore::Table(None) => Self::Place(Place::Other("the ETS table of sessions".to_owned())),
            SessionStore::Function(function) => Self::Function(function),
        }
    }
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
            Effect::None
            | Effect::Read
            | Effect::Subscribe
            | Effect::Spawn
            | Effect::Stream
            | Effect::File => Vec::new(),
            Effect::Cache if !taint.has_arguments() => Vec::new(),
            Effect::Unknown if LIBRARIES.functions.reading_settings.contains(self.callee) => Vec::new(),
            Effect::Unknown if self.starts_a_dependency() && !taint.has_arguments() => Vec::new(),
            Effect::Cache | Effect::Unknown => unknown(),
            Effect::View => self.other_views(),
            Effect::Broadcast => vec![self.subscribers()],
            Effect::Track => vec![self.subscribers(), Sink::Place(Place::Tracked)],
            Effect::Session => sessions::stores(self.code).into_iter().map(Sink::of_sessions).collect(),
            Effect::Environment => other("the application environment".to_owned()),
            Effect::Table => self.tables().into_iter().map(Sink::Place).collect(),
            Effect::Term => match self.site.store_name() {
                Some(key) => vec![Sink::Place(Place::Term(key.to_owned()))],
                None => other(format!("a persistent term that {writer} writes")),
            },
            Effect::Dictionary => match self.site.store_name() {
                Some(key) => vec![Sink::Place(Place::Dictionary(key.to_owned()))],
                None => unknown(),
            },
            Effect::Send => self.receivers(self.argument(0), self.argument(1)),
            Effect::Timer if self.callee.arity == 2 => self.receivers(&Known::OwnProcess, self.argument(1)),
            Effect::Timer => self.receivers(self.argument(1), self.argument(2)),
            Effect::Start => self.started_server().map_or_else(unknown, |server| self.start_of(server)),
        }
    }

    /// A library makes sure that what it needs is running, whoever has asked it.
    fn starts_a_dependency(&self) -> bool {
        LIBRARIES.applications.starting.contains(self.callee) && self.code.is_library(&self.caller.id.module)
    }

    fn argument(&self, index: usize) -> &Known {
        self.site.arguments.get(index).map_or(&Known::Nothing, |value| &value.known)
    }

    fn tables(&self) -> Vec<Place> {
        let writer = &self.caller.id.module;
        let unknown = |verb| Place::Other(format!("an ETS table that {} {verb}", source_name(writer)));
        if LIBRARIES.storage.creating_tables.contains(self.callee) {
            return vec![
                tables::created_by(self.code, writer, self.site).unwrap_or_else(|| unknown("creates")),
            ];
        }
        match self.argument(0).atom() {
            Some(name) => vec![Place::Table(name.to_owned())],
            None => tables::written_by(self.code, self.caller, self.site)
                .unwrap_or_else(|| vec![unknown("writes to")]),
        }
    }

    fn other_views(&self) -> Vec<Sink> {
        // An atom names a component, which lives in the caller's own process.
        if self.argument(0).atom().is_some() || matches!(self.argument(0), Known::OwnProcess) {
            return Vec::new();
        }
        if LIBRARIES.phoenix.nests_view.contains(self.callee)
            && let Some(child) = self.argument(1).atom()
        {
            return vec![Sink::Processes(child.to_owned())];
        }
        let views = self.code.analyzed.iter().filter(|(_, module)| module.roles.is_live);
        views.map(|(name, _)| Sink::Processes((*name).to_owned())).collect()
    }

    fn receivers(&self, destination: &Known, message: &Known) -> Vec<Sink> {
        let sender = &self.caller.id.module;
        if matches!(destination, Known::OwnProcess) {
            return vec![Sink::OwnMailbox(self.message())];
        }
        match destination.atom() {
            Some(name) if self.is_server(name) => vec![Sink::Mailbox(name.to_owned(), self.message())],
            Some(name) => self.registered_process(name),
            None if self.is_client_of_its_module() => vec![Sink::Mailbox(sender.clone(), self.message())],
            None => self.receivers_of_message(message),
        }
    }

    fn subscribers(&self) -> Sink {
        Sink::Subscribers(Message { kind: Kind::Broadcast, ..self.message() })
    }

    fn message(&self) -> Message {
        let tags = messages::tags(self.code, self.module, self.caller, self.site);
        Message { kind: Kind::sent_with(self.callee), tags }
    }

    fn receivers_of_message(&self, message: &Known) -> Vec<Sink> {
        let sender = &self.caller.id.module;
        match receivers::find(self.code, sender, self.callee, message) {
            Some(receivers) => {
                receivers.into_iter().map(|one| Sink::of_receiver(one, self.message())).collect()
            }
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
        // A callback may use a client function too, as in `stop(self())`.
        if server.exports(&caller.id.name, caller.id.arity)
            && !keeps_state(server, &caller.id)
            && matches!(self.argument(0), Known::Parameter(_))
        {
            return true;
        }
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
