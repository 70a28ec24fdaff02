//! The input of every rule.

use crate::beam::Symbol;
use crate::diff::applications::PrivateFile;
use crate::diff::modules::{ChangedModule, changed_functions};
use crate::graph::CallGraph;
use crate::releases::{Program, Programs};

#[derive(Clone, Copy)]
pub(crate) struct Comparison<'a> {
    /// The release that runs.
    pub(crate) from: &'a Program<'a>,
    /// The release that replaces it.
    pub(crate) to: &'a Program<'a>,
    /// The calls of the release that runs.
    pub(crate) graph: &'a CallGraph<'a>,
    /// Every module that was added or removed, or whose code differs.
    pub(crate) modules: &'a [ChangedModule<'a>],
    /// Those of `modules` that are simply loaded. An appup may do anything for the others, so its author answers for them.
    pub(crate) loaded: &'a [&'a ChangedModule<'a>],
    /// The changed files in `priv`.
    pub(crate) files: &'a [PrivateFile],
}

impl<'a> Comparison<'a> {
    pub(crate) const fn programs(self) -> Programs<'a> {
        Programs { from: self.from, to: self.to }
    }

    /// The modules whose source has changed, as opposed to those that were only rebuilt.
    pub(crate) fn edited_modules(self) -> impl Iterator<Item = &'a ChangedModule<'a>> {
        self.modules.iter().filter(|module| !module.is_rebuilt())
    }

    /// Whether an asset has changed. The manifest alone does not tell, because it also has the time of the build.
    pub(crate) fn has_new_assets(self) -> bool {
        let mut manifests = self.files.iter().filter(|file| file.is_asset_manifest());
        manifests.any(|manifest| self.files.iter().any(|file| file.is_asset_in(manifest)))
    }

    /// The functions of the running release that differ or are gone in the modules that are simply loaded.
    pub(crate) fn changed_symbols(self) -> Vec<Symbol> {
        changed_functions(self.loaded.iter().copied()).map(|function| self.from.symbol(function)).collect()
    }
}
