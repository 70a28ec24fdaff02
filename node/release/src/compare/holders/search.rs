//! Follows tainted calls from function to function, and collects the candidates that they end in.

use super::affected::Affected;
use super::caches;
use super::candidate::{Candidate, Place, merged};
use super::code::Code;
use super::libraries::Effect;
use super::processes::{Role, keeps_state, role};
use super::sinks::{self, Sink};
use super::taint::{self, Given, Taint};
use crate::beam::dependence::{Dependence, Site, Target};
use crate::beam::{FunctionId, Symbol, describes_its_module, is_eager, source_name};
use crate::compare::phoenix;
use crate::info::ReleaseError;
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

/// A function that is being visited.
#[derive(Clone, Copy)]
struct Within<'w> {
    module: &'w [Dependence],
    function: &'w Dependence,
    symbol: Symbol,
}

pub(super) struct Search<'s, 'p, 'r> {
    code: &'s Code<'s, 'p, 'r>,
    affected: &'s Affected<'p>,
    changed: &'s BTreeSet<&'s FunctionId>,
    readers: &'s BTreeSet<FunctionId>,
    visits: FxHashMap<Symbol, Visit>,
    pending: VecDeque<Symbol>,
    /// The modules whose callbacks all count as tainted.
    entered: BTreeSet<&'p str>,
    /// The functions whose returned funs were followed.
    makers_of_funs: BTreeSet<Symbol>,
    found: BTreeMap<(Place, String), Candidate>,
    /// The first function that broadcasts something tainted.
    pub(super) broadcast: Option<Symbol>,
}

impl<'s, 'p, 'r> Search<'s, 'p, 'r> {
    pub(super) fn new(
        code: &'s Code<'s, 'p, 'r>,
        affected: &'s Affected<'p>,
        changed: &'s BTreeSet<&'s FunctionId>,
        readers: &'s BTreeSet<FunctionId>,
    ) -> Self {
        Self {
            code,
            affected,
            changed,
            readers,
            visits: FxHashMap::default(),
            pending: VecDeque::new(),
            entered: BTreeSet::new(),
            makers_of_funs: BTreeSet::new(),
            found: BTreeMap::new(),
            broadcast: None,
        }
    }

