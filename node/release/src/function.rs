//! Names of modules and functions, written as their authors write them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

const ELIXIR: &str = "Elixir.";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FunctionId {
    pub module: String,
    pub name: String,
    pub arity: u64,
}

impl FunctionId {
    #[must_use]
    pub fn new(module: &str, name: &str, arity: u64) -> Self {
        Self { module: module.to_owned(), name: name.to_owned(), arity }
    }

    /// Whether the compiler made the function from a fun or a comprehension.
    #[must_use]
    pub fn is_generated(&self) -> bool {
        self.name.starts_with('-')
    }

    #[must_use]
    pub fn is(&self, name: &str, arity: u64) -> bool {
        self.name == name && self.arity == arity
    }
}

/// `Shop.Cart.init/1` or `shop_cart:init/1`.
impl fmt::Display for FunctionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if is_elixir(&self.module) { '.' } else { ':' };
        write!(f, "{}{separator}{}/{}", source_name(&self.module), self.name, self.arity)
    }
}

/// What a release changes in the code of the previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedCode {
    /// The modules that were added or removed, or that behave differently.
    pub modules: BTreeSet<String>,
    /// The functions that were added or edited, without generated ones.
    pub functions: BTreeSet<FunctionId>,
}

/// A module's name without the prefix that Elixir adds.
#[must_use]
pub fn source_name(module: &str) -> &str {
    module.strip_prefix(ELIXIR).unwrap_or(module)
}

/// The name that the VM has for a module. In the source, only Elixir's modules start with a capital letter.
#[must_use]
pub fn vm_name(module: &str) -> String {
    if module.starts_with(char::is_uppercase) { format!("{ELIXIR}{module}") } else { module.to_owned() }
}

#[must_use]
pub fn is_elixir(module: &str) -> bool {
    module.starts_with(ELIXIR)
}
