//! Finds the affected functions, by walking up to everything that may get the result of a changed one.

use super::affected::{Affected, Notes, Sources, Way};
use super::clauses;
use super::code::Code;
use super::inert;
use super::messages;
use super::processes::{Role, keeps_state, role};
use crate::beam::{Interface, Name, Site, Symbol, Target, Trace};
use crate::graph::{Ancestors, Edge, Via};
use crate::libraries::{Effect, LIBRARIES};
use relupd_release::function::{FunctionId, vm_name};
use rustc_hash::FxHashMap;
use std::mem;

/// `receivers` are the functions that get a tainted value as a message, each with the way from an affected function to the sender.
pub(super) fn find<'a>(code: &'a Code<'a>, receivers: &[(Symbol, Way)]) -> Affected<'a> {
    let starts = Vec::from_iter(code.changed.iter().copied().chain(code.file_readers));
    let followed = starts.iter().filter(|function| !is_skipped_start(code, function));
    let mut functions = Ancestors::starting_at(followed.map(|function| code.symbol(function)));
    let mut walk = Walk {
        code,
        notes: Notes::default(),
        modules: FxHashMap::default(),
        spawning_modules: FxHashMap::default(),
        requests: Vec::new(),
    };
    for start in starts.into_iter().map(|function| code.symbol(function)) {
        if let Some(module) = walk.module_of(start) {
            walk.notes.by_module.entry(module.name).or_default().push(start);
        }
    }
    // What a call through a variable reaches depends on all that is affected so far.
    while !functions.is_finished() {
        functions.walk(|functions, function| walk.add_callers(functions, function));
        walk.add_dynamic_callers(&mut functions);
        walk.add_receivers(&mut functions, receivers);
        walk.add_clients(&mut functions);
    }
    Affected { functions, notes: walk.notes }
}

/// Whether the search leaves out what this function returns, because the record of the boot can answer for it.
fn is_skipped_start(code: &Code<'_>, function: &FunctionId) -> bool {
    !code.follows_starts
        && function.is("init", 1)
        && code.analyzed_module(&function.module).and_then(role) == Some(Role::Server)
        && !code.program.bodies(&function.module).below(function).any(|body| body.atoms.contains("continue"))
}

struct Walk<'a> {
    code: &'a Code<'a>,
    notes: Notes<'a>,
    modules: FxHashMap<Name, Option<AnalyzedModule<'a>>>,
    /// Whether each module that the walk has entered starts a process anywhere.
    spawning_modules: FxHashMap<Name, bool>,
    /// The edges from clients to affected callbacks that are not known to affect those clients yet.
    requests: Vec<Edge>,
}

/// What is true of all functions of a module, and too slow to find out for each.
#[derive(Clone, Copy)]
struct AnalyzedModule<'a> {
    name: &'a str,
    interface: &'a Interface,
    role: Option<Role>,
}

