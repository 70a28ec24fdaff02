//! The state of the search: the functions that get a tainted value, the way to each, and the candidates found so far.

use super::affected::Affected;
use super::candidate::{Candidate, merged};
use super::code::Code;
use super::processes::{Role, keeps_state, role};
use super::taint::Taint;
use crate::beam::roles as phoenix;
use crate::beam::{FunctionId, Symbol, source_name};
use crate::verdict::inspection::Place;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::successors;

/// A longer path is shown with this many functions at each end.
const PATH_END: usize = 6;

struct Visit {
    taint: Taint,
    /// The function that first passed it a tainted value. `None` if it gets one from its own calls.
    from: Option<Symbol>,
}

pub(super) struct Search<'s, 'p, 'r> {
    code: &'s Code<'s, 'p, 'r>,
    affected: &'s Affected<'p>,
    visits: FxHashMap<Symbol, Visit>,
    pending: VecDeque<Symbol>,
    /// The modules whose callbacks all count as tainted.
    entered: BTreeSet<&'p str>,
    found: BTreeMap<(Place, String), Candidate>,
    /// The first function that broadcasts something tainted.
    pub(super) broadcast: Option<Symbol>,
}

impl<'s, 'p, 'r> Search<'s, 'p, 'r> {
    pub(super) fn new(code: &'s Code<'s, 'p, 'r>, affected: &'s Affected<'p>) -> Self {
        Self {
            code,
            affected,
            visits: FxHashMap::default(),
            pending: VecDeque::new(),
            entered: BTreeSet::new(),
            found: BTreeMap::new(),
            broadcast: None,
        }
    }

    pub(super) fn next_pending(&mut self) -> Option<Symbol> {
        self.pending.pop_front()
    }

    pub(super) fn taint_of(&self, function: Symbol) -> Taint {
        self.visits.get(&function).map_or(Taint::NONE, |visit| visit.taint)
    }

    pub(super) fn into_candidates(self) -> Vec<Candidate> {
        merged(self.found.into_values())
    }

    pub(super) fn add(&mut self, place: Place, module: &str, at: Symbol) -> &mut Candidate {
        let key = (place.clone(), module.to_owned());
        let path = if self.found.contains_key(&key) { Vec::new() } else { self.path(at) };
        self.found.entry(key).or_insert_with(|| Candidate::new(place, module, path))
    }

    fn path(&self, to: Symbol) -> Vec<String> {
        let mut symbols = Vec::from_iter(successors(Some(to), |one| self.visits.get(one)?.from));
        let source = symbols.pop().unwrap_or(to);
        symbols.extend(self.affected.path(source));
        let named = symbols.into_iter().rev().map(|symbol| self.code.id(symbol)).filter(is_in_the_source);
        let mut path = Vec::from_iter(named.map(|mut id| {
            // Elixir appends ` (overridable 1)` to the name of a function that a macro wraps.
            id.name.truncate(id.name.find(" (").unwrap_or(id.name.len()));
            id.to_string()
        }));
        path.dedup();
        if path.len() > 2 * PATH_END {
            path.splice(PATH_END..path.len() - PATH_END, ["...".to_owned()]);
        }
        path
    }

    /// Visits a function that is affected itself.
    pub(super) fn begin_at(&mut self, symbol: Symbol) {
        if self.visits.insert(symbol, Visit { taint: Taint::NONE, from: None }).is_none() {
            self.pending.push_back(symbol);
        }
    }

    pub(super) fn enter(&mut self, function: &FunctionId, taint: Taint, from: Symbol) {
        let symbol = self.code.symbol(function);
        self.visits.entry(from).or_insert(Visit { taint: Taint::NONE, from: None });
        let known = self.visits.get(&symbol).map(|visit| visit.taint);
        let visit = self.visits.entry(symbol).or_insert(Visit { taint, from: Some(from) });
        visit.taint = visit.taint.or(taint);
        if known != Some(visit.taint) {
            self.pending.push_back(symbol);
        }
    }

    /// The processes of this module get a tainted value.
    pub(super) fn feed(&mut self, module: &str, from: Symbol) {
        let Some(interface) = self.code.modules.get(module) else { return };
        let place = match role(interface) {
            Some(Role::Server) => Place::Server(module.to_owned()),
            Some(Role::Connection) => Place::Connections(module.to_owned()),
            Some(Role::Hosted) | None => {
                Place::Other(format!("any process that runs {}", source_name(module)))
            }
        };
        self.add(place, module, from);
        self.enter_callbacks(module, from);
    }

    /// What one callback puts into a state, an assign or a `conn`, the next may write anywhere. That outlasts the process.
    pub(super) fn enter_callbacks(&mut self, first: &str, from: Symbol) {
        let code = self.code;
        let mut next = Vec::from_iter(code.modules.get_key_value(first));
        while let Some((name, module)) = next.pop() {
            if !self.entered.insert(name) {
                continue;
            }
            let is_callback = |one: &FunctionId| {
                keeps_state(module, one)
                    || one.name == "terminate"
                    || (phoenix::is_plug(module) && one.is("call", 2))
            };
            for callback in module.exported().filter(is_callback) {
                self.enter(&callback, Taint::ARGUMENTS, from);
            }
            let named = module.names().filter_map(|other| code.modules.get_key_value(other));
            if module.exports("on_mount", 4) {
                next.extend(code.modules.iter().filter(|(_, other)| phoenix::is_live(other)));
            } else if phoenix::is_router(module) {
                next.extend(named.filter(|(_, other)| phoenix::is_plug(other) && !other.can_be_child()));
            } else if phoenix::has_connections(module) {
                next.extend(named.filter(|(_, other)| phoenix::has_connections(other)));
            }
        }
    }
}

fn is_in_the_source(function: &FunctionId) -> bool {
    !function.is_generated() && function.name != "phoenix_controller_pipeline"
}
