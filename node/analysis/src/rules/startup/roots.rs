//! The call graph of a release, from changed functions up to the callbacks that reach them.

use crate::beam::{BySymbol, Calls, FunctionId, Interface, Symbol, reachable, source_name};
use crate::diff::applications::resource;
use crate::releases::program::Program;
use relupd_release::info::{ReleaseError, elixir_providers};
use relupd_release::terms::consult_one;
use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::successors;
use std::rc::Rc;

/// A module that exports one of these is the callback module of a process.
const PROCESS_CALLBACKS: [&str; 6] =
    ["start_link", "child_spec", "handle_call", "handle_cast", "handle_info", "callback_mode"];

/// What follows `handle_` in the callbacks of OTP, Phoenix and GenStage. They are entries even if code calls them too.
const HANDLERS: [&str; 13] = [
    "async", "batch", "call", "cast", "continue", "demand", "event", "events", "in", "info", "message",
    "out", "params",
];

/// The names in [`Graph::root`].
const ROOT_NAMES: [&str; 11] = [
    "start",
    "start_phase",
    "load",
    "child_spec",
    "__sockets__",
    "start_link",
    "callback_mode",
    "init",
    "handle_continue",
    "mount",
    "on_mount",
];

/// Most functions have one or two.
type Callers = SmallVec<[Symbol; 2]>;

/// Why a function runs only when something starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Root {
    /// An application's `start/2`, or something that evaluates the configuration.
    Boot,
    /// A supervisor keeps the result, also when it restarts the child.
    ChildSpec,
    Supervisor,
    Process,
    /// A LiveView runs it again when its client rejoins.
    Mount,
}

/// The functions from which changed functions are reached, up to the first root on each path.
#[derive(Default)]
pub(crate) struct Ancestors<'c> {
    changed: Vec<(Symbol, &'c FunctionId)>,
    callees: BySymbol<Symbol>,
    pub(crate) roots: BTreeMap<FunctionId, (Symbol, Root)>,
    /// Functions that are called again and again: callbacks, loops, and exports without a known caller.
    pub(crate) entries: Vec<Symbol>,
}

impl<'c> Ancestors<'c> {
    /// These functions, and those on their way to a changed one.
    pub(crate) fn below(&self, from: impl IntoIterator<Item = Symbol>) -> BTreeSet<Symbol> {
        reachable(from, |function| self.callees.get(function).iter().copied())
    }

    /// The changed functions that these reach.
    pub(crate) fn changed_below(&self, from: impl IntoIterator<Item = Symbol>) -> BTreeSet<&'c FunctionId> {
        let reached = self.below(from);
        self.changed
            .iter()
            .filter(|(symbol, _)| reached.contains(symbol))
            .map(|(_, function)| *function)
            .collect()
    }

    /// The changed functions that a root reaches, each with a shortest call path from the root.
    pub(crate) fn paths_from(&self, root: Symbol) -> BTreeMap<&'c FunctionId, Vec<Symbol>> {
        let (mut callers, mut next) = (FxHashMap::from_iter([(root, None)]), VecDeque::from([root]));
        while let Some(caller) = next.pop_front() {
            for &callee in self.callees.get(caller) {
                callers.entry(callee).or_insert_with(|| {
                    next.push_back(callee);
                    Some(caller)
                });
            }
        }
        let path = |to| Vec::from_iter(successors(Some(to), |one| callers[one])).into_iter().rev().collect();
        let reached = self.changed.iter().filter(|(symbol, _)| callers.contains_key(symbol));
        reached.map(|&(symbol, function)| (function, path(symbol))).collect()
    }
}

pub(crate) struct Graph<'g, 'p, 'r> {
    program: &'g Program<'p, 'r>,
    pub(crate) interfaces: BTreeMap<&'p str, Rc<Interface>>,
    applications: BTreeSet<String>,
    providers: Vec<String>,
    configuration: String,
    runtime_configuration: String,
    /// The modules that call each function from outside its module.
    importers: BySymbol<&'p str>,
    /// Filled module by module, because most modules never reach a changed function.
    callers: BySymbol<Symbol>,
    /// By module: those that may start one of its functions by name.
    namers: FxHashMap<String, Vec<&'p str>>,
    /// The modules in `callers`.
    decoded: FxHashMap<String, Rc<Calls>>,
}

