//! Numbers for the functions of a call graph. A large release has a hundred thousand, and comparing and copying their
//! names would take most of the analysis.

use relupd_release::function::FunctionId;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Symbol(usize);

/// The number of a module's or a function's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name(usize);

/// The numbers of a module's name and a function's, and the arity.
type Key = (usize, usize, u64);

#[derive(Default)]
pub(crate) struct Symbols {
    names: Vec<Arc<str>>,
    name_numbers: FxHashMap<Arc<str>, usize>,
    functions: Vec<Key>,
    symbols: FxHashMap<Key, Symbol>,
}

impl Symbols {
    pub(crate) fn of(&mut self, module: &str, name: &str, arity: u64) -> Symbol {
        let key = (self.number(module), self.number(name), arity);
        self.of_key(key)
    }

    /// Adds the names and functions of another table, in its order.
    pub(super) fn merge(&mut self, other: &Self) -> Renumbering {
        let names = Vec::from_iter(other.names.iter().map(|name| self.number(name)));
        let merged = |&(module, name, arity): &Key| self.of_key((names[module], names[name], arity));
        Renumbering { symbols: other.functions.iter().map(merged).collect(), names }
    }

    fn of_key(&mut self, key: Key) -> Symbol {
        *self.symbols.entry(key).or_insert_with(|| {
            self.functions.push(key);
            Symbol(self.functions.len() - 1)
        })
    }

    pub(crate) fn of_id(&mut self, FunctionId { module, name, arity }: &FunctionId) -> Symbol {
        self.of(module, name, *arity)
    }

    pub(crate) fn id(&self, symbol: Symbol) -> FunctionId {
        let (module, name, arity) = self.functions[symbol.0];
        FunctionId::new(&self.names[module], &self.names[name], arity)
    }

    /// Like `id`, for a loop that would otherwise allocate two names for each function.
    pub(crate) fn copy_id(&self, symbol: Symbol, into: &mut FunctionId) {
        let (module, name, arity) = self.functions[symbol.0];
        str::clone_into(&self.names[module], &mut into.module);
        str::clone_into(&self.names[name], &mut into.name);
        into.arity = arity;
    }

    /// Whether the two differ at most in their arity.
    pub(crate) fn have_one_name(&self, one: Symbol, other: Symbol) -> bool {
        let (one, other) = (self.functions[one.0], self.functions[other.0]);
        (one.0, one.1) == (other.0, other.1)
    }

    pub(crate) fn module_of(&self, symbol: Symbol) -> Name {
        Name(self.functions[symbol.0].0)
    }

    pub(crate) fn name(&mut self, name: &str) -> Name {
        Name(self.number(name))
    }

    fn number(&mut self, name: &str) -> usize {
        self.name_numbers.get(name).copied().unwrap_or_else(|| {
            let (name, number) = (Arc::<str>::from(name), self.names.len());
            self.names.push(Arc::clone(&name));
            self.name_numbers.insert(name, number);
            number
        })
    }
}

/// The numbers that the entries of one table have in another.
pub(super) struct Renumbering {
    names: Vec<usize>,
    symbols: Vec<Symbol>,
}

impl Renumbering {
    pub(super) fn name(&self, name: Name) -> Name {
        Name(self.names[name.0])
    }

    pub(super) fn symbol(&self, symbol: Symbol) -> Symbol {
        self.symbols[symbol.0]
    }
}

/// A list for each symbol. Most lists have one or two items.
pub(crate) struct BySymbol<T>(Vec<SmallVec<[T; 2]>>);

impl<T> Default for BySymbol<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> BySymbol<T> {
    pub(crate) fn push(&mut self, symbol: Symbol, item: T) {
        self.0.resize_with(self.0.len().max(symbol.0 + 1), SmallVec::new);
        self.0[symbol.0].push(item);
    }

    pub(crate) fn get(&self, symbol: Symbol) -> &[T] {
        self.0.get(symbol.0).map_or(&[], SmallVec::as_slice)
    }
}

/// A set that takes no hashing, and lists its symbols in the order in which they were added.
#[derive(Default)]
pub(crate) struct SymbolSet {
    is_member: Vec<bool>,
    members: Vec<Symbol>,
}

impl SymbolSet {
    /// These symbols, and all that `next` leads to.
    pub(crate) fn reachable<Next: IntoIterator<Item = Symbol>>(
        from: impl IntoIterator<Item = Symbol>,
        next: impl Fn(Symbol) -> Next,
    ) -> Self {
        let mut found = Self::default();
        let mut pending = Vec::from_iter(from);
        while let Some(symbol) = pending.pop() {
            if found.insert(symbol) {
                pending.extend(next(symbol));
            }
        }
        found
    }

    /// Returns whether it is new.
    pub(crate) fn insert(&mut self, symbol: Symbol) -> bool {
        if self.contains(symbol) {
            return false;
        }
        self.is_member.resize(self.is_member.len().max(symbol.0 + 1), false);
        self.is_member[symbol.0] = true;
        self.members.push(symbol);
        true
    }

    pub(crate) fn contains(&self, symbol: Symbol) -> bool {
        self.is_member.get(symbol.0) == Some(&true)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Symbol> {
        self.members.iter().copied()
    }
}
