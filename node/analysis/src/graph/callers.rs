//! Everything that may lead to a changed function: by a call, through a variable, or by a message to a server.

use crate::beam::roles as phoenix;
use crate::beam::{
    BySymbol, Calls, FunctionId, Interface, Name, References, Symbol, SymbolSet, Symbols,
    describes_its_module,
};
use crate::releases::program::Program;
use crate::rules::startup::roots::Graph;
use relupd_release::info::ReleaseError;
use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::rc::Rc;

/// Functions with these names mention a module to start its processes, and not to call it.
const STARTERS: [&str; 4] = ["child_spec", "init", "start", "start_link"];

/// OTP calls these in the server's own process.
const OF_SERVERS: [&str; 5] = ["code_change", "handle_call", "handle_cast", "handle_info", "terminate"];

/// How a function may reach another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    Call,
    /// It has both the module and the name, as in `&Policy.allows?/1`.
    Reference,
    /// It has only the module or only the name, and other code may supply the rest.
    Callback,
    /// It sends a call or a cast that the function may handle.
    Message,
}

/// A module that has a changed function, or one that leads to one.
pub(crate) struct Module {
    pub(crate) interface: Rc<Interface>,
    pub(crate) calls: Rc<Calls>,
    pub(crate) is_router: bool,
    exports: FxHashSet<Symbol>,
    /// The functions that use its name as a value.
    users: Vec<User>,
}

/// A function, with the calls of its module.
type User = (Symbol, Rc<Calls>);

type Edges = SmallVec<[(Symbol, Via); 2]>;

pub(crate) struct Callers<'s> {
    symbols: &'s RefCell<Symbols>,
    pub(crate) changed: BTreeSet<Symbol>,
    /// The changed functions, and those that lead to one.
    pub(crate) all: SymbolSet,
    modules: FxHashMap<Name, Module>,
    callers: BySymbol<(Symbol, Via)>,
    callees: BySymbol<Symbol>,
}

impl<'s> Callers<'s> {
    pub(crate) fn of(index: &mut Index<'s, '_, '_>, changed: &[&FunctionId]) -> Result<Self, ReleaseError> {
        let symbols = &index.program.files.symbols;
        let mut found = Self {
            symbols,
            changed: changed.iter().map(|one| symbols.borrow_mut().of_id(one)).collect(),
            all: SymbolSet::default(),
            modules: FxHashMap::default(),
            callers: BySymbol::default(),
            callees: BySymbol::default(),
        };
        for symbol in found.changed.clone() {
            found.include(index, symbol)?;
        }
        Ok(found)
    }

    /// Adds a function, and everything that leads to it.
    pub(crate) fn include(
        &mut self,
        index: &mut Index<'_, '_, '_>,
        first: Symbol,
    ) -> Result<(), ReleaseError> {
        let mut function = FunctionId::new("", "", 0);
        let mut next = SmallVec::<[Symbol; 4]>::from_slice(&[first]);
        while let Some(symbol) = next.pop() {
            if !self.all.insert(symbol) {
                continue;
            }
            self.symbols.borrow().copy_id(symbol, &mut function);
            let name = self.symbols.borrow().module_of(symbol);
            let module = match self.modules.entry(name) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(index.module(&function.module)?),
            };
            for (caller, via) in index.callers(symbol, &function, module)? {
                self.callers.push(symbol, (caller, via));
                self.callees.push(caller, symbol);
                next.push(caller);
            }
        }
        Ok(())
    }

    pub(crate) fn function(&self, symbol: Symbol) -> FunctionId {
        self.symbols.borrow().id(symbol)
    }

    pub(crate) fn module(&self, function: Symbol) -> &Module {
        &self.modules[&self.symbols.borrow().module_of(function)]
    }

    pub(crate) fn is_exported(&self, function: Symbol) -> bool {
        self.module(function).exports.contains(&function)
    }

    pub(crate) fn of_function(&self, function: Symbol) -> impl Iterator<Item = (Symbol, Via)> {
        self.callers.get(function).iter().copied()
    }

    /// These functions, and those that lead to them. `follows` gets a caller, its callee, and how it reaches that.
    pub(crate) fn above(
        &self,
        from: impl IntoIterator<Item = Symbol>,
        follows: impl Fn(Symbol, Symbol, Via) -> bool,
    ) -> SymbolSet {
        let follows = &follows;
        SymbolSet::reachable(from, |callee| {
            let callers = self.of_function(callee);
            callers.filter_map(move |(caller, via)| follows(caller, callee, via).then_some(caller))
        })
    }

    /// These functions, and those on their way to a changed one.
    pub(crate) fn below(&self, from: impl IntoIterator<Item = Symbol>) -> SymbolSet {
        SymbolSet::reachable(from, |caller| self.callees.get(caller).iter().copied())
    }
}