impl<'g, 'p, 'r> Graph<'g, 'p, 'r> {
    pub(crate) fn of(program: &'g Program<'p, 'r>) -> Result<Self, ReleaseError> {
        let (mut interfaces, mut importers) = (BTreeMap::new(), BySymbol::default());
        for &module in program.modules.keys() {
            let Some(interface) = program.interface(module)? else { continue };
            for (other, name, arity) in interface.imports() {
                importers.push(program.files.symbols.borrow_mut().of(other, name, arity), module);
            }
            interfaces.insert(module, interface);
        }
        let mut applications = BTreeSet::new();
        for application in &program.info.applications {
            let resource = resource(program, application)?;
            let module = resource.get("mod").and_then(|start| start.as_tuple()?.first()?.as_atom());
            applications.extend(module.map(str::to_owned));
        }
        let configuration = program.own_file("sys.config")?.unwrap_or_default();
        let runtime_configuration = program.own_file("runtime.exs")?.unwrap_or_default();
        Ok(Self {
            program,
            interfaces,
            applications,
            providers: consult_one(&configuration).iter().flat_map(elixir_providers).collect(),
            configuration: String::from_utf8_lossy(&configuration).into_owned(),
            runtime_configuration: String::from_utf8_lossy(&runtime_configuration).into_owned(),
            importers,
            callers: BySymbol::default(),
            namers: FxHashMap::default(),
            decoded: FxHashMap::default(),
        })
    }

