//! The code of the running release, divided into the modules that the search *analyzes* and the libraries that it looks up
//! in `libraries.toml`.

use crate::beam::{Interface, Name, Site, Symbol, Target, Trace};
use crate::diff::modules::changed_functions;
use crate::graph::CallGraph;
use crate::libraries::{Effect, LIBRARIES};
use crate::reachable::reachable;
use crate::releases::{Program, Programs};
use crate::rules::Comparison;
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;
use rustc_hash::{FxHashMap, FxHashSet};
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

static NO_FUNCTIONS: BTreeSet<FunctionId> = BTreeSet::new();

/// The name of a library, or `None` for all of the app's own code.
pub(super) type Party = Option<Name>;

pub(super) struct Code<'a> {
    pub(super) program: &'a Program<'a>,
    pub(super) graph: &'a CallGraph<'a>,
    pub(super) programs: Programs<'a>,
    /// The functions that changed in more than their log, or that the other release lacks.
    pub(super) changed: BTreeSet<&'a FunctionId>,
    /// The functions that may read a changed file.
    pub(super) file_readers: &'a BTreeSet<FunctionId>,
    /// If this is false, a server's `init/1` is taken to return the same in both releases.
    pub(super) follows_starts: bool,
    /// The modules that `libraries.toml` does not list.
    pub(super) analyzed: BTreeMap<&'a str, &'a Interface>,
    /// The parties whose modules each party refers to, as far as the search has asked.
    pub(super) references_of_parties: RefCell<FxHashMap<Party, FxHashSet<Party>>>,
    /// Whether each party may know each module, as far as the search has asked.
    pub(super) known_modules: RefCell<FxHashMap<(Party, Name), bool>>,
    changed_applications: BTreeSet<&'a ApplicationName>,
    exports_by_name: OnceCell<FxHashMap<String, Vec<FunctionId>>>,
    configured_functions: OnceCell<Vec<FunctionId>>,
    attaches_hooks: OnceCell<bool>,
}

impl<'a> Code<'a> {
    /// For the search that starts at the changed functions, apart from those that `is_inert` selects.
    pub(super) fn of_changed_code(
        comparison: Comparison<'a>,
        is_inert: fn(&Self, &FunctionId) -> bool,
    ) -> Self {
        let mut code = Self::of_files(comparison, &NO_FUNCTIONS, true);
        let changed = changed_functions(comparison.modules);
        code.changed = changed.filter(|function| !is_inert(&code, function)).collect();
        code
    }

    /// For a search that starts at the functions which may read a changed file.
    pub(super) fn of_files(
        comparison: Comparison<'a>,
        file_readers: &'a BTreeSet<FunctionId>,
        follows_starts: bool,
    ) -> Self {
        let program = comparison.from;
        Self {
            program,
            graph: comparison.graph,
            programs: comparison.programs(),
            changed_applications: changed_functions(comparison.modules)
                .filter_map(|function| program.application(&function.module))
                .collect(),
            changed: BTreeSet::new(),
            file_readers,
            follows_starts,
            analyzed: program.interfaces().filter(|(module, _)| !program.is_listed(module)).collect(),
            references_of_parties: RefCell::default(),
            known_modules: RefCell::default(),
            exports_by_name: OnceCell::new(),
            configured_functions: OnceCell::new(),
            attaches_hooks: OnceCell::new(),
        }
    }

    pub(super) fn symbol(&self, function: &FunctionId) -> Symbol {
        self.program.symbol(function)
    }

    pub(super) fn function(&self, symbol: Symbol) -> FunctionId {
        self.program.function(symbol)
    }