impl<'a> Walk<'a> {
    /// `None` for a function of a listed library.
    fn module_of(&mut self, function: Symbol) -> Option<AnalyzedModule<'a>> {
        *self.modules.entry(self.code.program.module_number(function)).or_insert_with(|| {
            let name = self.code.program.module_of(function)?;
            let interface = self.code.analyzed_module(name)?;
            Some(AnalyzedModule { name, interface, role: role(interface) })
        })
    }

    fn add(&mut self, functions: &mut Ancestors, caller: Symbol, callee: Symbol) {
        if functions.contains(caller) {
            return;
        }
        if let Some(module) = self.module_of(caller) {
            self.notes.by_module.entry(module.name).or_default().push(caller);
        }
        let only_spawns = self.module_spawns(caller) && self.only_spawns_affected_code(functions, caller);
        if only_spawns || self.ignores_affected_code(functions, caller, callee) {
            self.notes.unaffected_callers.entry(caller).or_insert(callee);
        } else {
            functions.add(caller, self.notes.unaffected_callers.remove(&caller).unwrap_or(callee));
        }
    }

    /// Adds a caller that gets the callee's result without calling it by name. It may use the name of `module` for that.
    fn add_indirect(
        &mut self,
        functions: &mut Ancestors,
        caller: Symbol,
        callee: Symbol,
        module: Option<&str>,
    ) {
        self.notes.indirect.entry(caller).or_default().extend(module.map(str::to_owned));
        self.add(functions, caller, callee);
    }

    fn add_callers(&mut self, functions: &mut Ancestors, callee: Symbol) {
        let module = self.module_of(callee);
        for edge in self.code.graph.edges_to(callee) {
            // Within a listed library, only calls are followed.
            if edge.via == Via::Call {
                self.add(functions, edge.caller, callee);
            } else if let Some(module) = module
                && self.may_get_result(edge, module)
            {
                if edge.via == Via::Message {
                    self.requests.push(edge);
                } else {
                    self.add_indirect(functions, edge.caller, callee, Some(module.name));
                }
            }
        }
        let Some(module) = module else { return };
        let roles = module.interface.roles;
        if roles.has_struct || roles.is_implementation || module.role == Some(Role::Server) {
            self.add_callers_through_structs(functions, callee, module);
            self.add_readers_of_state(functions, callee, module);
        }
    }

    /// Whether a function that does not call one of this module by name may still get its result.
    fn may_get_result(&self, edge: Edge, module: AnalyzedModule<'_>) -> bool {
        let code = self.code;
        let caller = code.function(edge.caller);
        let caller_roles = code.program.interface_of(edge.caller).roles;
        let roles = module.interface.roles;
        // What Phoenix gets from a controller, a template or a connection goes to the client.
        let only_selects_it = caller_roles.is_router || LIBRARIES.phoenix.names_views.contains(&caller);
        if (only_selects_it && roles.responds())
            || (!code.is_analyzed(&caller.module) && roles.is_called_by_phoenix())
            || (module.role == Some(Role::Connection) && edge.via == Via::Callback)
        {
            return false;
        }
        // A controller puts its own name into the `conn`, which makes no action depend on another.
        if roles.is_controller && caller.module == module.name {
            return false;
        }
        // An implementation for a struct affects the users of that struct, and not all users of the protocol.
        if caller_roles.is_protocol {
            return roles.is_implementation
                && module.name.starts_with(&caller.module)
                && self.structs_implemented_by(module.name).is_empty();
        }
        edge.via != Via::Callback || code.is_own(&caller.module) || self.library_may_call_back(edge, module)
    }

    /// Whether a library's function may run a callback of this module, and return its result.
    fn library_may_call_back(&self, edge: Edge, module: AnalyzedModule<'_>) -> bool {
        let code = self.code;
        let Edge { caller, callee, .. } = edge;
        // OTP calls a server's callbacks, although libraries give their own the same names.
        if module.role == Some(Role::Server) && keeps_state(module.interface, &code.function(callee)) {
            return false;
        }
        let is_own_call = |edge: &Edge| code.program.module_of(edge.caller) == Some(module.name);
        let is_callback =
            code.graph.edges_to(callee).iter().filter(|edge| edge.via == Via::Call).all(is_own_call);
        if code.is_analyzed(&code.function(caller).module) {
            return is_callback || !code.program.calls_of(caller).applies_computed_name(caller);
        }
        is_callback && code.graph.is_configured_callback(edge)
    }

    /// The structs that a module may implement a protocol for. It is named after both, as in `Inspect.Shop.Cart`.
    fn structs_implemented_by(&self, implementation: &str) -> Vec<&'a str> {
        let suffixes =
            implementation.match_indices('.').skip(1).map(|(dot, _)| vm_name(&implementation[dot + 1..]));
        suffixes.filter_map(|name| Some(*self.code.analyzed.get_key_value(name.as_str())?.0)).collect()
    }

    /// Adds the calls that Elixir and Ecto make for code that has a struct.
    fn add_callers_through_structs(
        &mut self,
        functions: &mut Ancestors,
        callee: Symbol,
        module: AnalyzedModule<'a>,
    ) {
        let code = self.code;
        let function = code.function(callee);
        let roles = module.interface.roles;
        let is_struct_callback = LIBRARIES.callbacks.of_structs.contains(&function);
        // It is enough to taint a struct where it is made or matched, because it reaches all other code from there.
        let mut structs = Vec::new();
        if roles.has_struct && is_struct_callback {
            structs.push(module.name);
        }
        if roles.is_implementation {
            structs.extend(self.structs_implemented_by(module.name));
        }
        for name in structs {
            // A consolidated protocol names every struct that it is implemented for, and makes none.
            let users = code.graph.users_of(name).into_iter();
            for user in users.filter(|user| !code.program.interface_of(*user).roles.is_protocol) {
                self.add_indirect(functions, user, callee, Some(name));
            }
        }
        if !roles.has_struct || is_struct_callback || !code.graph.is_exported(callee) {
            return;
        }
        // A library can also find a module through its struct, and call any other function of it.
        for applier in code.graph.appliers_of(&function) {
            let user = code.function(applier).module;
            let is_followed =
                code.is_analyzed(&user) || LIBRARIES.callbacks.callers_through_structs.contains(&user);
            if is_followed && !code.program.calls_of(applier).applies_computed_name(applier) {
                self.add_indirect(functions, applier, callee, Some(module.name));
            }
        }
    }

    /// Adds the code that can see what a callback has put into a server's state or its tables.
    fn add_readers_of_state(
        &mut self,
        functions: &mut Ancestors,
        callback: Symbol,
        server: AnalyzedModule<'_>,
    ) {
        let code = self.code;
        if !keeps_state(server.interface, &code.function(callback)) {
            return;
        }
        // Restarting a server renews its tables, but not what others have copied from them.
        let creating_tables = &LIBRARIES.storage.creating_tables;
        if server.interface.calls_one_of(creating_tables) {
            let sites = code.traces(server.name).iter().flat_map(|function| &function.sites);
            for creation in
                sites.filter(|site| site.remote().is_some_and(|callee| creating_tables.contains(callee)))
            {
                for reader in code.readers_of_store(server.name, creation.store_name()) {
                    self.add_indirect(functions, code.symbol(&reader), callback, None);
                }
            }
        }
        // Any reply of a server may come from its state.
        if server.interface.exports("handle_call", 3) {
            self.add(functions, code.symbol(&FunctionId::new(server.name, "handle_call", 3)), callback);
        }
    }

    /// Adds the clients of a server, apart from those whose clauses and whose server's state are the same in both releases.
    fn add_clients(&mut self, functions: &mut Ancestors) {
        for edge in mem::take(&mut self.requests) {
            if self.gets_the_same_reply(functions, edge) {
                self.requests.push(edge);
            } else {
                self.add_indirect(
                    functions,
                    edge.caller,
                    edge.callee,
                    self.code.program.module_of(edge.callee),
                );
            }
        }
    }

    fn gets_the_same_reply(&self, functions: &Ancestors, Edge { caller, callee, .. }: Edge) -> bool {
        let code = self.code;
        let (server, handler) = (code.program.interface_of(callee), code.function(callee));
        let is_other_callback = |export: &FunctionId| *export != handler && keeps_state(server, export);
        let sources = Sources { code, functions, notes: &self.notes };
        let is_source = |module: &[Trace], site: &Site| sources.is_source(module, callee, site);
        clauses::has_clauses(server, &handler)
            && !server
                .exported()
                .filter(is_other_callback)
                .any(|other| functions.contains(code.symbol(&other)))
            && messages::tags_of_client(code, &code.function(caller))
                .is_some_and(|tags| clauses::differ_only_in_replies(code, &handler, &tags, is_source))
    }

    fn add_receivers(&mut self, functions: &mut Ancestors, receivers: &[(Symbol, Way)]) {
        for (receiver, way) in receivers {
            let (receiver, (_, sender)) = (*receiver, way[0]);
            // A function that only spawns the sender, or ignores its result, is not affected itself.
            let sender = self.notes.unaffected_callers.get(&sender).copied().unwrap_or(sender);
            if functions.contains(receiver) || !functions.contains(sender) {
                continue;
            }
            if let Some(module) = self.module_of(receiver) {
                self.notes.by_module.entry(module.name).or_default().push(receiver);
            }
            self.notes.unaffected_callers.remove(&receiver);
            self.notes.deliveries.insert(receiver, way.clone());
            functions.add(receiver, sender);
        }
    }

    /// Adds the app's own calls whose function is computed, as in a scheduler of `{M, F, A}`.
    fn add_dynamic_callers(&mut self, functions: &mut Ancestors) {
        let code = self.code;
        for name in code.analyzed.keys().filter(|name| code.is_own(name)) {
            let mut references = code.program.calls(name).references.iter();
            if !references.any(|(caller, one)| one.applies_computed_name && !functions.contains(*caller)) {
                continue;
            }
            let module = code.traces(name);
            for function in module.iter().filter(|function| !function.id.is_generated()) {
                let sources = Sources { code, functions, notes: &self.notes };
                let is_computed = |site: &&Site| {
                    matches!(site.target, Target::Dynamic { name: None, .. } | Target::Configured)
                };
                let callee = function
                    .sites_with_funs(module)
                    .filter(is_computed)
                    .find_map(|site| sources.affected_dynamic_callee(name, site));
                if let Some(callee) = callee {
                    self.add(functions, code.symbol(&function.id), callee);
                }
            }
        }
    }

    /// Whether a function returns the same, whatever `callee` and its other affected callees return.
    fn ignores_affected_code(&self, functions: &Ancestors, caller: Symbol, callee: Symbol) -> bool {
        let code = self.code;
        let id = code.function(caller);
        if is_skipped_start(code, &id) {
            return true;
        }
        if !code.is_analyzed(&id.module) || !inert::may_ignore_results(code, &id) {
            return false;
        }
        let module = code.traces(&id.module);
        let sources = Sources { code, functions, notes: &self.notes };
        let is_the_callee = |site: &Site| code.analyzed_callee(module, site) == Some(code.function(callee));
        module.iter().find(|function| function.id == id).is_some_and(|function| {
            function.sites.iter().any(is_the_callee)
                && inert::ignores_results(code, function, |site| sources.is_source(module, caller, site))
        })
    }

    fn module_spawns(&mut self, function: Symbol) -> bool {
        let program = self.code.program;
        let is_spawn = |(module, name, _)| LIBRARIES.effects.of_function(module, name) == Some(Effect::Spawn);
        let imports_a_spawn = || program.interface_of(function).imports().any(is_spawn);
        *self.spawning_modules.entry(program.module_number(function)).or_insert_with(imports_a_spawn)
    }

    /// Whether a function leaves all affected code to new processes, as an acceptor does. It then gets none of their results.
    fn only_spawns_affected_code(&self, functions: &Ancestors, symbol: Symbol) -> bool {
        let code = self.code;
        let id = code.function(symbol);
        let module = code.traces(&id.module);
        let Some(function) = module.iter().find(|function| function.id == id) else { return false };
        let sources = Sources { code, functions, notes: &self.notes };
        let affected_sites = Vec::from_iter(
            function.sites.iter().enumerate().filter(|(_, site)| sources.is_source(module, symbol, site)),
        );
        let is_only_spawned = |&(index, site): &(usize, &Site)| {
            let mut users = function.sites.iter().filter(|user| user.uses(index));
            !site.is_call
                && !function.result.comes_from(index)
                && users.all(|user| code.effect_of(user) == Some(Effect::Spawn))
        };
        !affected_sites.is_empty() && affected_sites.iter().all(is_only_spawned)
    }
}
