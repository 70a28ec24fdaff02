//! The functions whose result may differ between the two releases, because they changed or lead to a change.

use super::code::Code;
use super::libraries::{self, Effect};
use super::processes::{self, Role};
use crate::beam::dependence::{Dependence, Site, Target};
use crate::beam::roles as phoenix;
use crate::beam::{BySymbol, FunctionId, Interface, Name, Symbol, SymbolSet};
use crate::graph::callers::{Callers, Index, Via};
use relupd_release::info::ReleaseError;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use std::iter::successors;

/// Elixir and Ecto call these for whoever has a struct of their module.
const OF_STRUCTS: [&str; 10] = [
    "__changeset__",
    "__schema__",
    "__struct__",
    "blame",
    "compare",
    "exception",
    "fetch",
    "get_and_update",
    "message",
    "pop",
];
/// Phoenix names views and layouts here, and renders them only into the response.
const NAMES_VIEWS: [&str; 2] = ["__live__", "phoenix_controller_pipeline"];

#[derive(Default)]
pub(super) struct Affected<'p> {
    all: SymbolSet,
    /// Those in modules that are read, and the functions that merely spawn one.
    pub(super) by_module: FxHashMap<&'p str, Vec<Symbol>>,
    /// The next function on a shortest way to a change.
    callee: BySymbol<Symbol>,
    /// The modules that each function may reach an affected one through, without calling it by name.
    indirect: FxHashMap<Symbol, BTreeSet<String>>,
}

/// What is true of all functions of a module.
#[derive(Clone, Copy)]
struct Facts<'p> {
    /// `None` if it is not read.
    name: Option<&'p str>,
    role: Option<Role>,
    spawns: bool,
    has_struct: bool,
    is_implementation: bool,
    is_called_by_phoenix: bool,
}

struct Walk<'w, 'g, 'p, 'r> {
    code: &'w Code<'w, 'p, 'r>,
    index: &'w mut Index<'g, 'p, 'r>,
    callers: Callers<'w>,
    found: Affected<'p>,
    pending: VecDeque<Symbol>,
    facts: FxHashMap<Name, Facts<'p>>,
}

impl<'p> Affected<'p> {
    pub(super) fn find<'f, 'r>(
        code: &Code<'_, 'p, 'r>,
        index: &mut Index<'_, 'p, 'r>,
        callers: Callers<'_>,
        changed: impl Iterator<Item = &'f FunctionId>,
    ) -> Result<Self, ReleaseError> {
        let mut walk = Walk {
            code,
            index,
            callers,
            found: Self::default(),
            pending: VecDeque::new(),
            facts: FxHashMap::default(),
        };
        for function in changed {
            walk.add(code.symbol(function), None)?;
        }
        while !walk.pending.is_empty() {
            while let Some(function) = walk.pending.pop_front() {
                walk.add_callers(function)?;
            }
            walk.add_dynamic_callers()?;
        }
        Ok(walk.found)
    }

    pub(super) fn contains(&self, function: Symbol) -> bool {
        self.all.contains(function)
    }

    /// This function, and then each on its way to a changed one.
    pub(super) fn path(&self, function: Symbol) -> impl Iterator<Item = Symbol> {
        successors(Some(function), |caller| self.callee.get(*caller).first().copied())
    }

    /// Whether a site may yield the result of an affected function. `within` is the named function that it is part of.
    pub(super) fn is_source(
        &self,
        code: &Code<'_, '_, '_>,
        module: &[Dependence],
        within: Symbol,
        site: &Site,
    ) -> bool {
        match &site.target {
            Target::Local(fun) if module[*fun].id.is_generated() => {
                let mut sites = module[*fun].parts.iter().flat_map(|part| &module[*part].sites);
                sites.any(|inner| self.is_direct_source(code, module, within, inner))
            }
            _ => self.is_direct_source(code, module, within, site),
        }
    }

    fn is_direct_source(
        &self,
        code: &Code<'_, '_, '_>,
        module: &[Dependence],
        within: Symbol,
        site: &Site,
    ) -> bool {
        let indirect = self.indirect.get(&within);
        match &site.target {
            Target::Local(callee) => self.contains(code.symbol(&module[*callee].id)),
            Target::Remote(callee) => {
                let awaits_reply = callee.name == "call" && code.effect_of(site) == Some(Effect::Send);
                self.contains(code.symbol(callee))
                    || (indirect.is_some() && (awaits_reply || code.reads_a_store(site)))
            }
            Target::Module(name) => indirect.is_some_and(|modules| modules.contains(name)),
            Target::Dynamic { .. } => self.dynamic_callee(code, &module[0].id.module, &site.target).is_some(),
            Target::Fun => false,
        }
    }

