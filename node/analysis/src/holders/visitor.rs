//! Follows the tainted calls of each function that the search reaches.

use super::affected::Affected;
use super::caches;
use super::callbacks;
use super::candidate::Place;
use super::code::Code;
use super::guards;
use super::routes;
use super::search::Search;
use super::sinks::{LibraryCall, Sink};
use super::taint::{self, SiteFacts, Taint};
use crate::beam::{Origin, Site, Symbol, Target, Trace, describes_its_module};
use crate::libraries::{Effect, LIBRARIES};
use relupd_release::ApplicationName;
use relupd_release::function::{FunctionId, source_name};
use std::cell::OnceCell;
use std::collections::BTreeSet;

/// The function whose sites are being followed.
#[derive(Clone, Copy)]
struct Current<'a> {
    module: &'a [Trace],
    function: &'a Trace,
    /// The function that a candidate's path passes through. For a returned fun, that is the function that has received it.
    symbol: Symbol,
}

pub(super) struct Visitor<'a> {
    code: &'a Code<'a>,
    affected: &'a Affected<'a>,
    pub(super) search: Search<'a>,
    /// The functions whose returned funs were followed.
    followed_makers_of_funs: BTreeSet<Symbol>,
    /// The libraries whose computed calls were followed.
    libraries_with_computed_calls: BTreeSet<Option<&'a ApplicationName>>,
    is_change_guarded: OnceCell<bool>,
}

impl<'a> Visitor<'a> {
    pub(super) fn new(code: &'a Code<'a>, affected: &'a Affected<'a>) -> Self {
        Self {
            code,
            affected,
            search: Search::new(code, affected),
            followed_makers_of_funs: BTreeSet::new(),
            libraries_with_computed_calls: BTreeSet::new(),
            is_change_guarded: OnceCell::new(),
        }
    }

    pub(super) fn run(&mut self) {
        while let Some(symbol) = self.search.next_pending() {
            let id = self.code.function(symbol);
            let module = self.code.traces(&id.module);
            let Some(index) = module.iter().position(|function| function.id == id) else { continue };
            let current = Current { module, function: &module[index], symbol };
            self.visit(current, self.code.symbol(&self.code.enclosing(&id)));
        }
    }

    /// `named` is the enclosing function.
    fn visit(&mut self, current: Current<'_>, named: Symbol) {
        let Current { module, function, symbol } = current;
        let id = &function.id;
        let entry = self.search.taint_of(symbol);
        let facts = self.facts_of_sites(current, named);
        let calls_changed_code = self.affected.functions.contains(symbol)
            || (id.is_generated() && facts.iter().any(|site| site.is_source));
        if calls_changed_code || entry != Taint::NONE || self.search.tags_of(symbol).next().is_some() {
            self.add_running_processes(current, named, calls_changed_code);
        }
        let is_router =
            self.code.analyzed_module(&id.module).is_some_and(|interface| interface.roles.is_router);
        if is_router && id.is("call", 2) && entry != Taint::NONE {
            self.search.enter_callbacks(&id.module, symbol);
        }
        // Unchanged funs may get other values, or not run at all, if a changed function returns them among others.
        if self.code.changed.contains(id) && !renders_or_routes(function) {
            self.follow_returned_funs(symbol, id.clone());
        }
        let taints = taint::of_sites(function, entry, &facts);
        for (index, site) in function.sites.iter().enumerate() {
            let mut taint = taints[index];
            if taint != Taint::NONE
                && let Some(irrelevant) = caches::irrelevant_taint(self.code, module, function, index)
            {
                taint = taint::of_sites(function, entry.without(irrelevant), &facts)[index];
            }
            self.visit_site(current, site, taint, facts[index].is_source);
        }
    }

    fn visit_site(&mut self, current: Current<'_>, site: &Site, taint: Taint, is_source: bool) {
        let is_tainted = taint != Taint::NONE;
        if is_tainted && site.is_call {
            self.follow(current, site, taint);
        } else if is_tainted && !LIBRARIES.phoenix.matches_routes.contains(&current.function.id) {
            self.follow(current, site, taint.in_any_position());
        } else if is_source && let Target::Local(callee) = site.target {
            self.search.enter(&current.module[callee].id, Taint::NONE, current.symbol);
        }
        if site.is_call && (is_tainted || is_source) {
            self.follow_passed_funs(current, site, taint, is_source);
        }
    }

    /// A process that is in this function may have a value from the old code on its stack.
    fn add_running_processes(&mut self, current: Current<'_>, named: Symbol, calls_changed_code: bool) {
        let FunctionId { module, name, .. } = &current.function.id;
        let candidate = self.search.add_candidate(Place::Running(module.clone()), module, current.symbol);
        candidate.functions.insert(name.clone());
        if self.code.program.calls(module).leads_to_loop(named) {
            candidate.loops.insert(name.clone());
        } else if calls_changed_code {
            candidate.finite.insert(name.clone());
        }
    }

