//! Everything that may lead to a changed function: by a call, through a variable, or by a message to a server.

use super::graph::Graph;
use super::phoenix;
use super::program::Program;
use crate::beam::{
    BySymbol, Calls, FunctionId, Interface, Name, References, Symbol, describes_its_module, reachable,
};
use crate::info::ReleaseError;
use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::rc::Rc;

/// Functions with these names mention a module to start its processes, and not to call it.
const STARTERS: [&str; 4] = ["child_spec", "init", "start", "start_link"];

/// OTP calls these in the server's own process.
const OF_SERVERS: [&str; 5] = ["code_change", "handle_call", "handle_cast", "handle_info", "terminate"];

/// How a function may reach another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    Call,
    /// It has both the module and the name, as in `&Policy.allows?/1`.
    Reference,
    /// It has either the module or the name of a function that no other module calls directly.
    Callback,
    /// It sends a call or a cast that the function may handle.
    Message,
}

/// A changed function, or one that leads to one.
pub(super) struct Node {
    pub(super) function: FunctionId,
    pub(super) module: Rc<Interface>,
    pub(super) calls: Rc<Calls>,
    pub(super) callers: Vec<(Symbol, Via)>,
}

#[derive(Default)]
pub(super) struct Callers {
    pub(super) changed: BTreeSet<Symbol>,
    pub(super) nodes: FxHashMap<Symbol, Node>,
}

impl Callers {
    pub(super) fn of(
        program: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
        changed: &[&FunctionId],
    ) -> Result<Self, ReleaseError> {
        let symbols = &program.files.symbols;
        let mut changed = BTreeSet::from_iter(changed.iter().map(|one| symbols.borrow_mut().of_id(one)));
        let mut index = Index::of(program, graph);
        let mut nodes = FxHashMap::default();
        let mut next = Vec::from_iter(changed.iter().copied());
        while let Some(symbol) = next.pop() {
            if nodes.contains_key(&symbol) {
                continue;
            }
            let function = symbols.borrow().id(symbol);
            let Some(module) = graph.interfaces.get(function.module.as_str()).cloned() else { continue };
            let callers = index.callers(symbol, &function, &module)?;
            next.extend(callers.iter().map(|(caller, _)| *caller));
            let calls = program.calls(&function.module)?;
            nodes.insert(symbol, Node { function, module, calls, callers });
        }
        // A damaged file may claim to be a module that the release does not have.
        let known = FxHashSet::from_iter(nodes.keys().copied());
        changed.retain(|symbol| known.contains(symbol));
        for node in nodes.values_mut() {
            node.callers.retain(|(caller, _)| known.contains(caller));
        }
        Ok(Self { changed, nodes })
    }

    /// These functions, and those that lead to them. `follows` gets a caller, its callee, and how it reaches that.
    pub(super) fn above(
        &self,
        from: impl IntoIterator<Item = Symbol>,
        follows: impl Fn(Symbol, Symbol, Via) -> bool,
    ) -> BTreeSet<Symbol> {
        let follows = &follows;
        reachable(from, |callee| {
            let callers = self.nodes[&callee].callers.iter();
            callers.filter(move |(caller, via)| follows(*caller, callee, *via)).map(|(caller, _)| *caller)
        })
    }

    /// These functions, and those on their way to a changed one.
    pub(super) fn below(&self, from: impl IntoIterator<Item = Symbol>) -> BTreeSet<Symbol> {
        let mut callees = BySymbol::default();
        for (callee, node) in &self.nodes {
            for (caller, _) in &node.callers {
                callees.push(*caller, *callee);
            }
        }
        reachable(from, |caller| callees.get(caller).iter().copied())
    }
}

/// Decodes only the modules that mention a wanted name.
struct Index<'g, 'p, 'r> {
    program: &'g Program<'p, 'r>,
    /// The modules that mention each name. A name is removed once they are decoded.
    mentions: FxHashMap<&'g str, SmallVec<[&'g str; 1]>>,
    decoded: FxHashSet<&'g str>,
    callers: BySymbol<Symbol>,
    /// The functions that use each name as a value, each with the calls of its module.
    users: FxHashMap<Name, Vec<(Symbol, Rc<Calls>)>>,
}