    /// An affected function that a call through a variable in this module may reach.
    fn dynamic_callee(&self, code: &Code<'_, '_, '_>, caller: &str, target: &Target) -> Option<Symbol> {
        let Target::Dynamic { module, name, arity } = target else { return None };
        let matching = |function: &FunctionId| {
            let fits = module.as_ref().is_none_or(|module| *module == function.module)
                && arity.is_none_or(|arity| arity == function.arity);
            fits.then(|| code.symbol(function)).filter(|symbol| self.contains(*symbol))
        };
        match (module, name) {
            (_, Some(name)) => code.exports_named(name).iter().find_map(matching),
            (Some(module), None) => {
                code.modules.get(module.as_str())?.exported().find_map(|one| matching(&one))
            }
            // A library can call only what it was given, and giving it a function is a site of its own.
            (None, None) if !code.is_own(caller) => None,
            (None, None) => {
                let modules = self.by_module.keys().map(|name| code.modules[name]);
                let callable = modules.filter(|module| !phoenix::is_called_by_phoenix(module));
                callable.flat_map(Interface::exported).find_map(|one| matching(&one))
            }
        }
    }
}

impl<'p> Walk<'_, '_, 'p, '_> {
    fn facts(&mut self, function: Symbol) -> Facts<'p> {
        let name = self.code.program.files.symbols.borrow().module_of(function);
        *self.facts.entry(name).or_insert_with(|| {
            let module = &self.callers.module(function).interface;
            Facts {
                name: self.code.modules.get_key_value(module.module.as_str()).map(|(name, _)| *name),
                role: processes::role(module),
                spawns: module
                    .imports()
                    .any(|(callee, name, _)| libraries::of_function(callee, name) == Some(Effect::Spawn)),
                has_struct: module.exports("__struct__", 0),
                is_implementation: module.exports("__impl__", 1),
                is_called_by_phoenix: phoenix::is_called_by_phoenix(module),
            }
        })
    }

    /// `callee` is `None` for a function that has changed itself.
    fn add(&mut self, function: Symbol, callee: Option<Symbol>) -> Result<(), ReleaseError> {
        if self.found.contains(function) {
            return Ok(());
        }
        self.callers.include(self.index, function)?;
        let facts = self.facts(function);
        if let Some(module) = facts.name {
            self.found.by_module.entry(module).or_default().push(function);
        }
        if let Some(callee) = callee {
            self.found.callee.push(function, callee);
            if facts.spawns && self.only_spawns(function)? {
                return Ok(());
            }
        }
        self.found.all.insert(function);
        self.pending.push_back(function);
        Ok(())
    }

    fn add_indirect(&mut self, caller: Symbol, callee: Symbol, module: &str) -> Result<(), ReleaseError> {
        self.found.indirect.entry(caller).or_default().insert(module.to_owned());
        self.add(caller, Some(callee))
    }

    fn add_callers(&mut self, function: Symbol) -> Result<(), ReleaseError> {
        let facts = self.facts(function);
        for (caller, via) in SmallVec::<[_; 4]>::from_iter(self.callers.of_function(function)) {
            if via == Via::Call {
                self.add(caller, Some(function))?;
            } else if self.may_get_result(caller, function, via) {
                self.add_indirect(caller, function, &self.code.id(function).module)?;
            }
        }
        if facts.has_struct || facts.is_implementation || facts.role == Some(Role::Server) {
            self.add_implicit_callers(function, facts)?;
        }
        Ok(())
    }

    /// Whether a function that does not call another one by name may still get its result.
    fn may_get_result(&mut self, caller: Symbol, callee: Symbol, via: Via) -> bool {
        let facts = self.facts(callee);
        // Within a listed library, only calls are followed.
        let Some(module) = facts.name else { return false };
        let FunctionId { module: user, name, .. } = self.code.id(caller);
        let is_listed = !self.code.modules.contains_key(user.as_str());
        // What Phoenix gets from a controller, a template or a connection goes to the client.
        let is_phoenix =
            is_listed || self.callers.module(caller).is_router || NAMES_VIEWS.contains(&name.as_str());
        if (is_phoenix && facts.is_called_by_phoenix)
            || (facts.role == Some(Role::Connection) && via == Via::Callback)
        {
            return false;
        }
        // A controller puts its own name into the `conn`, which makes no action depend on another.
        if user == module && self.code.modules[module].exports("action", 2) {
            return false;
        }
        if facts.is_implementation && self.callers.module(caller).interface.exports("__protocol__", 1) {
            return module.starts_with(&user) && self.implemented_for(module).is_empty();
        }
        if via != Via::Callback || self.code.is_own(&user) {
            return true;
        }
        // OTP calls a server's callbacks, although libraries give their own the same names.
        if facts.role == Some(Role::Server)
            && processes::keeps_state(self.code.modules[module], &self.code.id(callee))
        {
            return false;
        }
        // A listed library returns a callback's result to the code that has named its module, unless that is configured.
        let is_callback = !self
            .callers
            .of_function(callee)
            .any(|(other, via)| via == Via::Call && self.code.id(other).module != module);
        if is_listed {
            is_callback && self.index.is_configured(module) && !self.code.modules[module].can_be_child()
        } else {
            is_callback || !self.callers.module(caller).calls.applies_any(caller)
        }
    }

    /// The structs that a module of this name may implement a protocol for.
    fn implemented_for(&self, module: &str) -> Vec<&'p str> {
        let suffixes = module.match_indices('.').skip(1).map(|(at, _)| format!("Elixir{}", &module[at..]));
        suffixes.filter_map(|name| Some(*self.code.modules.get_key_value(name.as_str())?.0)).collect()
    }

    /// The calls that OTP, Elixir and Ecto make on the app's behalf.
    fn add_implicit_callers(&mut self, symbol: Symbol, facts: Facts<'_>) -> Result<(), ReleaseError> {
        let function = self.code.id(symbol);
        let Some(module) = facts.name else { return Ok(()) };
        let interface = self.code.modules[module];
        // It is enough to taint a struct where it is made or matched, because it reaches all other code from there.
        let mut structs = Vec::new();
        if facts.has_struct && OF_STRUCTS.contains(&function.name.as_str()) {
            structs.push(module);
        }
        if facts.is_implementation {
            structs.extend(self.implemented_for(module));
        }
        for name in structs {
            for user in self.index.users(name)? {
                self.add_indirect(user, symbol, name)?;
            }
        }
        // A library can find a module through its struct, and Ecto finds a changeset through an association.
        if facts.has_struct
            && self.callers.is_exported(symbol)
            && !OF_STRUCTS.contains(&function.name.as_str())
        {
            for applier in self.index.appliers(&function)? {
                let user = self.code.id(applier).module;
                let is_exact = !self.code.program.calls(&user)?.applies_any(applier);
                if is_exact
                    && (user == "Elixir.Ecto.Changeset" || self.code.modules.contains_key(user.as_str()))
                {
                    self.add_indirect(applier, symbol, module)?;
                }
            }
        }
        if processes::keeps_state(interface, &function) && interface.calls("ets", "new") {
            self.add_readers_of_tables(module, symbol)?;
        }
        // Any reply of a server may come from its state.
        if processes::keeps_state(interface, &function) && interface.exports("handle_call", 3) {
            self.add(self.code.symbol(&FunctionId::new(module, "handle_call", 3)), Some(symbol))?;
        }
        Ok(())
    }

    /// Restarting a server renews its tables, but not what others have copied from them.
    fn add_readers_of_tables(&mut self, server: &str, callback: Symbol) -> Result<(), ReleaseError> {
        let creation = Target::Remote(FunctionId::new("ets", "new", 2));
        let module = self.code.functions(server)?;
        for site in module.iter().flat_map(|function| &function.sites).filter(|site| site.target == creation)
        {
            for reader in self.code.readers(server, site.store())? {
                self.add_indirect(self.code.symbol(&reader), callback, "ets")?;
            }
        }
        Ok(())
    }

    /// The app's own calls whose function is computed, as in a scheduler of `{M, F, A}`.
    fn add_dynamic_callers(&mut self) -> Result<(), ReleaseError> {
        let code = self.code;
        for name in code.modules.keys().filter(|name| code.is_own(name)) {
            let calls = code.program.calls(name)?;
            if !calls.references.iter().any(|(caller, one)| one.applies_any && !self.found.contains(*caller))
            {
                continue;
            }
            let module = code.functions(name)?;
            for function in module.iter().filter(|function| !function.id.is_generated()) {
                let sites = function.parts.iter().flat_map(|part| &module[*part].sites);
                let mut computed =
                    sites.filter(|site| matches!(site.target, Target::Dynamic { name: None, .. }));
                if let Some(callee) =
                    computed.find_map(|site| self.found.dynamic_callee(code, name, &site.target))
                {
                    self.add(code.symbol(&function.id), Some(callee))?;
                }
            }
        }
        Ok(())
    }

    /// Whether it leaves all affected code to new processes, as an acceptor does. It then gets none of their results.
    fn only_spawns(&self, symbol: Symbol) -> Result<bool, ReleaseError> {
        let id = self.code.id(symbol);
        let module = self.code.functions(&id.module)?;
        let Some(function) = module.iter().find(|function| function.id == id) else { return Ok(false) };
        let is_passed =
            |site: &Site, index| site.arguments.iter().any(|value| value.sites().any(|one| one == index));
        let mut spawns = false;
        for (index, site) in function.sites.iter().enumerate() {
            if !self.found.is_source(self.code, &module, symbol, site) {
                continue;
            }
            let mut users = function.sites.iter().filter(|user| is_passed(user, index));
            let is_returned = function.result.sites().any(|one| one == index);
            if site.is_call
                || is_returned
                || users.any(|user| self.code.effect_of(user) != Some(Effect::Spawn))
            {
                return Ok(false);
            }
            spawns = true;
        }
        Ok(spawns)
    }
}