    fn facts_of_sites(&self, current: Current<'_>, named: Symbol) -> Vec<SiteFacts> {
        let code = self.code;
        let Trace { id, sites, .. } = current.function;
        let edits = if code.file_readers.contains(id) {
            vec![Taint::ALL; sites.len()]
        } else if code.changed.contains(id) && !describes_its_module(&id.name, id.arity) {
            let other_version =
                code.traces_in_other_release(&id.module).iter().find(|function| function.id == *id);
            taint::edits(sites, other_version.map_or(&[], |function| &function.sites))
        } else {
            vec![Taint::NONE; sites.len()]
        };
        let facts = |(index, (site, edit))| SiteFacts {
            edit: Taint::or(edit, taint::of_message(site, self.search.tags_of(current.symbol))),
            is_source: self.affected.sources(code).is_source(current.module, named, site)
                && !only_selects_templates(current.function, index),
            is_spawn: code.effect_of(site) == Some(Effect::Spawn),
        };
        sites.iter().zip(edits).enumerate().map(facts).collect()
    }

    /// A callee may call the funs that it is given. Their effects are charged to the function that made them.
    fn follow_passed_funs(&mut self, current: Current<'_>, call: &Site, taint: Taint, is_source: bool) {
        let is_built_in = call.remote().is_some_and(|callee| callee.module == "erlang");
        if is_built_in && self.code.effect_of(call) == Some(Effect::None) {
            return;
        }
        for (number, argument) in (0..).zip(&call.arguments) {
            // If nothing else about the call differs, the fun is called as before, although it may have captured other values.
            let may_be_called_differently =
                is_source || taint.without(Taint::argument(number)) != Taint::NONE;
            let is_the_callee = call.target == Target::Fun && number + 1 == call.arguments.len() as u64;
            for index in
                current.function.sites_behind([argument], |site| may_return_funs(current.module, site))
            {
                let origin = &current.function.sites[index];
                if !origin.is_call {
                    self.follow(
                        current,
                        origin,
                        if may_be_called_differently { Taint::ALL } else { Taint::ARGUMENTS },
                    );
                } else if !may_be_called_differently {
                    continue;
                } else if is_the_callee && self.code.effect_of(origin) == Some(Effect::Read) {
                    self.add_unknown_callee(current);
                } else if let Some(maker) = self.code.analyzed_callee(current.module, origin) {
                    self.follow_returned_funs(current.symbol, maker);
                }
            }
        }
    }

    /// The funs that `maker` returns to `receiver` may be called with anything.
    fn follow_returned_funs(&mut self, receiver: Symbol, maker: FunctionId) {
        let mut pending = vec![maker];
        while let Some(id) = pending.pop() {
            if !self.followed_makers_of_funs.insert(self.code.symbol(&id)) {
                continue;
            }
            if LIBRARIES.phoenix.matches_routes.contains(&id)
                && let Some(handlers) = routes::handlers_of_changed(self.code, &id.module)
            {
                handlers.iter().for_each(|handler| self.search.enter(handler, Taint::ALL, receiver));
                continue;
            }
            let module = self.code.traces(&id.module);
            let Some(function) = module.iter().find(|function| function.id == id) else { continue };
            // A library passes many funs between its own functions, and few of them come back in a result.
            let is_library = self.code.is_library(&id.module);
            let passes_on = |site: &Site| {
                may_return_funs(module, site) && !(is_library && consumes_arguments(self.code, module, site))
            };
            for index in function.sites_behind([&function.result], passes_on) {
                let origin = &function.sites[index];
                if origin.is_call {
                    pending.extend(self.code.analyzed_callee(module, origin));
                } else {
                    self.follow(Current { module, function, symbol: receiver }, origin, Taint::ALL);
                }
            }
        }
    }

    /// Passes a taint on to the target of a site.
    fn follow(&mut self, current: Current<'_>, site: &Site, taint: Taint) {
        let Current { module, function: caller, symbol } = current;
        let code = self.code;
        match &site.target {
            Target::Local(callee) => self.search.enter(&module[*callee].id, taint, symbol),
            Target::Remote(callee) if code.effect_of(site).is_none() => {
                self.search.enter(callee, taint, symbol)
            }
            Target::Remote(callee) => {
                let call = LibraryCall { code, module, caller, site, callee };
                for sink in call.sinks(taint) {
                    self.add_sink(current, site, taint, sink);
                }
            }
            Target::Dynamic { module, name, arity } => {
                match callbacks::callees(code, &caller.id.module, module.as_deref(), name.as_deref(), *arity)
                {
                    Some(callees) => {
                        for callee in callees {
                            self.search.enter(&callee, taint_of_dynamic_call(taint, *arity), symbol);
                        }
                    }
                    None if site.is_call && code.is_library(&caller.id.module) && name.is_none() => {
                        self.follow_computed_call_of_library(current);
                    }
                    None if site.is_call => self.add_unknown_callee(current),
                    None => {}
                }
            }
            Target::Configured => self.follow_configured_call(current),
            Target::Fun | Target::Module(_) => {}
        }
    }

