//! The changes that an app's spec exempts from a verdict.

use crate::function::source_name;
use std::collections::BTreeSet;
use std::path::Path;

/// What the app's spec takes responsibility for. Modules are named as in the source.
#[derive(Clone, Debug, Default)]
pub struct Accepted {
    /// The modules whose changes never call for a restart.
    pub safe_modules: BTreeSet<String>,
    /// The modules, and the files and directories in `priv`, that the app reads again after each load.
    pub reloaded: BTreeSet<String>,
    /// Whether any other holder calls for a restart, even without a conflict.
    pub refuses_state: bool,
}

impl Accepted {
    #[must_use]
    pub fn is_safe(&self, module: &str) -> bool {
        lists(&self.safe_modules, module)
    }

    /// Whether this module's start-up code need not run again.
    #[must_use]
    pub fn covers(&self, module: &str) -> bool {
        self.is_safe(module) || lists(&self.reloaded, module)
    }

    #[must_use]
    pub fn covers_file(&self, path: &str) -> bool {
        let mut listed = self.reloaded.iter().chain(&self.safe_modules);
        listed.any(|one| one.starts_with("priv") && Path::new(path).starts_with(one))
    }
}

fn lists(names: &BTreeSet<String>, module: &str) -> bool {
    names.contains(source_name(module)) || names.contains(module)
}
