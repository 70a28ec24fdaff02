//! The state of the search: the functions that get a tainted value, the way to each, and the candidates found so far.

use super::affected::{Affected, Way};
use super::candidate::{Candidate, Place, merged};
use super::clauses;
use super::code::Code;
use super::messages::Message;
use super::processes::{Lasting, Role, keeps_state, role, subscribers};
use super::taint::Taint;
use crate::beam::{Interface, Symbol};
use crate::graph::{Step, Via, describe_path};
use crate::libraries::LIBRARIES;
use relupd_release::function::{FunctionId, source_name};
use rustc_hash::FxHashMap;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::successors;

struct Visit {
    /// How the calls to the function may differ.
    taint: Taint,
    /// The caller that first passed the function a tainted value. `None` if the function gets one from its own calls.
    from: Option<Symbol>,
    /// How the value came from there, if it was not by a call.
    step: Step,
    /// For a callback, the tags of the tainted messages that it gets.
    tags: BTreeSet<String>,
}

impl Visit {
    const START: Self = Self { taint: Taint::NONE, from: None, step: Step::Indirect, tags: BTreeSet::new() };
}

pub(super) struct Search<'a> {
    code: &'a Code<'a>,
    affected: &'a Affected<'a>,
    visits: FxHashMap<Symbol, Visit>,
    pending: VecDeque<Symbol>,
    /// The modules whose state counts as tainted.
    entered_modules: BTreeSet<&'a str>,
    candidates: BTreeMap<(Place, String), Candidate>,
    /// The keys of the candidates that have a guarded write.
    guarded: BTreeSet<(Place, String)>,
    /// The functions that get a tainted value other than from their caller.
    receivers: BTreeSet<Symbol>,
    /// The tainted messages that some process leaves for itself, each with its first sender.
    own_messages: Vec<(Message, Symbol)>,
    subscribers: OnceCell<BTreeSet<Lasting>>,
    /// The functions that receive a tainted message and are not known to be affected yet, each with the way from an affected
    /// function to the sender.
    pub(super) new_receivers: BTreeMap<Symbol, Way>,
}

impl<'a> Search<'a> {
    pub(super) fn new(code: &'a Code<'a>, affected: &'a Affected<'a>) -> Self {
        Self {
            code,
            affected,
            visits: FxHashMap::default(),
            pending: VecDeque::new(),
            entered_modules: BTreeSet::new(),
            candidates: BTreeMap::new(),
            guarded: BTreeSet::new(),
            receivers: BTreeSet::new(),
            own_messages: Vec::new(),
            subscribers: OnceCell::new(),
            new_receivers: BTreeMap::new(),
        }
    }

    pub(super) fn next_pending(&mut self) -> Option<Symbol> {
        self.pending.pop_front()
    }

    pub(super) fn taint_of(&self, function: Symbol) -> Taint {
        self.visits.get(&function).map_or(Taint::NONE, |visit| visit.taint)
    }

    /// The tags of the tainted messages that a callback gets.
    pub(super) fn tags_of(&self, function: Symbol) -> impl Iterator<Item = &String> {
        self.visits.get(&function).into_iter().flat_map(|visit| &visit.tags)
    }

    pub(super) const fn sends_to_itself(&self) -> bool {
        !self.own_messages.is_empty()
    }

    pub(super) fn into_candidates(mut self) -> Vec<Candidate> {
        for (key, candidate) in &mut self.candidates {
            candidate.writers.take_if(|_| self.guarded.contains(key));
        }
        merged(self.candidates.into_values())
    }

    /// Adds a candidate that the function `at` in `module` runs in or leads to, unless it is known already.
    pub(super) fn add_candidate(&mut self, place: Place, module: &str, at: Symbol) -> &mut Candidate {
        let key = (place.clone(), module.to_owned());
        let path = if self.candidates.contains_key(&key) { Vec::new() } else { self.describe_path(at) };
        self.candidates.entry(key).or_insert_with(|| Candidate::new(place, module, path))
    }

    /// Adds a candidate that gets a tainted value only if the function `writer` runs.
    pub(super) fn add_write(&mut self, place: Place, writer: FunctionId, at: Symbol) {
        let candidate = self.add_candidate(place, &writer.module, at);
        if matches!(candidate.place, Place::Other(_)) {
            candidate.writers.get_or_insert_default().insert(writer);
        }
    }