impl<'g, 'p, 'r> Index<'g, 'p, 'r> {
    fn of(program: &'g Program<'p, 'r>, graph: &'g Graph<'_, '_, '_>) -> Self {
        let mut mentions = FxHashMap::<_, SmallVec<_>>::default();
        for (module, interface) in &graph.interfaces {
            for name in interface.names() {
                mentions.entry(name).or_default().push(*module);
            }
        }
        Self {
            program,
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

    fn users_of(&self, name: &str) -> impl Iterator<Item = (Symbol, &References)> {
        let users = self.users.get(&self.name(name)).into_iter().flatten();
        users.map(|(user, calls)| (*user, &calls.references[user]))
    }

    fn callers(
        &mut self,
        symbol: Symbol,
        function: &FunctionId,
        module: &Interface,
    ) -> Result<Vec<(Symbol, Via)>, ReleaseError> {
        self.decode_mentions_of(&function.module)?;
        let mut found = Vec::from_iter(self.callers.get(symbol).iter().map(|caller| (*caller, Via::Call)));
        if !module.exports(&function.name, function.arity) {
            return Ok(found);
        }
        let own = self.program.calls(&function.module)?;
        let is_callback = found.iter().all(|(caller, _)| own.callees.contains_key(caller));
        let name = self.name(&function.name);
        let appliers = if is_callback { self.appliers(function)? } else { Vec::new() };
        let may_be_called = is_callback && is_called_for_its_users(module, function);
        for (user, references) in self.users_of(&function.module) {
            // A module mentions itself in every log statement, and others mention it to match its struct.
            let is_a_mere_mention = (own.callees.contains_key(&user) || module.exports("__struct__", 0))
                && appliers.is_empty()
                && !references.applies_any;
            if references.names.contains(&name) {
                found.push((user, Via::Reference));
            } else if may_be_called && !is_a_mere_mention && !self.is_starter(user) {
                found.push((user, Via::Callback));
            }
        }
        // All of Ecto calls `__schema__/1`, and all of Phoenix a router, but only for code that has named the module.
        if !describes_its_module(&function.name) && !phoenix::is_router(module) {
            found.extend(appliers.into_iter().map(|caller| (caller, Via::Callback)));
        }
        found.extend(self.through_otp(function, &own));
        Ok(found)
    }

    /// The functions that call one of this name in a module from a variable.
    fn appliers(&mut self, function: &FunctionId) -> Result<Vec<Symbol>, ReleaseError> {
        if STARTERS.contains(&function.name.as_str()) {
            return Ok(Vec::new());
        }
        self.decode_mentions_of(&function.name)?;
        let name = self.name(&function.name);
        let users = self.users_of(&function.name);
        Ok(users.filter(|(_, user)| user.may_apply(name, function.arity)).map(|(caller, _)| caller).collect())
    }

    fn is_starter(&self, function: Symbol) -> bool {
        STARTERS.contains(&self.program.files.symbols.borrow().id(function).name.as_str())
    }

    /// The functions that make a generic server run this callback. `own` are the calls of its module.
    fn through_otp(&self, function: &FunctionId, own: &Calls) -> Vec<(Symbol, Via)> {
        let own = own.references.iter().map(|(caller, references)| (*caller, references));
        match (function.name.as_str(), function.arity) {
            ("handle_call", 3) | ("handle_cast", 2) | ("handle_event", 4) => {
                let clients = own.chain(self.users_of(&function.module));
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

/// Whether passing its module to a library may run this callback. Code names a router or an endpoint to build URLs.
fn is_called_for_its_users(module: &Interface, function: &FunctionId) -> bool {
    let name = function.name.as_str();
    let is_for_requests = phoenix::is_router(module) || (phoenix::is_plug(module) && function.is("call", 2));
    !is_for_requests && !STARTERS.contains(&name) && !OF_SERVERS.contains(&name)
}
