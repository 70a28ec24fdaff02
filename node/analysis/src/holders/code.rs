//! The code of a release, divided into what the search reads and what it looks up in `libraries.toml`.

use super::libraries::{self, Effect};
use crate::beam::dependence::{Dependence, Site, Target};
use crate::beam::{FunctionId, Interface, Symbol, reachable};
use crate::releases::program::Program;
use relupd_release::ids::ApplicationName;
use relupd_release::info::ReleaseError;
use rustc_hash::{FxHashMap, FxHashSet};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub(super) struct Code<'c, 'p, 'r> {
    pub(super) program: &'c Program<'p, 'r>,
    pub(super) other: &'c Program<'p, 'r>,
    interfaces: &'c BTreeMap<&'p str, Rc<Interface>>,
    /// The modules that are read.
    pub(super) modules: BTreeMap<&'p str, &'c Interface>,
    /// The applications with a changed function.
    changed: BTreeSet<&'c ApplicationName>,
    exports_by_name: OnceCell<FxHashMap<String, Vec<FunctionId>>>,
}

impl<'c, 'p, 'r> Code<'c, 'p, 'r> {
    pub(super) fn new<'f>(
        [program, other]: [&'c Program<'p, 'r>; 2],
        interfaces: &'c BTreeMap<&'p str, Rc<Interface>>,
        changed: impl Iterator<Item = &'f FunctionId>,
    ) -> Self {
        let read = interfaces
            .iter()
            .filter(|(name, _)| libraries::of_module(program.application(name), name).is_none());
        Self {
            program,
            other,
            interfaces,
            modules: read.map(|(name, interface)| (*name, &**interface)).collect(),
            changed: changed.filter_map(|function| program.application(&function.module)).collect(),
            exports_by_name: OnceCell::new(),
        }
    }

    pub(super) fn symbol(&self, function: &FunctionId) -> Symbol {
        self.program.files.symbols.borrow_mut().of_id(function)
    }

    pub(super) fn id(&self, function: Symbol) -> FunctionId {
        self.program.files.symbols.borrow().id(function)
    }

    pub(super) fn functions(&self, module: &str) -> Result<Rc<Vec<Dependence>>, ReleaseError> {
        self.program.dependences(module, self.other)
    }

    /// Whether this module belongs to an application in which something changed.
    pub(super) fn is_own(&self, module: &str) -> bool {
        self.program.application(module).is_some_and(|application| self.changed.contains(application))
    }

    /// `None` if the function's code is read.
    pub(super) fn effect(&self, module: &str, name: &str) -> Option<Effect> {
        let listed = libraries::of_call(self.program.application(module), module, name);
        listed.or_else(|| (!self.modules.contains_key(module)).then_some(Effect::Unknown))
    }

    pub(super) fn effect_of(&self, site: &Site) -> Option<Effect> {
        let Target::Remote(callee) = &site.target else { return None };
        self.effect(&callee.module, &callee.name)
    }

    /// The function that a site in this module names, if its code is read.
    pub(super) fn callee(&self, module: &[Dependence], site: &Site) -> Option<FunctionId> {
        match &site.target {
            Target::Local(callee) => Some(module[*callee].id.clone()),
            Target::Remote(callee) if self.effect_of(site).is_none() => Some(callee.clone()),
            _ => None,
        }
    }

    /// Whether a site reads an ETS table or a persistent term.
    pub(super) fn reads_a_store(&self, site: &Site) -> bool {
        matches!(&site.target, Target::Remote(callee) if ["ets", "persistent_term"].contains(&callee.module.as_str()))
            && matches!(self.effect_of(site), Some(Effect::None | Effect::Read))
    }