/// Decodes only the modules that mention a wanted name.
pub(crate) struct Index<'g, 'p, 'r> {
    program: &'g Program<'p, 'r>,
    graph: &'g Graph<'g, 'p, 'r>,
    /// The modules that mention each name. A name is removed once they are decoded.
    mentions: FxHashMap<&'g str, SmallVec<[&'g str; 1]>>,
    decoded: FxHashSet<&'g str>,
    callers: BySymbol<Symbol>,
    /// The functions that use each name as a value.
    users: FxHashMap<Name, Vec<User>>,
}

impl<'g, 'p, 'r> Index<'g, 'p, 'r> {
    pub(crate) fn of(program: &'g Program<'p, 'r>, graph: &'g Graph<'g, 'p, 'r>) -> Self {
        let mut mentions = FxHashMap::<_, SmallVec<_>>::default();
        for (module, interface) in &graph.interfaces {
            for name in interface.names() {
                mentions.entry(name).or_default().push(*module);
            }
        }
        Self {
            program,
            graph,
            mentions,
            decoded: FxHashSet::default(),
            callers: BySymbol::default(),
            users: FxHashMap::default(),
        }
    }

    fn decode_mentions_of(&mut self, name: &str) -> Result<(), ReleaseError> {
        for module in self.mentions.remove(name).unwrap_or_default() {
            if !self.decoded.insert(module) {
                continue;
            }
            let calls = self.program.calls(module)?;
            for (caller, references) in &calls.references {
                for callee in calls.of_function(*caller) {
                    self.callers.push(callee, *caller);
                }
                for name in &references.names {
                    self.users.entry(*name).or_default().push((*caller, Rc::clone(&calls)));
                }
            }
        }
        Ok(())
    }

    fn name(&self, name: &str) -> Name {
        self.program.files.symbols.borrow_mut().name(name)
    }