    pub(super) fn traces(&self, module: &str) -> &'a [Trace] {
        self.programs.traces(module)
    }

    pub(super) fn traces_in_other_release(&self, module: &str) -> &'a [Trace] {
        self.programs.reversed().traces(module)
    }

    /// The function itself or, for a fun, the function that contains it.
    pub(super) fn enclosing(&self, id: &FunctionId) -> FunctionId {
        let module = if id.is_generated() { self.traces(&id.module) } else { &[] };
        let has_it = |named: &&Trace| named.parts.iter().any(|part| module[*part].id == *id);
        let mut named = module.iter().filter(|function| !function.id.is_generated());
        named.find(has_it).map_or(id, |function| &function.id).clone()
    }

    /// `None` for a module that is listed or missing.
    pub(super) fn analyzed_module(&self, module: &str) -> Option<&'a Interface> {
        self.analyzed.get(module).copied()
    }

    pub(super) fn is_analyzed(&self, module: &str) -> bool {
        self.analyzed.contains_key(module)
    }

    /// Whether a module belongs to an application in which something changed, which is taken to be the app's own.
    pub(super) fn is_own(&self, module: &str) -> bool {
        self.program
            .application(module)
            .is_some_and(|application| self.changed_applications.contains(application))
    }

    /// Whether a module belongs to an unchanged dependency that the build tool has fetched. The other applications of an
    /// umbrella project are not libraries, even if they are unchanged.
    pub(super) fn is_library(&self, module: &str) -> bool {
        let dependencies = &self.program.build.dependencies;
        let is_fetched =
            self.program.application(module).is_some_and(|name| dependencies.contains(name.as_str()));
        is_fetched && !self.is_own(module)
    }

    /// What a call leaves behind. `None` if the callee's code is analyzed instead.
    pub(super) fn effect(&self, module: &str, name: &str) -> Option<Effect> {
        let listed = LIBRARIES.effects.of_call(self.program.application(module), module, name);
        if listed.is_some() || self.is_analyzed(module) { listed } else { Some(Effect::Unknown) }
    }

    pub(super) fn effect_of(&self, site: &Site) -> Option<Effect> {
        let callee = site.remote()?;
        self.effect(&callee.module, &callee.name)
    }

    /// The function that a site in this module names, if its code is analyzed.
    pub(super) fn analyzed_callee(&self, module: &[Trace], site: &Site) -> Option<FunctionId> {
        match &site.target {
            Target::Local(callee) => Some(module[*callee].id.clone()),
            Target::Remote(callee) if self.effect_of(site).is_none() => Some(callee.clone()),
            _ => None,
        }
    }

    /// Whether a site reads an ETS table or a persistent term.
    pub(super) fn reads_a_store(&self, site: &Site) -> bool {
        site.remote().is_some_and(|callee| LIBRARIES.storage.in_memory.contains(callee))
            && matches!(self.effect_of(site), Some(Effect::None | Effect::Read))
    }

    /// For each site that may read a store of the module `owner`, the function that has it. `store` is `None` if the store's
    /// name is computed.
    pub(super) fn readers_of_store(&self, owner: &str, store: Option<&str>) -> Vec<FunctionId> {
        let may_read_it = |site: &&Site| {
            self.reads_a_store(site)
                && site.store_name().zip(store).is_none_or(|(read, wanted)| read == wanted)
        };
        let mut readers = Vec::new();
        for (&name, interface) in &self.analyzed {
            let names_the_store = self.is_own(name) && store.is_some_and(|store| interface.has_name(store));
            if name != owner && !names_the_store {
                continue;
            }
            let module = self.traces(name);
            for function in module.iter().filter(|function| !function.id.is_generated()) {
                readers.extend(
                    function.sites_with_funs(module).filter(may_read_it).map(|_| function.id.clone()),
                );
            }
        }
        readers
    }

    /// Whether a LiveView may handle messages outside its own callbacks.
    pub(super) fn attaches_hooks(&self) -> bool {
        let attaches = |module: &&Interface| module.calls_one_of(&LIBRARIES.phoenix.attaches_hooks);
        *self.attaches_hooks.get_or_init(|| self.analyzed.values().any(attaches))
    }

    /// The exports with this name in all analyzed modules.
    pub(super) fn exports_named(&self, name: &str) -> &[FunctionId] {
        let by_name = self.exports_by_name.get_or_init(|| {
            let mut by_name = FxHashMap::<_, Vec<_>>::default();
            for function in self.analyzed.values().flat_map(|module| module.exported()) {
                by_name.entry(function.name.clone()).or_default().push(function);
            }
            by_name
        });
        by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// The functions that the application environment may name: those in the configuration, and those that code names which
    /// writes to the environment.
    pub(super) fn configured_functions(&self) -> &[FunctionId] {
        self.configured_functions.get_or_init(|| {
            let configuration = &self.graph.configuration;
            let writes_environment =
                |(module, name, _)| self.effect(module, name) == Some(Effect::Environment);
            let writers = Vec::from_iter(self.analyzed.values().filter(|module| {
                !self.is_library(&module.module) && module.imports().any(writes_environment)
            }));
            let mut functions = Vec::new();
            for (name, module) in self.program.interfaces() {
                if configuration.may_supply_module(name) {
                    functions
                        .extend(module.exported().filter(|export| configuration.may_supply_callee(export)));
                }
                if writers.iter().any(|writer| writer.has_name(name)) {
                    functions
                        .extend(module.exported().filter(|export| self.graph.is_named_by_other_code(export)));
                }
            }
            functions
        })
    }

    /// Of these modules and those that they name, the ones that can reach an effect. The others only compute, so their
    /// values need not be followed.
    pub(super) fn modules_with_effects(
        &self,
        starts: impl IntoIterator<Item = &'a str>,
    ) -> BTreeSet<&'a str> {
        let analyzed = FxHashSet::from_iter(self.analyzed.keys().copied());
        let named_by =
            |module: &'a str| self.analyzed[module].names().filter_map(|name| analyzed.get(name).copied());
        let is_harmless = |(callee, name, _)| {
            analyzed.contains(callee)
                || matches!(self.effect(callee, name), Some(Effect::None | Effect::Read))
        };
        let mut users = FxHashMap::<_, Vec<_>>::default();
        let mut with_own_effects = Vec::new();
        for module in reachable(starts, named_by) {
            for named in named_by(module) {
                users.entry(named).or_default().push(module);
            }
            if !self.analyzed[module].imports().all(is_harmless)
                || self.program.calls(module).has_hidden_effects
            {
                with_own_effects.push(module);
            }
        }
        reachable(with_own_effects, |module| users.get(module).into_iter().flatten().copied())
    }
}