    /// The function of each read that may be of a store of this module. `name` is `None` if it is computed.
    pub(super) fn readers(&self, owner: &str, name: Option<&str>) -> Result<Vec<FunctionId>, ReleaseError> {
        let mut found = Vec::new();
        for (other, interface) in &self.modules {
            let is_named = self.is_own(other) && name.is_some_and(|name| interface.may_start(name));
            if *other != owner && !is_named {
                continue;
            }
            let module = self.functions(other)?;
            let is_it = |site: &&Site| {
                self.reads_a_store(site) && site.store().zip(name).is_none_or(|(one, other)| one == other)
            };
            for function in module.iter().filter(|function| !function.id.is_generated()) {
                let sites = function.parts.iter().flat_map(|part| &module[*part].sites);
                found.extend(sites.filter(is_it).map(|_| function.id.clone()));
            }
        }
        Ok(found)
    }

    /// The exports with this name in all modules that are read.
    pub(super) fn exports_named(&self, name: &str) -> &[FunctionId] {
        let all = self.exports_by_name.get_or_init(|| {
            let mut all = FxHashMap::<_, Vec<_>>::default();
            for function in self.modules.values().flat_map(|module| module.exported()) {
                all.entry(function.name.clone()).or_default().push(function);
            }
            all
        });
        all.get(name).map_or(&[], Vec::as_slice)
    }

    /// The functions that a call through a variable in `caller` may reach. `None` if they are unknown.
    pub(super) fn dynamic_callees(
        &self,
        caller: &str,
        module: Option<&str>,
        name: Option<&str>,
        arity: Option<u64>,
    ) -> Option<Vec<FunctionId>> {
        let fits = |function: &FunctionId| {
            name.is_none_or(|name| name == function.name) && arity.is_none_or(|arity| arity == function.arity)
        };
        if let Some(module) = module {
            return match self.modules.get(module) {
                Some(interface) => Some(interface.exported().filter(fits).collect()),
                None => (self.effect(module, name.unwrap_or_default()) == Some(Effect::None)).then(Vec::new),
            };
        }
        let name = name?;
        let mut found = Vec::from_iter(self.exports_named(name).iter().filter(|one| fits(one)).cloned());
        if self.modules.get(caller).is_some_and(|interface| interface.exports("__protocol__", 1)) {
            found.retain(|function| function.module.starts_with(caller));
            return Some(found);
        }
        // Elixir compiles `map.key` to such a call too, in case the map turns out to be a module.
        let is_known = !found.is_empty() || arity == Some(0) || self.is_harmless_in_libraries(name);
        is_known.then_some(found)
    }

    /// Whether listed libraries have functions of this name, and all of them are harmless.
    fn is_harmless_in_libraries(&self, name: &str) -> bool {
        let exporters = self.interfaces.iter().filter(|(_, interface)| interface.exports_any(&[name]));
        let effects = Vec::from_iter(exporters.map(|(module, _)| self.effect(module, name)));
        !effects.is_empty() && effects.iter().all(|effect| *effect == Some(Effect::None))
    }

    /// Of these modules and those that they name, the ones that can reach an effect. The others only compute, so their
    /// values need not be followed.
    pub(super) fn with_effects(
        &self,
        from: impl IntoIterator<Item = &'p str>,
    ) -> Result<BTreeSet<&'p str>, ReleaseError> {
        let all = FxHashSet::from_iter(self.modules.keys().copied());
        let named = |module: &'p str| self.modules[module].names().filter_map(|name| all.get(name).copied());
        let mut users = FxHashMap::<_, Vec<_>>::default();
        let mut direct = Vec::new();
        for module in reachable(from, named) {
            for other in named(module) {
                users.entry(other).or_default().push(module);
            }
            let is_harmless = |(callee, name, _)| {
                all.contains(callee) || matches!(self.effect(callee, name), Some(Effect::None | Effect::Read))
            };
            if !self.modules[module].imports().all(is_harmless)
                || self.program.calls(module)?.has_hidden_effects
            {
                direct.push(module);
            }
        }
        Ok(reachable(direct, |module| users.get(module).into_iter().flatten().copied()))
    }
}
