//! Numbers for the functions of a call graph. A large release has a hundred thousand, and comparing and copying their
//! names would take most of the analysis.

use relupd_release::function::FunctionId;
use rustc_hash::FxHashMap;
use std::sync::Arc;

/// The number of a function. [`Symbols`] turns it back into a [`FunctionId`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Symbol(usize);

/// The number of a module's or a function's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name(usize);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct NumberedFunction {
    module: Name,
    name: Name,
    arity: u64,
}

#[derive(Default)]
pub(crate) struct Symbols {
    names: Vec<Arc<str>>,
    name_numbers: FxHashMap<Arc<str>, Name>,
    functions: Vec<NumberedFunction>,
    function_numbers: FxHashMap<NumberedFunction, Symbol>,
}

impl Symbols {
    /// The number of a function, which it gets now if it has none yet.
    pub(crate) fn symbol(&mut self, module: &str, name: &str, arity: u64) -> Symbol {
        let function = NumberedFunction { module: self.name(module), name: self.name(name), arity };
        self.add_function(function)
    }

    /// The number of a name, which it gets now if it has none yet.
    pub(crate) fn name(&mut self, text: &str) -> Name {
        if let Some(name) = self.name_numbers.get(text) {
            return *name;
        }
        let name = Name(self.names.len());
        let text = Arc::<str>::from(text);
        self.names.push(Arc::clone(&text));
        self.name_numbers.insert(text, name);
        name
    }

    pub(crate) fn id(&self, symbol: Symbol) -> FunctionId {
        let NumberedFunction { module, name, arity } = self.functions[symbol.0];
        FunctionId::new(&self.names[module.0], &self.names[name.0], arity)
    }

    pub(crate) fn module_of(&self, symbol: Symbol) -> Name {
        self.functions[symbol.0].module
    }

    pub(crate) fn differ_only_in_arity(&self, one: Symbol, other: Symbol) -> bool {
        let one = self.functions[one.0];
        let other = self.functions[other.0];
        one.module == other.module && one.name == other.name
    }

    /// Adds the names and functions of another table, in its order.
    pub(super) fn merge(&mut self, other: &Self) -> Renumbering {
        let names = Vec::from_iter(other.names.iter().map(|name| self.name(name)));
        let mut symbols = Vec::with_capacity(other.functions.len());
        for &NumberedFunction { module, name, arity } in &other.functions {
            symbols.push(self.add_function(NumberedFunction {
                module: names[module.0],
                name: names[name.0],
                arity,
            }));
        }
        Renumbering { names, symbols }
    }

    fn add_function(&mut self, function: NumberedFunction) -> Symbol {
        *self.function_numbers.entry(function).or_insert_with(|| {
            self.functions.push(function);
            Symbol(self.functions.len() - 1)
        })
    }
}

/// A value for each function. Symbols are dense, so this is several times faster than a hash map.
#[derive(Default)]
pub(crate) struct BySymbol<T>(Vec<T>);

impl<T: Default> BySymbol<T> {
    /// A function that never had an entry has either none or the default.
    pub(crate) fn get(&self, function: Symbol) -> Option<&T> {
        self.0.get(function.0)
    }

    pub(crate) fn entry(&mut self, function: Symbol) -> &mut T {
        if self.0.len() <= function.0 {
            self.0.resize_with(function.0 + 1, T::default);
        }
        &mut self.0[function.0]
    }
}

/// The numbers that the entries of one table have in another.
pub(super) struct Renumbering {
    names: Vec<Name>,
    symbols: Vec<Symbol>,
}

impl Renumbering {
    pub(super) fn name(&self, name: Name) -> Name {
        self.names[name.0]
    }

    pub(super) fn symbol(&self, symbol: Symbol) -> Symbol {
        self.symbols[symbol.0]
    }
}
