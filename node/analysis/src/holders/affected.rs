//! The *affected* functions: those whose result may differ between the two releases, because they changed or lead to a
//! change.

use super::code::Code;
use crate::beam::{Interface, Site, Symbol, Target, Trace};
use crate::graph::{Ancestors, Step};
use crate::libraries::Effect;
use relupd_release::function::FunctionId;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

pub(super) struct Affected<'a> {
    pub(super) functions: Ancestors,
    pub(super) notes: Notes<'a>,
}

/// Functions in the order in which a value passes through them, each with the step that leads to it.
pub(super) type Way = Vec<(Step, Symbol)>;

/// What the walk finds out besides the affected functions.
#[derive(Default)]
pub(super) struct Notes<'a> {
    /// The affected functions and their unaffected callers in each analyzed module.
    pub(super) by_module: FxHashMap<&'a str, Vec<Symbol>>,
    /// The functions that only leave affected code to new processes, or that ignore its result, each with that code.
    pub(super) unaffected_callers: FxHashMap<Symbol, Symbol>,
    /// The functions that may reach an affected one without calling it by name, each with the modules that they name for that.
    pub(super) indirect: FxHashMap<Symbol, BTreeSet<String>>,
    /// The functions that are affected because they wait for a tainted message, each with the way to its sender.
    pub(super) deliveries: FxHashMap<Symbol, Way>,
}

impl Affected<'_> {
    /// This function, and then each on its way to a changed one.
    pub(super) fn path(&self, function: Symbol) -> Vec<Symbol> {
        match self.notes.unaffected_callers.get(&function) {
            Some(callee) => {
                [function].into_iter().chain(self.functions.path_to_nearest_start(*callee)).collect()
            }
            None => self.functions.path_to_nearest_start(function).collect(),
        }
    }

    pub(super) const fn sources<'s>(&'s self, code: &'s Code<'s>) -> Sources<'s> {
        Sources { code, functions: &self.functions, notes: &self.notes }
    }
}

/// Recognizes a *source*: a site that may yield the result of an affected function.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) code: &'a Code<'a>,
    pub(super) functions: &'a Ancestors,
    pub(super) notes: &'a Notes<'a>,
}

impl Sources<'_> {
    /// Whether a site is a source. `within` is the named function that the site is part of. A site that creates a fun is a
    /// source if the fun contains one.
    pub(super) fn is_source(self, module: &[Trace], within: Symbol, site: &Site) -> bool {
        match site.target {
            Target::Local(fun) if module[fun].id.is_generated() => {
                module[fun].sites_with_funs(module).any(|inner| self.is_direct_source(module, within, inner))
            }
            _ => self.is_direct_source(module, within, site),
        }
    }

    fn is_direct_source(self, module: &[Trace], within: Symbol, site: &Site) -> bool {
        let code = self.code;
        let indirect = self.notes.indirect.get(&within);
        match &site.target {
            Target::Local(callee) => self.functions.contains(code.symbol(&module[*callee].id)),
            Target::Remote(callee) => {
                let awaits_reply = callee.name == "call" && code.effect_of(site) == Some(Effect::Send);
                self.functions.contains(code.symbol(callee))
                    || (indirect.is_some() && (awaits_reply || code.reads_a_store(site)))
            }
            Target::Module(name) => indirect.is_some_and(|modules| modules.contains(name)),
            Target::Dynamic { .. } | Target::Configured => {
                self.affected_dynamic_callee(&module[0].id.module, site).is_some()
            }
            Target::Fun => false,
        }
    }

    /// An affected function that a call through a variable in the module `caller` may reach.
    pub(super) fn affected_dynamic_callee(self, caller: &str, site: &Site) -> Option<Symbol> {
        let code = self.code;
        if site.target == Target::Configured {
            let mut configured = code.configured_functions().iter().map(|function| code.symbol(function));
            return configured.find(|symbol| self.functions.contains(*symbol));
        }
        let Target::Dynamic { module, name, arity } = &site.target else { return None };
        let if_affected = |function: &FunctionId| {
            let fits = module.as_ref().is_none_or(|module| *module == function.module)
                && arity.is_none_or(|arity| arity == function.arity);
            if !fits {
                return None;
            }
            Some(code.symbol(function)).filter(|symbol| self.functions.contains(*symbol))
        };
        match (module, name) {
            (_, Some(name)) => code.exports_named(name).iter().find_map(if_affected),
            (Some(module), None) => {
                code.analyzed_module(module)?.exported().find_map(|export| if_affected(&export))
            }
            // A library can call only what it was given, and giving it a function is a site of its own.
            (None, None) if !code.is_own(caller) => None,
            (None, None) => {
                let modules = self.notes.by_module.keys().map(|name| code.analyzed[name]);
                let callable = modules.filter(|module| !module.roles.is_called_by_phoenix());
                callable.flat_map(Interface::exported).find_map(|export| if_affected(&export))
            }
        }
    }
}
