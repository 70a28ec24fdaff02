//! What a module exports and imports. Reading this decodes no instructions, so it is cheap enough for every module.

use super::calls::captures_without_arguments;
use super::file::chunks::{Atoms, BeamError, Chunks, literal_table, table};
use super::roles::Roles;
use super::symbols::{Symbol, Symbols};
use crate::libraries::{CallSet, FunctionSet, LIBRARIES, ModuleSet};
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    pub module: String,
    /// This is empty if the module was stripped of its attributes.
    pub behaviours: BTreeSet<String>,
    pub(crate) roles: Roles,
    /// Each row has the atoms of a module and a function, and an arity.
    imports: Vec<[u32; 3]>,
    /// The references of the form `fun M:F/0`, which count as imports.
    captures: Vec<FunctionId>,
    /// The atoms in the module's literals that could name a module or a function.
    names_in_literals: BTreeSet<String>,
    /// Each row has the atom of a function, its arity and its label.
    exports: Vec<[u32; 3]>,
    atoms: Atoms,
}

impl Interface {
    pub(super) fn of(chunks: &Chunks<'_>, atoms: Atoms) -> Result<Self, BeamError> {
        // A module whose literals are corrupt is reported when its code is read.
        let literals = literal_table(chunks).unwrap_or_default();
        let captures = Vec::from_iter(captures_without_arguments(&literals));
        let mut names = BTreeSet::from_iter(external::names(&literals));
        // The search for names skips unusual ones such as `'shop-tax'`, but the call graph needs every callee's module.
        names.extend(captures.iter().map(|capture| capture.module.as_str()));
        let names_in_literals = names.into_iter().map(str::to_owned).collect();
        let mut interface = Self {
            module: atoms.get(1).ok_or(BeamError("no module name"))?.to_owned(),
            behaviours: behaviours(chunks),
            roles: Roles::default(),
            imports: table(chunks.get(b"ImpT")),
            captures,
            names_in_literals,
            exports: table(chunks.get(b"ExpT")),
            atoms,
        };
        interface.roles = Roles::of(&Vec::from_iter(interface.export_names()));
        Ok(interface)
    }

    fn atom(&self, number: u32) -> &str {
        self.atoms.get(number.into()).unwrap_or_default()
    }

    /// The functions of other modules that the module calls by name: module, name and arity.
    pub fn imports(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let imports = self
            .imports
            .iter()
            .map(|&[module, name, arity]| (self.atom(module), self.atom(name), arity.into()));
        imports.chain(self.captures.iter().map(|one| (one.module.as_str(), one.name.as_str(), one.arity)))
    }

    pub(crate) fn calls_one_of(&self, calls: &CallSet) -> bool {
        self.imports().any(|(module, name, arity)| calls.matches(module, name, arity))
    }

    /// Whether the module calls the function with this name in one of these modules.
    pub(crate) fn calls_in(&self, modules: &ModuleSet, function: &str) -> bool {
        self.imports().any(|(module, name, _)| name == function && modules.contains(module))
    }

    /// The name and the arity of each export.
    pub(crate) fn export_names(&self) -> impl Iterator<Item = (&str, u64)> {
        self.exports.iter().map(|&[name, arity, _label]| (self.atom(name), arity.into()))
    }

    pub(crate) fn exported(&self) -> impl Iterator<Item = FunctionId> {
        self.export_names().map(|(name, arity)| FunctionId::new(&self.module, name, arity))
    }

    pub(crate) fn exported_symbols(&self, symbols: &mut Symbols) -> Vec<Symbol> {
        self.export_names().map(|(name, arity)| symbols.symbol(&self.module, name, arity)).collect()
    }

    #[must_use]
    pub fn exports(&self, name: &str, arity: u64) -> bool {
        self.exports.iter().any(|export| u64::from(export[1]) == arity && self.atom(export[0]) == name)
    }