    /// Adds a candidate whose write counts even if it has never run.
    pub(super) fn add_guarded_write(&mut self, place: Place, module: &str, at: Symbol) {
        let key = self.add_candidate(place, module, at).key();
        self.guarded.insert(key);
    }

    /// The functions that a tainted value may reach, and those that may run code which receives one as a message.
    pub(super) fn involved(&self) -> impl Iterator<Item = Symbol> {
        let receiving =
            self.code.graph.ancestors(self.receivers.iter().copied(), |edge| edge.via == Via::Call);
        self.visited().chain(self.affected.functions.iter()).chain(Vec::from_iter(receiving.iter()))
    }

    pub(super) fn visited(&self) -> impl Iterator<Item = Symbol> {
        self.visits.keys().copied()
    }

    /// Visits a function that gets a tainted message or is called by a library, and not by `sender` itself.
    pub(super) fn send_to(&mut self, function: &FunctionId, sender: Symbol) {
        self.receivers.insert(self.code.symbol(function));
        self.enter(function, Taint::ALL, sender);
    }

    /// The names of the functions from a changed one up to an affected one, and from there down to `end`.
    fn describe_path(&self, end: Symbol) -> Vec<String> {
        let code = self.code;
        let below = self.way_down_to(end);
        let above = self.affected.path(below[0].1);
        let mut functions = Vec::new();
        let mut step = Step::Indirect;
        for function in above.into_iter().rev() {
            if let Some(way) = self.affected.notes.deliveries.get(&function) {
                functions.extend(way);
                step = Step::Message;
            }
            functions.push((step, function));
            let is_reply = code.function(function).is("handle_call", 3);
            step = if is_reply { Step::Message } else { Step::Indirect };
        }
        functions.extend(&below[1..]);
        for (_, function) in &mut functions {
            *function = code.symbol(&code.enclosing(&code.function(*function)));
        }
        describe_path(code.program, &functions)
    }

    /// The way from an affected function to this one.
    fn way_down_to(&self, end: Symbol) -> Way {
        let upward = successors(Some(end), |function| self.visits.get(function)?.from);
        let with_step =
            |function| (self.visits.get(&function).map_or(Step::Indirect, |visit| visit.step), function);
        let mut way = Way::from_iter(upward.map(with_step));
        way.reverse();
        way
    }

    /// Visits a function that is affected itself.
    pub(super) fn begin_at(&mut self, function: Symbol) {
        if self.visits.insert(function, Visit::START).is_none() {
            self.pending.push_back(function);
        }
    }

    /// Visits a function that `from` calls with this taint. It is visited again whenever its taint grows.
    pub(super) fn enter(&mut self, function: &FunctionId, taint: Taint, from: Symbol) {
        self.enter_by(Step::Indirect, function, taint, from);
    }

    fn enter_by(&mut self, step: Step, function: &FunctionId, taint: Taint, from: Symbol) -> &mut Visit {
        let symbol = self.code.symbol(function);
        self.visits.entry(from).or_insert(Visit::START);
        let taint_before = self.visits.get(&symbol).map(|visit| visit.taint);
        let visit = self.visits.entry(symbol).or_insert(Visit { from: Some(from), step, ..Visit::START });
        visit.taint = visit.taint.or(taint);
        if taint_before != Some(visit.taint) {
            self.pending.push_back(symbol);
        }
        visit
    }

    /// Visits a callback that gets tainted messages with these tags.
    fn enter_with_tags(&mut self, step: Step, callback: &FunctionId, tags: BTreeSet<String>, from: Symbol) {
        let visit = self.enter_by(step, callback, Taint::NONE, from);
        if !tags.is_subset(&visit.tags) {
            visit.tags.extend(tags);
            self.pending.push_back(self.code.symbol(callback));
        }
    }

    /// Notes that a function receives a tainted message from `sender`. Its result is then tainted too.
    pub(super) fn deliver_to(&mut self, function: &FunctionId, sender: Symbol) {
        self.enter_by(Step::Message, function, Taint::ALL, sender);
        let receiver = self.code.symbol(function);
        self.receivers.insert(receiver);
        if !self.affected.functions.contains(receiver) {
            let way = self.way_down_to(sender);
            self.new_receivers.entry(receiver).or_insert(way);
        }
    }