    pub(super) fn run(&mut self) -> Result<(), ReleaseError> {
        while let Some(symbol) = self.pending.pop_front() {
            let id = self.code.id(symbol);
            let module = self.code.functions(&id.module)?;
            if let Some(position) = module.iter().position(|function| function.id == id) {
                self.visit(Within { module: &module, function: &module[position], symbol }, position)?;
            }
        }
        Ok(())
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

    fn visit(&mut self, within: Within<'_>, position: usize) -> Result<(), ReleaseError> {
        let Within { module, function, symbol } = within;
        let id = &function.id;
        let entry = self.visits[&symbol].taint;
        let named = module.iter().find(|one| !one.id.is_generated() && one.parts.contains(&position));
        let named = self.code.symbol(&named.unwrap_or(function).id);
        let given = self.given(within, named)?;
        let calls_changed_code =
            self.affected.contains(symbol) || (id.is_generated() && given.iter().any(|one| one.is_source));
        if calls_changed_code || entry != Taint::NONE {
            let is_loop = self.code.program.calls(&id.module)?.leads_to_loop(named);
            let running = self.add(Place::Running(id.module.clone()), &id.module, symbol);
            running.functions.insert(id.name.clone());
            if is_loop {
                running.loops.insert(id.name.clone());
            } else if calls_changed_code {
                running.finite.insert(id.name.clone());
            }
        }
        if id.is("call", 2)
            && entry != Taint::NONE
            && self.code.modules.get(id.module.as_str()).is_some_and(|one| phoenix::is_router(one))
        {
            self.enter_callbacks(&id.module, symbol);
        }
        let taints = taint::of_sites(function, entry, &given);
        for (index, site) in function.sites.iter().enumerate() {
            let mut taint = taints[index];
            if taint != Taint::NONE
                && let Some(ignored) = caches::ignored_by(self.code, module, function, index)?
            {
                taint = taint::of_sites(function, entry.without(ignored), &given)[index];
            }
            // A route only names its controller.
            if taint != Taint::NONE && (site.is_call || id.name != "__match_route__") {
                self.follow(within, site, if site.is_call { taint } else { taint.in_any_position() });
            } else if let Target::Local(fun) = site.target
                && given[index].is_source
            {
                self.enter(&module[fun].id, Taint::NONE, symbol);
            }
            if site.is_call && (taint != Taint::NONE || given[index].is_source) {
                self.follow_funs(within, site, taint, given[index].is_source)?;
            }
        }
        Ok(())
    }

    fn given(&self, within: Within<'_>, named: Symbol) -> Result<Vec<Given>, ReleaseError> {
        let Dependence { id, sites, .. } = within.function;
        let edits = if self.readers.contains(id) {
            vec![Taint::ALL; sites.len()]
        } else if self.changed.contains(id) && !describes_its_module(&id.name) {
            let other = self.code.other.dependences(&id.module, self.code.program)?;
            taint::edits(sites, other.iter().find(|one| one.id == *id).map_or(&[], |one| &one.sites))
        } else {
            vec![Taint::NONE; sites.len()]
        };
        let given = |(site, edit)| Given {
            edit,
            is_source: self.affected.is_source(self.code, within.module, named, site),
            is_spawn: self.code.effect_of(site) == Some(Effect::Spawn),
        };
        Ok(sites.iter().zip(edits).map(given).collect())
    }

    /// A callee may call the funs that it is given. Their effects are charged to the function that made them.
    fn follow_funs(
        &mut self,
        within: Within<'_>,
        call: &Site,
        taint: Taint,
        is_source: bool,
    ) -> Result<(), ReleaseError> {
        let is_built_in = matches!(&call.target, Target::Remote(callee) if callee.module == "erlang");
        if is_built_in && self.code.effect_of(call) == Some(Effect::None) {
            return Ok(());
        }
        for (number, argument) in (0..).zip(&call.arguments) {
            let others_differ = is_source || taint.without(Taint::argument(number)) != Taint::NONE;
            let is_called = call.target == Target::Fun && number + 1 == call.arguments.len() as u64;
            for index in within.function.sites_behind([argument], may_return_funs) {
                let site = &within.function.sites[index];
                if !site.is_call {
                    self.follow(within, site, if others_differ { Taint::ALL } else { Taint::ARGUMENTS });
                } else if is_called && others_differ && self.code.effect_of(site) == Some(Effect::Read) {
                    self.add_unknown_callee(within);
                } else if others_differ {
                    self.follow_returned_funs(within, site)?;
                }
            }
        }
        Ok(())
    }

    /// The funs in the result of this call may be called with anything.
    fn follow_returned_funs(&mut self, within: Within<'_>, call: &Site) -> Result<(), ReleaseError> {
        let mut next = Vec::from_iter(self.code.callee(within.module, call));
        while let Some(id) = next.pop() {
            if !self.makers_of_funs.insert(self.code.symbol(&id)) {
                continue;
            }
            let module = self.code.functions(&id.module)?;
            let Some(function) = module.iter().find(|function| function.id == id) else { continue };
            for index in function.sites_behind([&function.result], may_return_funs) {
                let site = &function.sites[index];
                if site.is_call {
                    next.extend(self.code.callee(&module, site));
                } else {
                    self.follow(
                        Within { module: &module, function, symbol: within.symbol },
                        site,
                        Taint::ALL,
                    );
                }
            }
        }
        Ok(())
    }

    fn follow(&mut self, within: Within<'_>, site: &Site, taint: Taint) {
        let code = self.code;
        match &site.target {
            Target::Local(callee) => self.enter(&within.module[*callee].id, taint, within.symbol),
            Target::Remote(callee) if code.effect_of(site).is_none() => {
                self.enter(callee, taint, within.symbol)
            }
            Target::Remote(callee) => {
                for sink in sinks::of(code, within.module, within.function, site, callee, taint) {
                    match sink {
                        Sink::Processes(module) => self.feed(&module, within.symbol),
                        Sink::Function(function) => self.enter(&function, Taint::ALL, within.symbol),
                        Sink::Subscribers => self.broadcast = self.broadcast.or(Some(within.symbol)),
                        Sink::Place(place) => {
                            self.add(place, &within.function.id.module, within.symbol);
                        }
                    }
                }
            }
            Target::Dynamic { module, name, arity } => {
                let callees = code.dynamic_callees(
                    &within.function.id.module,
                    module.as_deref(),
                    name.as_deref(),
                    *arity,
                );
                if callees.is_none() && site.is_call {
                    self.add_unknown_callee(within);
                }
                // A tainted module or name decides which function runs.
                let has_other_callee = match arity {
                    Some(arity) => taint.has_argument(*arity) || taint.has_argument(arity + 1),
                    None => taint.has_arguments(),
                };
                for callee in callees.into_iter().flatten() {
                    self.enter(&callee, if has_other_callee { Taint::ALL } else { taint }, within.symbol);
                }
            }
            Target::Fun | Target::Module(_) => {}
        }
    }

    fn add_unknown_callee(&mut self, within: Within<'_>) {
        let module = &within.function.id.module;
        let place = Place::Other(format!("whatever {} calls through a variable", source_name(module)));
        self.add(place, module, within.symbol);
    }
}

fn may_return_funs(call: &Site) -> bool {
    !matches!(&call.target, Target::Remote(callee) if is_eager(&callee.module, &callee.name))
}

fn is_in_the_source(function: &FunctionId) -> bool {
    !function.is_generated() && function.name != "phoenix_controller_pipeline"
}