    /// Whether the module exports a function of this name, with any arity.
    pub(crate) fn exports_name(&self, name: &str) -> bool {
        self.export_names().any(|(exported, _)| exported == name)
    }

    pub(crate) fn exports_one_of(&self, functions: &FunctionSet) -> bool {
        self.export_names().any(|(name, arity)| functions.matches(name, arity))
    }

    /// Whether the module's instructions contain this atom. Literals are not searched.
    pub(crate) fn mentions(&self, atom: &str) -> bool {
        self.atoms.contains(atom)
    }

    /// Whether the module's instructions or its literals contain this name of a module or a function.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.names_in_literals.contains(name) || self.mentions(name)
    }

    /// Every module and function that the module could refer to, in instructions or in literals.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.atoms.all().chain(self.names_in_literals.iter().map(String::as_str))
    }

    pub(crate) fn has_behaviour(&self, behaviours: &ModuleSet) -> bool {
        behaviours.iter().any(|behaviour| self.behaviours.contains(behaviour))
    }

    /// Whether the module has one of these behaviours or starts one. That also shows in a module without attributes.
    fn has_or_starts(&self, behaviours: &ModuleSet) -> bool {
        self.has_behaviour(behaviours) || self.calls_in(behaviours, "start_link")
    }

    #[must_use]
    pub fn loads_nif(&self) -> bool {
        self.imports().any(|(module, name, _)| module == "erlang" && name == "load_nif")
    }

    /// Whether a supervisor can start the module.
    #[must_use]
    pub fn can_be_child(&self) -> bool {
        self.exports_one_of(&LIBRARIES.callbacks.of_children)
    }

    /// Whether the module's processes can convert their state.
    #[must_use]
    pub fn has_code_change(&self) -> bool {
        self.exports_one_of(&LIBRARIES.callbacks.converting)
    }

    #[must_use]
    pub fn is_supervisor(&self) -> bool {
        self.has_behaviour(&LIBRARIES.behaviours.supervisors)
    }

    #[must_use]
    pub fn is_application(&self) -> bool {
        self.has_behaviour(&LIBRARIES.behaviours.applications)
    }

    /// Whether the module is a supervisor, or starts one.
    pub(crate) fn supervises(&self) -> bool {
        self.has_or_starts(&LIBRARIES.behaviours.supervisors)
    }

    /// Whether the module is a `gen_event` handler or a GenStage, whose process the VM attributes to another module.
    pub(crate) fn is_hosted(&self) -> bool {
        let behaviours = &LIBRARIES.behaviours;
        if !self.exports("init", 1) || !self.exports_one_of(&LIBRARIES.callbacks.of_hosted_modules) {
            return false;
        }
        // A server's client functions may have any name.
        !self.has_or_starts(&behaviours.plain_servers) || self.has_behaviour(&behaviours.event_handlers)
    }

    /// Whether the module is a generic server that keeps running once started, so that the VM shows whether it is in use.
    pub(crate) fn is_lasting_server(&self) -> bool {
        let is_server = self.calls_in(&LIBRARIES.behaviours.servers, "start_link") && self.exports("init", 1);
        let may_exit = self.mentions("ignore") || self.mentions("normal");
        is_server && !may_exit
    }
}

fn behaviours(chunks: &Chunks<'_>) -> BTreeSet<String> {
    let mut behaviours = BTreeSet::new();
    // Release tools strip the attributes, so every rule also works without them.
    let Some(Ok(Term::List(attributes))) = chunks.get(b"Attr").map(|content| external::decode(content))
    else {
        return behaviours;
    };
    for attribute in &attributes {
        if let Some([name, Term::List(modules)]) = attribute.as_tuple()
            && matches!(name.as_atom(), Some("behaviour" | "behavior"))
        {
            behaviours.extend(modules.iter().filter_map(Term::as_atom).map(str::to_owned));
        }
    }
    behaviours
}