    /// Notes that the processes of this module get a tainted message from the function `from`.
    pub(super) fn send(&mut self, module: &str, message: &Message, from: Symbol) {
        let code = self.code;
        let Some(interface) = code.analyzed_module(module) else { return };
        let handlers = self.enter_clauses(interface, message, from);
        let leaves_the_state = |handler| {
            clauses::has_clauses(interface, handler) && clauses::leave_the_state(code, handler, message)
        };
        let only_answers = !handlers.is_empty() && handlers.iter().all(leaves_the_state);
        if !only_answers {
            self.feed_processes(module, from);
        }
    }

    pub(super) fn broadcast(&mut self, message: &Message, from: Symbol) {
        for subscriber in self.subscribers.get_or_init(|| subscribers(self.code)).clone() {
            match subscriber {
                Lasting::Callbacks(module) => self.send(&module, message, from),
                Lasting::Loop(function) => self.send_to(&function, from),
            }
        }
    }

    /// The process that runs `from` may be any whose state is tainted.
    pub(super) fn send_to_itself(&mut self, message: Message, from: Symbol) {
        if self.own_messages.iter().any(|(known, _)| *known == message) {
            return;
        }
        for module in self.entered_modules.clone() {
            self.enter_clauses(self.code.analyzed[module], &message, from);
        }
        self.own_messages.push((message, from));
    }

    /// Visits the clauses that may match a message, and returns their callbacks.
    fn enter_clauses(&mut self, module: &Interface, message: &Message, from: Symbol) -> Vec<FunctionId> {
        let handlers =
            Vec::from_iter(module.exported().filter(|export| message.kind.callbacks().contains(export)));
        for handler in handlers.iter().filter(|handler| clauses::has_clauses(module, handler)) {
            if let Some(tags) = message.tags.clone() {
                self.enter_with_tags(Step::Message, handler, tags, from);
            } else {
                self.enter_by(Step::Message, handler, Taint::argument(0).or(Taint::CONTROL), from);
            }
        }
        handlers
    }

    /// The state says nothing about the next message, unless the process has caused that itself, or has told a client about it.
    fn enter_with_state(&mut self, module: &Interface, callback: &FunctionId, from: Symbol) {
        let replies = module.exports_one_of(&LIBRARIES.callbacks.for_calls);
        let message =
            if clauses::has_clauses(module, callback) && !replies { Taint::argument(0) } else { Taint::NONE };
        self.enter_by(Step::State, callback, Taint::ARGUMENTS.without(message), from);
        if message != Taint::NONE && LIBRARIES.callbacks.for_messages.contains(callback) {
            self.enter_with_tags(Step::State, callback, clauses::foreign_tags(self.code, callback), from);
        }
    }

    /// Notes that the processes of this module get a tainted value from the function `from`.
    pub(super) fn feed_processes(&mut self, module: &str, from: Symbol) {
        let Some(interface) = self.code.analyzed_module(module) else { return };
        let place = match role(interface) {
            Some(Role::Server) => Place::Server(module.to_owned()),
            Some(Role::Connection) => Place::Connections(module.to_owned()),
            Some(Role::Hosted) | None => {
                Place::Other(format!("any process that runs {}", source_name(module)))
            }
        };
        self.add_candidate(place, module, from);
        self.enter_callbacks(module, from);
    }

    /// Visits every callback of a module with a tainted state. One callback may put a tainted value into a state, an assign
    /// or a `conn`, and the next may write it somewhere that outlasts the process.
    pub(super) fn enter_callbacks(&mut self, first_module: &str, from: Symbol) {
        let code = self.code;
        let mut pending = Vec::from_iter(code.analyzed.get_key_value(first_module));
        while let Some((name, module)) = pending.pop() {
            if !self.entered_modules.insert(name) {
                continue;
            }
            for callback in module.exported().filter(|export| gets_the_state(module, export)) {
                self.enter_with_state(module, &callback, from);
            }
            for (message, sender) in self.own_messages.clone() {
                self.enter_clauses(module, &message, sender);
            }
            // The state moves on from a hook to any view, from a router to its plugs, and between connections.
            let named = module.names().filter_map(|other| code.analyzed.get_key_value(other));
            if module.roles.is_hook {
                pending.extend(code.analyzed.iter().filter(|(_, other)| other.roles.is_live));
            } else if module.roles.is_router {
                pending.extend(named.filter(|(_, other)| other.roles.is_plug && !other.can_be_child()));
            } else if module.roles.has_connections() {
                pending.extend(named.filter(|(_, other)| other.roles.has_connections()));
            }
        }
    }
}

fn gets_the_state(module: &Interface, export: &FunctionId) -> bool {
    keeps_state(module, export) || export.name == "terminate" || module.roles.handles_requests(export)
}
