//! Follows the tainted calls of each function that the search reaches.

use super::affected::Affected;
use super::caches;
use super::code::Code;
use super::libraries::Effect;
use super::search::Search;
use super::sinks::{self, Sink};
use super::taint::{self, Given, Taint};
use crate::beam::dependence::{Dependence, Site, Target};
use crate::beam::roles as phoenix;
use crate::beam::{FunctionId, Symbol, describes_its_module, is_eager, source_name};
use crate::verdict::inspection::Place;
use relupd_release::info::ReleaseError;
use std::collections::BTreeSet;

/// What differs in one of the two releases.
pub(crate) struct Differences<'d> {
    /// The functions that changed, or that the other release lacks.
    pub(crate) functions: BTreeSet<&'d FunctionId>,
    /// The functions that may read a changed file.
    pub(crate) readers: &'d BTreeSet<FunctionId>,
}

/// A function that is being visited.
#[derive(Clone, Copy)]
struct Within<'w> {
    module: &'w [Dependence],
    function: &'w Dependence,
    symbol: Symbol,
}

pub(super) struct Visitor<'v, 'p, 'r> {
    code: &'v Code<'v, 'p, 'r>,
    affected: &'v Affected<'p>,
    differences: &'v Differences<'v>,
    pub(super) search: Search<'v, 'p, 'r>,
    /// The functions whose returned funs were followed.
    makers_of_funs: BTreeSet<Symbol>,
}

impl<'v, 'p, 'r> Visitor<'v, 'p, 'r> {
    pub(super) fn new(
        code: &'v Code<'v, 'p, 'r>,
        affected: &'v Affected<'p>,
        differences: &'v Differences<'v>,
    ) -> Self {
        Self {
            code,
            affected,
            differences,
            search: Search::new(code, affected),
            makers_of_funs: BTreeSet::new(),
        }
    }

    pub(super) fn run(&mut self) -> Result<(), ReleaseError> {
        while let Some(symbol) = self.search.next_pending() {
            let id = self.code.id(symbol);
            let module = self.code.functions(&id.module)?;
            if let Some(position) = module.iter().position(|function| function.id == id) {
                self.visit(Within { module: &module, function: &module[position], symbol }, position)?;
            }
        }
        Ok(())
    }

    fn visit(&mut self, within: Within<'_>, position: usize) -> Result<(), ReleaseError> {
        let Within { module, function, symbol } = within;
        let id = &function.id;
        let entry = self.search.taint_of(symbol);
        let named = module.iter().find(|one| !one.id.is_generated() && one.parts.contains(&position));
        let named = self.code.symbol(&named.unwrap_or(function).id);
        let given = self.given(within, named)?;
        let calls_changed_code =
            self.affected.contains(symbol) || (id.is_generated() && given.iter().any(|one| one.is_source));
        if calls_changed_code || entry != Taint::NONE {
            let is_loop = self.code.program.calls(&id.module)?.leads_to_loop(named);
            let running = self.search.add(Place::Running(id.module.clone()), &id.module, symbol);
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
            self.search.enter_callbacks(&id.module, symbol);
        }
        // Unchanged funs may get other values, or not run at all, if a changed function returns them among others.
        if self.differences.functions.contains(id) && !renders_or_routes(function) {
            self.follow_returned_funs(within, Some(id.clone()))?;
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
                self.search.enter(&module[fun].id, Taint::NONE, symbol);
            }
            if site.is_call && (taint != Taint::NONE || given[index].is_source) {
                self.follow_funs(within, site, taint, given[index].is_source)?;
            }
        }
        Ok(())
    }

    fn given(&self, within: Within<'_>, named: Symbol) -> Result<Vec<Given>, ReleaseError> {
        let Dependence { id, sites, .. } = within.function;
        let edits = if self.differences.readers.contains(id) {
            vec![Taint::ALL; sites.len()]
        } else if self.differences.functions.contains(id) && !describes_its_module(&id.name) {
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
            for index in within.function.sites_behind([argument], |site| may_return_funs(within.module, site))
            {
                let site = &within.function.sites[index];
                if !site.is_call {
                    self.follow(within, site, if others_differ { Taint::ALL } else { Taint::ARGUMENTS });
                } else if is_called && others_differ && self.code.effect_of(site) == Some(Effect::Read) {
                    self.add_unknown_callee(within);
                } else if others_differ {
                    self.follow_returned_funs(within, self.code.callee(within.module, site))?;
                }
            }
        }
        Ok(())
    }

    /// The funs in the result of this function may be called with anything.
    fn follow_returned_funs(
        &mut self,
        within: Within<'_>,
        maker: Option<FunctionId>,
    ) -> Result<(), ReleaseError> {
        let mut next = Vec::from_iter(maker);
        while let Some(id) = next.pop() {
            if !self.makers_of_funs.insert(self.code.symbol(&id)) {
                continue;
            }
            let module = self.code.functions(&id.module)?;
            let Some(function) = module.iter().find(|function| function.id == id) else { continue };
            for index in function.sites_behind([&function.result], |site| may_return_funs(&module, site)) {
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
            Target::Local(callee) => self.search.enter(&within.module[*callee].id, taint, within.symbol),
            Target::Remote(callee) if code.effect_of(site).is_none() => {
                self.search.enter(callee, taint, within.symbol)
            }
            Target::Remote(callee) => {
                for sink in sinks::of(code, within.module, within.function, site, callee, taint) {
                    match sink {
                        Sink::Processes(module) => self.search.feed(&module, within.symbol),
                        Sink::Function(function) => self.search.enter(&function, Taint::ALL, within.symbol),
                        Sink::Subscribers => {
                            self.search.broadcast = self.search.broadcast.or(Some(within.symbol))
                        }
                        Sink::Place(place) => {
                            self.search.add(place, &within.function.id.module, within.symbol);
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
                    self.search.enter(
                        &callee,
                        if has_other_callee { Taint::ALL } else { taint },
                        within.symbol,
                    );
                }
            }
            Target::Fun | Target::Module(_) => {}
        }
    }

    fn add_unknown_callee(&mut self, within: Within<'_>) {
        let module = &within.function.id.module;
        let place = Place::Other(format!("whatever {} calls through a variable", source_name(module)));
        self.search.add(place, module, within.symbol);
    }
}

/// A comprehension, a map or a fold returns what it has computed, and not the funs that it was given.
fn may_return_funs(module: &[Dependence], site: &Site) -> bool {
    match &site.target {
        Target::Local(callee) => !site.is_call || !module[*callee].id.is_generated(),
        Target::Remote(callee) => {
            let computes = ["each", "fold", "map", "reduce"].iter().any(|verb| callee.name.contains(verb));
            !computes || !is_eager(&callee.module, &callee.name)
        }
        Target::Dynamic { .. } | Target::Fun | Target::Module(_) => true,
    }
}

/// Phoenix calls the funs of a template or a route with the same values, whatever else the function returns.
fn renders_or_routes(function: &Dependence) -> bool {
    let is_rendered = |site: &Site| matches!(&site.target, Target::Module(name) if name == "Elixir.Phoenix.LiveView.Rendered");
    function.id.name == "__match_route__"
        || describes_its_module(&function.id.name)
        || function.sites.iter().any(is_rendered)
}
