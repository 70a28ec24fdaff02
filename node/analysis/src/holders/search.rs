//! The state of the search: the functions that get a tainted value, the way to each, and the candidates found so far.

use super::affected::Affected;
use super::candidate::{Candidate, Place, merged};
use super::code::Code;
use super::processes::{Lasting, Role, keeps_state, role};
use super::taint::Taint;
use crate::beam::{Interface, Symbol};
use crate::graph::Via;
use crate::libraries::LIBRARIES;
use relupd_release::function::{FunctionId, source_name};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::successors;

/// A longer path is shown with this many functions at each end.
const PATH_END: usize = 6;

struct Visit {
    /// How the calls to the function may differ.
    taint: Taint,
    /// The caller that first passed the function a tainted value. `None` if the function gets one from its own calls.
    from: Option<Symbol>,
}

impl Visit {
    const START: Self = Self { taint: Taint::NONE, from: None };
}

pub(super) struct Search<'a> {
    code: &'a Code<'a>,
    affected: &'a Affected<'a>,
    visits: FxHashMap<Symbol, Visit>,
    pending: VecDeque<Symbol>,
    /// The modules whose callbacks all count as tainted.
    entered_modules: BTreeSet<&'a str>,
    candidates: BTreeMap<(Place, String), Candidate>,
    /// The keys of the candidates that have a guarded write.
    guarded: BTreeSet<(Place, String)>,
    /// The functions that get a tainted value other than from their caller.
    receivers: BTreeSet<Symbol>,
    /// Whether some process leaves a tainted message for itself.
    pub(super) sends_to_itself: bool,
    /// The first function that broadcasts something tainted.
    pub(super) first_broadcaster: Option<Symbol>,
    /// The functions that receive a tainted message and are not known to be affected yet, each with an affected function that
    /// leads to the sender.
    pub(super) new_receivers: BTreeMap<Symbol, Symbol>,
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
            sends_to_itself: false,
            first_broadcaster: None,
            new_receivers: BTreeMap::new(),
        }
    }

    pub(super) fn next_pending(&mut self) -> Option<Symbol> {
        self.pending.pop_front()
    }

    pub(super) fn taint_of(&self, function: Symbol) -> Taint {
        self.visits.get(&function).map_or(Taint::NONE, |visit| visit.taint)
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

    /// Adds a candidate whose write depends on what the VM has stored, and so may be meant to run only once. A hot upgrade would
    /// not make up for such a write, even if it is new.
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
        let mut symbols = Vec::from_iter(successors(Some(end), |function| self.visits.get(function)?.from));
        let top = symbols.pop().unwrap_or(end);
        symbols.extend(self.affected.path(top));
        let mut path = Vec::from_iter(
            symbols.into_iter().rev().filter_map(|symbol| name_in_the_source(self.code.function(symbol))),
        );
        path.dedup();
        if path.len() > 2 * PATH_END {
            path.splice(PATH_END..path.len() - PATH_END, ["...".to_owned()]);
        }
        path
    }

    /// Visits a function that is affected itself.
    pub(super) fn begin_at(&mut self, function: Symbol) {
        if self.visits.insert(function, Visit::START).is_none() {
            self.pending.push_back(function);
        }
    }

    /// Visits a function that `from` calls with this taint. It is visited again whenever its taint grows.
    pub(super) fn enter(&mut self, function: &FunctionId, taint: Taint, from: Symbol) {
        let symbol = self.code.symbol(function);
        self.visits.entry(from).or_insert(Visit::START);
        let taint_before = self.visits.get(&symbol).map(|visit| visit.taint);
        let visit = self.visits.entry(symbol).or_insert(Visit { taint, from: Some(from) });
        visit.taint = visit.taint.or(taint);
        if taint_before != Some(visit.taint) {
            self.pending.push_back(symbol);
        }
    }

    /// Notes that a function receives a tainted message from `sender`. Its result is then tainted too.
    pub(super) fn deliver_to(&mut self, function: &FunctionId, sender: Symbol) {
        self.send_to(function, sender);
        let receiver = self.code.symbol(function);
        if !self.affected.functions.contains(receiver) {
            let top =
                successors(Some(sender), |function| self.visits.get(function)?.from).last().unwrap_or(sender);
            self.new_receivers.entry(receiver).or_insert(top);
        }
    }

    /// Notes that the processes which run this code get a tainted message from the function `from`.
    pub(super) fn feed(&mut self, code: &Lasting, from: Symbol) {
        match code {
            Lasting::Callbacks(module) => self.feed_processes(module, from),
            Lasting::Loop(function) => self.send_to(function, from),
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

    /// Visits every callback of a module with tainted arguments. One callback may put a tainted value into a state, an assign
    /// or a `conn`, and the next may write it somewhere that outlasts the process.
    pub(super) fn enter_callbacks(&mut self, first_module: &str, from: Symbol) {
        let code = self.code;
        let mut pending = Vec::from_iter(code.analyzed.get_key_value(first_module));
        while let Some((name, module)) = pending.pop() {
            if !self.entered_modules.insert(name) {
                continue;
            }
            for callback in module.exported().filter(|export| gets_the_state(module, export)) {
                self.enter(&callback, Taint::ARGUMENTS, from);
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

/// `None` for a function that the app's source does not have.
fn name_in_the_source(mut function: FunctionId) -> Option<String> {
    if function.is_generated() || LIBRARIES.generated.hidden.contains(&function) {
        return None;
    }
    // Elixir appends ` (overridable 1)` to the name of a function that a macro wraps.
    if let Some(suffix) = function.name.find(" (") {
        function.name.truncate(suffix);
    }
    Some(function.to_string())
}
