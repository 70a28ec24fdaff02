//! The sets of modules, functions and calls in `libraries.toml`.

use relupd_release::function::{FunctionId, vm_name};
use serde::Deserialize;
use std::num::ParseIntError;

/// Modules, under the names that the VM uses.
#[derive(Deserialize)]
#[serde(from = "Vec<String>")]
pub(crate) struct ModuleSet(Vec<String>);

impl From<Vec<String>> for ModuleSet {
    fn from(names: Vec<String>) -> Self {
        Self(names.iter().map(|name| vm_name(name)).collect())
    }
}

impl ModuleSet {
    pub(crate) fn contains(&self, module: &str) -> bool {
        self.iter().any(|listed| listed == module)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

/// Functions of whichever module, such as the callbacks of a behaviour.
#[derive(Deserialize)]
pub(crate) struct FunctionSet(Vec<FunctionPattern>);

impl FunctionSet {
    pub(crate) fn contains(&self, function: &FunctionId) -> bool {
        self.matches(&function.name, function.arity)
    }

    pub(crate) fn matches(&self, name: &str, arity: u64) -> bool {
        self.0.iter().any(|pattern| pattern.matches(name, arity))
    }

    /// Whether each entry of this set matches one of these names and arities.
    pub(crate) fn is_covered_by(&self, functions: &[(&str, u64)]) -> bool {
        self.0.iter().all(|pattern| functions.iter().any(|(name, arity)| pattern.matches(name, *arity)))
    }
}

/// Functions of certain modules.
#[derive(Deserialize)]
pub(crate) struct CallSet(Vec<CallPattern>);

impl CallSet {
    pub(crate) fn contains(&self, callee: &FunctionId) -> bool {
        self.matches(&callee.module, &callee.name, callee.arity)
    }

    pub(crate) fn matches(&self, module: &str, name: &str, arity: u64) -> bool {
        self.0.iter().any(|pattern| {
            pattern.module.as_ref().is_none_or(|listed| listed == module)
                && pattern.function.matches(name, arity)
        })
    }
}

/// `name`, `name/2` or `prefix*`.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct FunctionPattern {
    name: String,
    is_prefix: bool,
    arity: Option<u64>,
}

impl TryFrom<String> for FunctionPattern {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        let (name, arity) = match text.split_once('/') {
            Some((name, arity)) => (name, Some(arity.parse()?)),
            None => (text.as_str(), None),
        };
        Ok(Self { name: name.trim_end_matches('*').to_owned(), is_prefix: name.ends_with('*'), arity })
    }
}

impl FunctionPattern {
    fn matches(&self, name: &str, arity: u64) -> bool {
        if self.arity.is_some_and(|listed| listed != arity) {
            return false;
        }
        if self.is_prefix { name.starts_with(&self.name) } else { name == self.name }
    }
}

/// `Module`, `Module:function` or `*:function`.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct CallPattern {
    /// `None` matches every module.
    module: Option<String>,
    function: FunctionPattern,
}

impl TryFrom<String> for CallPattern {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        let (module, function) = text.split_once(':').unwrap_or((&text, "*"));
        let module = if module == "*" { None } else { Some(vm_name(module)) };
        Ok(Self { module, function: function.to_owned().try_into()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, module: &str, name: &str, arity: u64) -> bool {
        CallSet(vec![pattern.to_owned().try_into().unwrap()]).matches(module, name, arity)
    }

    #[test]
    fn each_part_of_a_pattern_narrows_it() {
        for pattern in ["Map", "Map:put", "Map:put/3", "Map:pu*", "*:put"] {
            assert!(matches(pattern, "Elixir.Map", "put", 3), "{pattern}");
        }
        for pattern in ["maps", "Map:pu", "Map:put/2", "Map:put_*", "*:get"] {
            assert!(!matches(pattern, "Elixir.Map", "put", 3), "{pattern}");
        }
    }

    #[test]
    fn an_arity_must_be_a_number() {
        assert!(CallPattern::try_from("maps:get/two".to_owned()).is_err());
    }
}
