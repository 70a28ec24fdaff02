//! What a module exports and imports. Reading this decodes no instructions, so it is cheap enough for every module.

use super::calls::thunks;
use super::chunks::{Atoms, BeamError, Chunks, literal_table, table};
use super::symbols::{Symbol, Symbols};
use relupd_release::function::FunctionId;
use relupd_release::terms::{Term, external};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    pub module: String,
    /// Empty if the module was stripped of its attributes.
    pub behaviours: BTreeSet<String>,
    /// The atoms of a module and a function, and an arity.
    imports: Vec<[u32; 3]>,
    thunks: Vec<FunctionId>,
    /// The atoms in its literals that could name a module or a function.
    in_literals: BTreeSet<String>,
    /// The atom of a function, its arity and its label.
    exports: Vec<[u32; 3]>,
    atoms: Atoms,
}

impl Interface {
    pub(super) fn of(chunks: &Chunks<'_>, atoms: Atoms) -> Result<Self, BeamError> {
        let literals = literal_table(chunks).unwrap_or_default();
        Ok(Self {
            module: atoms.get(1).ok_or(BeamError("no module name"))?.to_owned(),
            behaviours: behaviours(chunks),
            imports: table(chunks.get(b"ImpT")),
            thunks: thunks(&literals).collect(),
            in_literals: BTreeSet::from_iter(external::names(&literals))
                .into_iter()
                .map(str::to_owned)
                .collect(),
            exports: table(chunks.get(b"ExpT")),
            atoms,
        })
    }

    /// The functions of other modules that it calls by name: module, name and arity.
    pub fn imports(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let imports = self
            .imports
            .iter()
            .map(|&[module, name, arity]| (self.atom(module), self.atom(name), arity.into()));
        imports.chain(self.thunks.iter().map(|one| (one.module.as_str(), one.name.as_str(), one.arity)))
    }

    #[must_use]
    pub fn exports(&self, name: &str, arity: u64) -> bool {
        self.exports.iter().any(|export| u64::from(export[1]) == arity && self.atom(export[0]) == name)
    }

    pub(crate) fn exports_any(&self, names: &[&str]) -> bool {
        self.exports.iter().any(|export| names.contains(&self.atom(export[0])))
    }

    pub(crate) fn exported(&self) -> impl Iterator<Item = FunctionId> {
        self.exports
            .iter()
            .map(|&[name, arity, _]| FunctionId::new(&self.module, self.atom(name), arity.into()))
    }

    pub(crate) fn exported_symbols(&self, symbols: &mut Symbols) -> impl Iterator<Item = Symbol> {
        self.exports.iter().map(|&[name, arity, _]| symbols.of(&self.module, self.atom(name), arity.into()))
    }

    pub(crate) fn calls(&self, module: &str, name: &str) -> bool {
        self.imports.iter().any(|import| self.atom(import[0]) == module && self.atom(import[1]) == name)
            || self.thunks.iter().any(|one| one.module == module && one.name == name)
    }

    fn atom(&self, number: u32) -> &str {
        self.atoms.get(number).unwrap_or_default()
    }

    /// Whether its instructions contain this atom. Literals are not searched.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.atoms.contains(name)
    }

    /// Every module and function that it could refer to, in instructions or in literals.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.atoms.all().chain(self.in_literals.iter().map(String::as_str))
    }

    /// Whether it may start a function of this module by name.
    pub(crate) fn may_start(&self, module: &str) -> bool {
        self.in_literals.contains(module) || self.mentions(module)
    }

    #[must_use]
    pub fn loads_nif(&self) -> bool {
        self.calls("erlang", "load_nif")
    }

    /// Whether a supervisor can start it.
    #[must_use]
    pub fn can_be_child(&self) -> bool {
        self.exports_any(&["start_link", "child_spec"])
    }

    /// Whether its processes can convert their state.
    #[must_use]
    pub fn has_code_change(&self) -> bool {
        self.exports_any(&["code_change", "system_code_change"])
    }

    /// Whether it is a `gen_event` handler or a GenStage, whose process the VM attributes to another module.
    pub(crate) fn is_hosted(&self) -> bool {
        // A server's client functions may have any name.
        let is_server = ["gen_server", "Elixir.GenServer"]
            .iter()
            .any(|name| self.behaviours.contains(*name) || self.calls(name, "start_link"));
        self.exports("init", 1)
            && (!is_server || self.behaviours.contains("gen_event"))
            && [("handle_event", 2), ("handle_events", 3), ("handle_demand", 2)]
                .iter()
                .any(|(name, arity)| self.exports(name, *arity))
    }

    /// Whether it is a generic server that keeps running once started, so that the VM shows whether it is in use.
    pub(crate) fn is_lasting_server(&self) -> bool {
        let is_server = ["gen_server", "gen_statem", "Elixir.GenServer"]
            .iter()
            .any(|module| self.calls(module, "start_link"));
        is_server && self.exports("init", 1) && !self.mentions("ignore") && !self.mentions("normal")
    }

    /// Whether it is a supervisor, in Erlang or Elixir.
    #[must_use]
    pub fn is_supervisor(&self) -> bool {
        ["supervisor", "Elixir.Supervisor"].iter().any(|name| self.behaviours.contains(*name))
    }

    /// Whether it is an application callback module, in Erlang or Elixir.
    #[must_use]
    pub fn is_application(&self) -> bool {
        ["application", "Elixir.Application"].iter().any(|name| self.behaviours.contains(*name))
    }

    /// Whether it is a supervisor or starts one. This also holds for a module without attributes.
    pub(crate) fn supervises(&self) -> bool {
        let starts = |module| self.calls(module, "start_link");
        self.is_supervisor() || starts("supervisor") || starts("Elixir.Supervisor")
    }
}

fn behaviours(chunks: &Chunks<'_>) -> BTreeSet<String> {
    let attributes = chunks.get(b"Attr").and_then(|content| external::decode(content).ok());
    let mut behaviours = BTreeSet::new();
    for attribute in attributes.iter().filter_map(Term::as_list).flatten() {
        if let Some([name, values]) = attribute.as_tuple()
            && matches!(name.as_atom(), Some("behaviour" | "behavior"))
        {
            behaviours
                .extend(values.as_list().into_iter().flatten().filter_map(Term::as_atom).map(str::to_owned));
        }
    }
    behaviours
}