    fn users_of(&self, name: &str) -> &[User] {
        self.users.get(&self.name(name)).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn is_configured(&self, module: &str) -> bool {
        self.graph.is_configured(module)
    }

    /// The functions that use this name as a value.
    pub(crate) fn users(&mut self, name: &str) -> Result<Vec<Symbol>, ReleaseError> {
        self.decode_mentions_of(name)?;
        Ok(self.users_of(name).iter().map(|(user, _)| *user).collect())
    }

    fn module(&mut self, name: &str) -> Result<Module, ReleaseError> {
        self.decode_mentions_of(name)?;
        // A damaged file may claim to be a module that the release does not have.
        let interface = self.program.interface(name)?.unwrap_or_default();
        let exports = interface.exported_symbols(&mut self.program.files.symbols.borrow_mut()).collect();
        Ok(Module {
            is_router: phoenix::is_router(&interface),
            interface,
            calls: self.program.calls(name)?,
            exports,
            users: self.users_of(name).to_vec(),
        })
    }

    fn callers(
        &mut self,
        symbol: Symbol,
        function: &FunctionId,
        module: &Module,
    ) -> Result<Edges, ReleaseError> {
        let mut found = Edges::from_iter(self.callers.get(symbol).iter().map(|caller| (*caller, Via::Call)));
        if !module.exports.contains(&symbol) {
            return Ok(found);
        }
        let Module { interface, calls: own, users, .. } = module;
        let is_callback = found.iter().all(|(caller, _)| own.callees.contains_key(caller));
        let appliers = self.appliers(function)?;
        // A direct call somewhere does not rule out others. But most users of a struct want only the struct.
        let is_also_applied = !appliers.is_empty() && !interface.exports("__struct__", 0);
        let may_be_called = (is_callback || is_also_applied) && is_called_for_its_users(interface, function);
        for (user, references) in references_of(users) {
            // A module mentions itself in every log statement, and others mention it to match its struct.
            let is_a_mere_mention = (own.callees.contains_key(&user) || interface.exports("__struct__", 0))
                && appliers.is_empty()
                && !references.applies_any;
            if references.names.contains(&self.name(&function.name)) {
                found.push((user, Via::Reference));
            } else if may_be_called && !is_a_mere_mention && !self.is_starter(user) {
                found.push((user, Via::Callback));
            }
        }
        // All of Ecto calls `__schema__/1`, and all of Phoenix a router, but only for code that has named the module.
        if !appliers.is_empty() && !describes_its_module(&function.name) && !module.is_router {
            // Names such as `get/1` are common, and a library can only call a module that it was given.
            let is_given = is_callback || self.graph.is_configured(&function.module);
            let callers =
                appliers.into_iter().filter(|caller| is_given || self.share_an_application(*caller, symbol));
            found.extend(callers.map(|caller| (caller, Via::Callback)));
        }
        found.extend(self.through_otp(function, module));
        Ok(found)
    }

    /// The functions that call one of this name in a module from a variable.
    pub(crate) fn appliers(&mut self, function: &FunctionId) -> Result<Vec<Symbol>, ReleaseError> {
        if STARTERS.contains(&function.name.as_str()) {
            return Ok(Vec::new());
        }
        self.decode_mentions_of(&function.name)?;
        let name = self.name(&function.name);
        let users = references_of(self.users.get(&name).map_or(&[], Vec::as_slice));
        Ok(users.filter(|(_, user)| user.may_apply(name, function.arity)).map(|(caller, _)| caller).collect())
    }

    fn share_an_application(&self, one: Symbol, other: Symbol) -> bool {
        let application = |function| {
            let module = self.program.files.symbols.borrow().id(function).module;
            self.program.modules.get(module.as_str()).map(|file| &file.application)
        };
        application(one) == application(other)
    }

    fn is_starter(&self, function: Symbol) -> bool {
        STARTERS.contains(&self.program.files.symbols.borrow().id(function).name.as_str())
    }

    /// The functions that make a generic server run this callback.
    fn through_otp(&self, function: &FunctionId, module: &Module) -> Vec<(Symbol, Via)> {
        let own = module.calls.references.iter().map(|(caller, references)| (*caller, references));
        match (function.name.as_str(), function.arity) {
            ("handle_call", 3) | ("handle_cast", 2) | ("handle_event", 4) => {
                let clients = own.chain(references_of(&module.users));
                clients
                    .filter(|(_, one)| one.calls_a_server)
                    .map(|(client, _)| (client, Via::Message))
                    .collect()
            }
            ("handle_continue", 2) => {
                let tag = self.name("continue");
                own.filter(|(_, one)| one.names.contains(&tag))
                    .map(|(caller, _)| (caller, Via::Call))
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}

fn references_of(users: &[User]) -> impl Iterator<Item = (Symbol, &References)> {
    users.iter().map(|(user, calls)| (*user, &calls.references[user]))
}

/// Whether passing its module to a library may run this callback. Code names a router or an endpoint to build URLs.
fn is_called_for_its_users(module: &Interface, function: &FunctionId) -> bool {
    let name = function.name.as_str();
    let is_for_requests = phoenix::is_router(module) || (phoenix::is_plug(module) && function.is("call", 2));
    !is_for_requests && !STARTERS.contains(&name) && !OF_SERVERS.contains(&name)
}
