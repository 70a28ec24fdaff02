//! The bodies of all functions of a module.

use super::body::{Body, Keys, TracedCode, keys_of_literal};
use super::clause::Clause;
use super::file::code::{ModuleCode, Resolved};
use super::file::opcode;
use super::noise::Noise;
use super::trace::{self, Context, Target, Trace};
use crate::reachable::reachable;
use relupd_release::function::FunctionId;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Bodies {
    /// The functions that the source names.
    pub(crate) functions: BTreeMap<FunctionId, Body>,
    /// The funs and comprehensions, by the name that `erlang:fun_info/2` reports.
    pub(crate) funs: BTreeMap<String, Body>,
    /// The fields of the Elixir struct that the module defines.
    pub(crate) struct_fields: Option<Keys>,
    pub(crate) has_on_load: bool,
    /// The names of the funs that the module creates.
    pub(crate) created_funs: BTreeSet<String>,
    /// The created funs that may outlive the call that they are passed to.
    pub(crate) kept_funs: BTreeSet<String>,
    /// The code for each message that the module itself sends, by callback and tag.
    pub(crate) clauses: BTreeMap<(FunctionId, String), Clause>,
}

impl Bodies {
    /// `None` if the code is corrupt.
    pub(super) fn of(code: &ModuleCode<'_>, noise: Noise<'_>) -> Option<Self> {
        let traces = trace::of_module(code, Context::ONE_MODULE)?;
        let module = TracedCode { code, traces: &traces, noise };
        let mut bodies = Self { struct_fields: struct_fields(code), ..Self::default() };
        for (function, trace) in code.functions.iter().zip(&traces) {
            let body = Body::of(module, &trace.parts)?;
            if function.is_generated() {
                bodies.funs.insert(function.name.to_owned(), body);
            } else {
                bodies.functions.insert(trace.id.clone(), body);
            }
            bodies.has_on_load |= function.instructions.iter().any(|one| one.opcode == opcode::ON_LOAD);
            bodies.add_created_funs(code, trace);
        }
        bodies.clauses = clauses(module, &bodies.functions);
        Some(bodies)
    }

    fn add_created_funs(&mut self, code: &ModuleCode<'_>, trace: &Trace) {
        for (index, site) in trace.sites.iter().enumerate().filter(|(_, site)| !site.is_call) {
            let Target::Local(fun) = site.target else { continue };
            let name = code.functions[fun].name;
            self.created_funs.insert(name.to_owned());
            if trace.may_keep_fun(index) {
                self.kept_funs.insert(name.to_owned());
            }
        }
    }

    /// The bodies of the functions that the source names. They include their funs.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Body> {
        self.functions.values()
    }

    /// Every atom in the module's functions.
    pub(crate) fn atoms(&self) -> BTreeSet<&String> {
        self.all().flat_map(|body| &body.atoms).collect()
    }

    /// The bodies of this function, and of those that it reaches within the module.
    pub(crate) fn below<'a>(&'a self, function: &'a FunctionId) -> impl Iterator<Item = &'a Body> {
        self.with_callees([function]).into_iter().filter_map(|one| self.functions.get(one))
    }

    /// These functions, and those that they reach within the module.
    pub(crate) fn with_callees<'a>(
        &'a self,
        functions: impl IntoIterator<Item = &'a FunctionId>,
    ) -> BTreeSet<&'a FunctionId> {
        reachable(functions, |function| {
            self.functions.get(function).into_iter().flat_map(|body| &body.local_calls)
        })
    }
}

fn clauses(
    module: TracedCode<'_, '_>,
    bodies: &BTreeMap<FunctionId, Body>,
) -> BTreeMap<(FunctionId, String), Clause> {
    let messages = bodies.values().flat_map(|body| &body.effects.sent);
    let tags = BTreeSet::from_iter(messages.map(|message| &message.tag));
    let mut clauses = BTreeMap::new();
    for callback in ["handle_info", "handle_cast"].into_iter().filter_map(|name| module.code.find(name, 2)) {
        for &tag in &tags {
            if let Some(clause) = Clause::of(module, bodies, callback, tag) {
                clauses.insert((module.code.id(callback), tag.clone()), clause);
            }
        }
    }
    clauses
}

/// `__struct__/0` returns the struct with its defaults, as a literal.
fn struct_fields(code: &ModuleCode<'_>) -> Option<Keys> {
    let function = code.find("__struct__", 0)?;
    let instructions = code.functions[function].instructions.iter();
    let operands = Vec::from_iter(instructions.filter_map(|one| code.operands(function, one)).flatten());
    operands.iter().find_map(Resolved::literal_term).map(keys_of_literal)
}