    fn follow_configured_call(&mut self, current: Current<'_>) {
        for callee in self.code.configured_functions() {
            match self.code.effect(&callee.module, &callee.name) {
                None => self.search.enter(callee, Taint::ALL, current.symbol),
                Some(Effect::None) => {}
                Some(_) => self.add_unknown_callee(current),
            }
        }
    }

    fn follow_computed_call_of_library(&mut self, current: Current<'_>) {
        let library = self.code.program.application(&current.function.id.module);
        if self.libraries_with_computed_calls.insert(library) {
            for callee in callbacks::given_to(self.code, library) {
                self.search.enter(&callee, Taint::ALL, current.symbol);
            }
        }
    }

    fn add_sink(&mut self, current: Current<'_>, site: &Site, taint: Taint, sink: Sink) {
        let code = self.code;
        let writer = || code.enclosing(&current.function.id);
        let is_guarded = || {
            guards::is_guarded(code, current.function, site)
                || (taint.control && *self.is_change_guarded.get_or_init(|| guards::is_change_guarded(code)))
        };
        match sink {
            Sink::Processes(module) => self.search.feed_processes(&module, current.symbol),
            Sink::Mailbox(module, message) => self.search.send(&module, &message, current.symbol),
            Sink::Function(function) => self.search.send_to(&function, current.symbol),
            Sink::Waiting(function) => self.search.deliver_to(&function, current.symbol),
            Sink::Subscribers(message) => self.search.broadcast(&message, current.symbol),
            Sink::OwnMailbox(message) => self.search.send_to_itself(message, current.symbol),
            Sink::Place(place @ Place::Other(_)) if is_guarded() => {
                self.search.add_guarded_write(place, &current.function.id.module, current.symbol);
            }
            Sink::Place(place) => self.search.add_write(place, writer(), current.symbol),
        }
    }

    fn add_unknown_callee(&mut self, current: Current<'_>) {
        let module = &current.function.id.module;
        let place = Place::Other(format!("whatever {} calls through a variable", source_name(module)));
        self.search.add_write(place, self.code.enclosing(&current.function.id), current.symbol);
    }
}

/// The module and the name follow the arguments. If one of them is tainted, another function may run.
fn taint_of_dynamic_call(taint: Taint, arity: Option<u64>) -> Taint {
    let may_have_other_callee = match arity {
        Some(arity) => taint.has_argument(arity) || taint.has_argument(arity + 1),
        None => taint.has_arguments(),
    };
    if may_have_other_callee { Taint::ALL } else { taint }
}

/// A comprehension, a map or a fold returns what it has computed, and not the funs that it was given.
fn may_return_funs(module: &[Trace], site: &Site) -> bool {
    match &site.target {
        Target::Local(callee) => !site.is_call || !module[*callee].id.is_generated(),
        Target::Remote(callee) => {
            let is_traversal =
                LIBRARIES.functions.traversal_words.iter().any(|word| callee.name.contains(word));
            !is_traversal || !LIBRARIES.functions.eager.contains(callee)
        }
        Target::Dynamic { .. } | Target::Configured | Target::Fun | Target::Module(_) => true,
    }
}

/// Whether the site at this index names a view or a layout only to have the response rendered with it. That leaves the rest of
/// the `conn` as it is.
fn only_selects_templates(function: &Trace, index: usize) -> bool {
    let selects = |user: &Site| {
        user.remote().is_some_and(|callee| LIBRARIES.phoenix.selects_templates.contains(callee))
    };
    let users = Vec::from_iter(function.sites.iter().filter(|user| user.uses(index)));
    !function.sites[index].is_call
        && !function.result.comes_from(index)
        && !users.is_empty()
        && users.into_iter().all(selects)
}

/// Whether a site calls an analyzed function that puts none of its arguments into its result itself.
fn consumes_arguments(code: &Code<'_>, module: &[Trace], site: &Site) -> bool {
    let Some(callee) = code.analyzed_callee(module, site) else { return false };
    let Some(trace) = code.traces(&callee.module).iter().find(|function| function.id == callee) else {
        return false;
    };
    site.is_call && !trace.result.origins.iter().any(|origin| matches!(origin, Origin::Parameter(_)))
}

/// Phoenix calls the funs of a template or a route with the same values, whatever else the function returns.
fn renders_or_routes(function: &Trace) -> bool {
    let id = &function.id;
    let renders = |site: &Site| matches!(&site.target, Target::Module(name) if LIBRARIES.generated.templates.contains(name));
    LIBRARIES.phoenix.matches_routes.contains(id)
        || describes_its_module(&id.name, id.arity)
        || function.sites.iter().any(renders)
}