    pub(crate) fn ancestors<'c>(
        &mut self,
        changed: impl IntoIterator<Item = &'c FunctionId>,
    ) -> Result<Ancestors<'c>, ReleaseError> {
        let symbols = &self.program.files.symbols;
        let changed = Vec::from_iter(changed.into_iter().map(|one| (symbols.borrow_mut().of_id(one), one)));
        let mut next = Vec::from_iter(changed.iter().map(|(symbol, _)| *symbol));
        let (mut found, mut seen) = (Ancestors { changed, ..Ancestors::default() }, FxHashSet::default());
        let mut function = FunctionId::new("", "", 0);
        while let Some(symbol) = next.pop() {
            if !seen.insert(symbol) {
                continue;
            }
            symbols.borrow().copy_id(symbol, &mut function);
            if let Some(root) = self.root(&function)? {
                found.roots.insert(function.clone(), (symbol, root));
                continue;
            }
            if self.decode(&function.module)?.is_loop(symbol) {
                found.entries.push(symbol);
                continue;
            }
            let mut callers = self.used_callers(symbol)?;
            if callers.is_empty() && self.exporter(&function).is_some() {
                if self.starts_a_supervisor(&function.module, symbol)? {
                    found.roots.insert(function.clone(), (symbol, Root::Supervisor));
                    continue;
                }
                callers = Callers::from_vec(self.starters(&function)?);
            }
            if (callers.is_empty() || is_handler(&function)) && self.exporter(&function).is_some() {
                found.entries.push(symbol);
            }
            for caller in callers {
                found.callees.push(caller, symbol);
                next.push(caller);
            }
        }
        Ok(found)
    }

    /// Whether the configuration may name this module.
    pub(crate) fn is_configured(&self, module: &str) -> bool {
        self.configuration.contains(module) || self.runtime_configuration.contains(source_name(module))
    }

    /// Whether the configuration may name this function, as in `{M, F, A}` or `&M.f/1`.
    pub(crate) fn is_configured_function(&self, function: &FunctionId) -> bool {
        let alias = function.module.rsplit('.').next().unwrap_or_default();
        let is_named_next = |rest: &str| {
            let rest = rest.trim_start_matches(['\'', ',', ':', '.', ' ', '\n', '\t']);
            rest.strip_prefix(&function.name).is_some_and(|after| after.starts_with(['\'', ',', '}', '/']))
        };
        self.configuration.split(&function.module).skip(1).any(is_named_next)
            || self.runtime_configuration.split(alias).skip(1).any(is_named_next)
    }

    /// The modules that call one of this module's functions, and those that it calls.
    pub(crate) fn neighbors(&self, module: &str) -> BTreeSet<&str> {
        let Some(interface) = self.interfaces.get(module) else { return BTreeSet::new() };
        let callees = interface.imports().map(|(callee, ..)| callee);
        let mut all = self.importers_of(module);
        all.extend(callees.filter(|callee| self.interfaces.contains_key(callee)));
        all
    }

    /// The modules that call one of this module's functions.
    pub(crate) fn importers_of(&self, module: &str) -> BTreeSet<&str> {
        let mut symbols = self.program.files.symbols.borrow_mut();
        let exports = self.interfaces.get(module).into_iter().flat_map(|interface| interface.exported());
        exports.flat_map(|function| self.importers.get(symbols.of_id(&function))).copied().collect()
    }

    /// The functions that start this one by name. Few modules can, so only those are decoded.
    fn starters(
        &mut self,
        FunctionId { module, name, .. }: &FunctionId,
    ) -> Result<Vec<Symbol>, ReleaseError> {
        let (interfaces, mut starters) = (&self.interfaces, Vec::new());
        let namers = self.namers.entry(module.clone()).or_insert_with(|| {
            interfaces
                .iter()
                .filter(|(_, interface)| interface.may_start(module))
                .map(|(namer, _)| *namer)
                .collect()
        });
        for namer in namers {
            for (function, body) in &self.program.bodies(namer)?.functions {
                if body.starts.iter().any(|started| (&started.0, &started.1) == (module, name)) {
                    starters.push(self.program.files.symbols.borrow_mut().of_id(function));
                }
            }
        }
        Ok(starters)
    }

    fn starts_a_supervisor(&mut self, module: &str, function: Symbol) -> Result<bool, ReleaseError> {
        let (calls, symbols) = (self.decode(module)?, self.program.files.symbols.borrow());
        let is_it = |callee: FunctionId| {
            callee.name == "start_link" && ["supervisor", "Elixir.Supervisor"].contains(&&*callee.module)
        };
        Ok(calls.of_function(function).any(|callee| is_it(symbols.id(callee))))
    }

    /// The other arities that Elixir generates for default arguments are often unused.
    fn used_callers(&mut self, function: Symbol) -> Result<Callers, ReleaseError> {
        let symbols = &self.program.files.symbols;
        let is_variant = |caller: &Symbol| symbols.borrow().have_one_name(*caller, function);
        let callers = self.callers(function)?;
        if callers.iter().all(is_variant) {
            return Ok(callers);
        }
        let mut used = Callers::new();
        for caller in callers {
            if !is_variant(&caller) || !self.callers(caller)?.is_empty() {
                used.push(caller);
            }
        }
        Ok(used)
    }

    /// The function's own module must be decoded.
    fn callers(&mut self, function: Symbol) -> Result<Callers, ReleaseError> {
        for module in SmallVec::<[&'p str; 2]>::from_slice(self.importers.get(function)) {
            self.decode(module)?;
        }
        Ok(Callers::from_slice(self.callers.get(function)))
    }

    fn decode(&mut self, module: &str) -> Result<Rc<Calls>, ReleaseError> {
        if let Some(calls) = self.decoded.get(module) {
            return Ok(Rc::clone(calls));
        }
        let calls = self.program.calls(module)?;
        for (caller, callees) in &calls.callees {
            for callee in callees.iter().filter(|callee| *callee != caller) {
                self.callers.push(*callee, *caller);
            }
        }
        self.decoded.insert(module.to_owned(), Rc::clone(&calls));
        Ok(calls)
    }

    /// The function's module, if that exports it.
    fn exporter(&self, function: &FunctionId) -> Option<&Rc<Interface>> {
        self.interfaces
            .get(function.module.as_str())
            .filter(|one| one.exports(&function.name, function.arity))
    }

    fn root(&self, function: &FunctionId) -> Result<Option<Root>, ReleaseError> {
        // Most functions are ruled out by their name alone.
        if !ROOT_NAMES.contains(&function.name.as_str())
            && !self.runtime_configuration.contains(&function.name)
        {
            return Ok(None);
        }
        let Some(module) = self.exporter(function) else { return Ok(None) };
        let process = if module.supervises() { Root::Supervisor } else { Root::Process };
        let is_process = module.supervises() || module.is_hosted() || module.exports_any(&PROCESS_CALLBACKS);
        let name = function.to_string();
        let call = name.rsplit_once('/').map_or(name.as_str(), |(call, _arity)| call);
        Ok(match (function.name.as_str(), function.arity) {
            ("start", 2) | ("start_phase", 3) if self.applications.contains(&function.module) => {
                Some(Root::Boot)
            }
            ("load", 2) if self.providers.iter().any(|provider| call == format!("{provider}.load")) => {
                Some(Root::Boot)
            }
            _ if self.runtime_configuration.contains(&format!("{}(", as_aliased(call))) => Some(Root::Boot),
            ("child_spec", _) | ("__sockets__", 0) => Some(Root::ChildSpec),
            ("start_link", _) | ("callback_mode", 0) => Some(process),
            ("init", arity) if is_process && (arity == 1 || module.exports_any(&["start_link"])) => {
                Some(process)
            }
            ("handle_continue", 2) if self.mentions(&function.module, "init", "continue")? => {
                Some(Root::Process)
            }
            ("mount", 1 | 3) if module.exports("__live__", 0) => Some(Root::Mount),
            ("on_mount", 4) => Some(Root::Mount),
            _ => None,
        })
    }

    fn mentions(&self, module: &str, function: &str, atom: &str) -> Result<bool, ReleaseError> {
        let bodies = self.program.bodies(module)?;
        Ok(bodies.functions.iter().any(|(id, body)| id.name == function && body.atoms.contains(atom)))
    }

    /// The modules that a boot starts or initializes, as far as the code shows. Their processes may have exited since.
    pub(crate) fn started_at_boot(&self) -> Result<BTreeSet<String>, ReleaseError> {
        let mut next: Vec<_> =
            self.applications.iter().map(|module| FunctionId::new(module, "start", 2)).collect();
        let (mut seen, mut started) = (BTreeSet::new(), BTreeSet::new());
        while let Some(function) = next.pop() {
            let Some(module) = self.interfaces.get(function.module.as_str()) else { continue };
            let root = self.root(&function)?;
            // Code that names a server may only pass it to a supervisor as a template.
            let is_counted = module.is_lasting_server();
            started.extend(root.filter(|_| !is_counted).map(|_| function.module.clone()));
            let (calls, symbols) = (self.program.calls(&function.module)?, &self.program.files.symbols);
            let symbol = symbols.borrow_mut().of_id(&function);
            if root == Some(Root::Process) || calls.is_loop(symbol) || !seen.insert(symbol) {
                continue;
            }
            next.extend(calls.of_function(symbol).map(|callee| symbols.borrow().id(callee)));
            next.extend(module.exported().filter(|one| root == Some(Root::Supervisor) && one.name == "init"));
            let bodies = self.program.bodies(&function.module)?;
            // Such a supervisor names a template for children, and starts none.
            let body =
                bodies.functions.get(&function).filter(|body| !body.atoms.contains("simple_one_for_one"));
            for (other, name) in body.iter().flat_map(|body| &body.starts) {
                let Some(interface) =
                    self.interfaces.get(other.as_str()).filter(|one| !one.is_lasting_server())
                else {
                    continue;
                };
                next.extend(interface.exported().filter(|one| one.name == *name));
                started.insert(other.clone());
            }
            let named = body
                .into_iter()
                .flat_map(|body| &body.atoms)
                .filter_map(|atom| self.interfaces.get(atom.as_str()));
            let is_start = |one: &FunctionId| ["child_spec", "start_link"].contains(&one.name.as_str());
            next.extend(named.flat_map(|child| child.exported().filter(is_start)));
        }
        Ok(started)
    }
}

fn is_handler(function: &FunctionId) -> bool {
    function.name.strip_prefix("handle_").is_some_and(|what| HANDLERS.contains(&what))
}

/// `Defaults.size` for `Shop.Defaults.size`, which is how a script with an alias calls it.
fn as_aliased(call: &str) -> &str {
    call.rmatch_indices('.').nth(1).map_or(call, |(at, _)| &call[at + 1..])
}
