//! The call graph of a release, from changed functions up to the callbacks that reach them.

use super::environment::resource;
use super::program::Program;
use crate::beam::{FunctionId, Interface, reachable};
use crate::info::{ReleaseError, elixir_providers};
use crate::terms::consult_one;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

/// A module that exports one of these is the callback module of a process.
const PROCESS_CALLBACKS: [&str; 6] =
    ["start_link", "child_spec", "handle_call", "handle_cast", "handle_info", "callback_mode"];

/// Why a function runs only when something starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Root {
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
pub(super) struct Ancestors {
    callees: BTreeMap<FunctionId, Vec<FunctionId>>,
    pub(super) roots: BTreeMap<FunctionId, Root>,
    /// Functions that are called again and again: callbacks, loops, and exports without a known caller.
    pub(super) entries: Vec<FunctionId>,
}

impl Ancestors {
    /// These functions, and the ancestors that they call.
    pub(super) fn below<'a>(
        &'a self,
        from: impl IntoIterator<Item = &'a FunctionId>,
    ) -> BTreeSet<&'a FunctionId> {
        reachable(from, |function| self.callees.get(function).into_iter().flatten())
    }
}

pub(super) struct Graph<'g, 'p, 'r> {
    program: &'g Program<'p, 'r>,
    pub(super) interfaces: BTreeMap<&'p str, Rc<Interface>>,
    applications: BTreeSet<String>,
    providers: Vec<String>,
    runtime_configuration: String,
    /// The modules that call each function from outside its module.
    importers: HashMap<FunctionId, Vec<&'p str>>,
    /// Filled module by module, because most modules never reach a changed function.
    callers: HashMap<FunctionId, Vec<FunctionId>>,
    decoded: BTreeSet<String>,
}

impl<'g, 'p, 'r> Graph<'g, 'p, 'r> {
    pub(super) fn of(program: &'g Program<'p, 'r>) -> Result<Self, ReleaseError> {
        let (mut interfaces, mut importers) = (BTreeMap::new(), HashMap::<_, Vec<_>>::new());
        for &module in program.modules.keys() {
            let Some(interface) = program.interface(module)? else { continue };
            for import in
                interface.imports.iter().filter(|one| program.modules.contains_key(one.module.as_str()))
            {
                importers.entry(import.clone()).or_default().push(module);
            }
            interfaces.insert(module, interface);
        }
        let mut applications = BTreeSet::new();
        for application in &program.info.applications {
            let resource = resource(program, application)?;
            let module = resource.get("mod").and_then(|start| start.as_tuple()?.first()?.as_atom());
            applications.extend(module.map(str::to_owned));
        }
        let configuration = consult_one(&program.own_file("sys.config")?.unwrap_or_default());
        let runtime_configuration = program.own_file("runtime.exs")?.unwrap_or_default();
        Ok(Self {
            program,
            interfaces,
            applications,
            providers: configuration.iter().flat_map(elixir_providers).collect(),
            runtime_configuration: String::from_utf8_lossy(&runtime_configuration).into_owned(),
            importers,
            callers: HashMap::new(),
            decoded: BTreeSet::new(),
        })
    }

    pub(super) fn ancestors(
        &mut self,
        changed: impl IntoIterator<Item = FunctionId>,
    ) -> Result<Ancestors, ReleaseError> {
        let (mut found, mut seen, mut next) =
            (Ancestors::default(), BTreeSet::new(), Vec::from_iter(changed));
        while let Some(function) = next.pop() {
            if !seen.insert(function.clone()) {
                continue;
            }
            if let Some(root) = self.root(&function)? {
                found.roots.insert(function, root);
                continue;
            }
            if self.program.calls(&function.module)?.is_loop(&function) {
                found.entries.push(function);
                continue;
            }
            let callers = self.callers(&function)?;
            // The other arities that Elixir generates for default arguments are often unused.
            let callers: Vec<_> = match callers.iter().any(|caller| !is_variant(caller, &function)) {
                true => self.without_unused_variants(callers, &function)?,
                false => callers,
            };
            if self.is_exported(&function) && (callers.is_empty() || function.name.starts_with("handle_")) {
                found.entries.push(function.clone());
            }
            for caller in callers {
                found.callees.entry(caller.clone()).or_default().push(function.clone());
                next.push(caller);
            }
        }
        Ok(found)
    }

    fn without_unused_variants(
        &mut self,
        callers: Vec<FunctionId>,
        function: &FunctionId,
    ) -> Result<Vec<FunctionId>, ReleaseError> {
        let mut used = Vec::new();
        for caller in callers {
            if !is_variant(&caller, function) || !self.callers(&caller)?.is_empty() {
                used.push(caller);
            }
        }
        Ok(used)
    }

    fn callers(&mut self, function: &FunctionId) -> Result<Vec<FunctionId>, ReleaseError> {
        let importers = self.importers.get(function).cloned().unwrap_or_default();
        for module in importers.into_iter().chain([function.module.as_str()]) {
            if self.decoded.contains(module) {
                continue;
            }
            self.decoded.insert(module.to_owned());
            for (caller, callees) in &self.program.calls(module)?.callees {
                let is_own = |callee: &&FunctionId| self.interfaces.contains_key(callee.module.as_str());
                for callee in callees.iter().filter(is_own).filter(|callee| *callee != caller) {
                    self.callers.entry(callee.clone()).or_default().push(caller.clone());
                }
            }
        }
        Ok(self.callers.get(function).cloned().unwrap_or_default())
    }

    fn is_exported(&self, function: &FunctionId) -> bool {
        self.interfaces
            .get(function.module.as_str())
            .is_some_and(|one| one.exports(&function.name, function.arity))
    }

    fn root(&self, function: &FunctionId) -> Result<Option<Root>, ReleaseError> {
        let module = self.interfaces.get(function.module.as_str());
        let Some(module) = module.filter(|_| self.is_exported(function)) else { return Ok(None) };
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
            _ if self.runtime_configuration.contains(&format!("{call}(")) => Some(Root::Boot),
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
    pub(super) fn started_at_boot(&self) -> Result<BTreeSet<String>, ReleaseError> {
        let mut next: Vec<_> =
            self.applications.iter().map(|module| FunctionId::new(module, "start", 2)).collect();
        let (mut seen, mut started) = (BTreeSet::new(), BTreeSet::new());
        while let Some(function) = next.pop() {
            let Some(module) = self.interfaces.get(function.module.as_str()) else { continue };
            let root = self.root(&function)?;
            // Code that names a server may only pass it to a supervisor as a template.
            let is_counted = module.is_lasting_server();
            started.extend(root.filter(|_| !is_counted).map(|_| function.module.clone()));
            let calls = self.program.calls(&function.module)?;
            if root == Some(Root::Process) || calls.is_loop(&function) || !seen.insert(function.clone()) {
                continue;
            }
            next.extend(calls.callees.get(&function).into_iter().flatten().cloned());
            next.extend(module.exported().filter(|one| root == Some(Root::Supervisor) && one.name == "init"));
            let bodies = self.program.bodies(&function.module)?;
            // Such a supervisor names a template for children, and starts none.
            let body =
                bodies.functions.get(&function).filter(|body| !body.atoms.contains("simple_one_for_one"));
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

fn is_variant(one: &FunctionId, other: &FunctionId) -> bool {
    one.module == other.module && one.name == other.name
}
