//! Finds the functions that may read a changed file in `priv`.

use crate::beam::{FunctionId, file_name};
use crate::diff::applications::PrivateFile;
use crate::releases::program::Program;
use crate::rules::startup::roots::Graph;
use relupd_release::info::ReleaseError;
use std::collections::{BTreeMap, BTreeSet};

/// Directories in `priv` that are read on demand or at compile time, by convention.
const NOT_READ_AT_START: [&str; 3] = ["static/", "gettext/", "repo/"];

/// The functions of one application that name its changed files or look up a directory.
#[derive(Default)]
pub(crate) struct Readers {
    named_by: BTreeMap<String, BTreeSet<FunctionId>>,
    pub(crate) looks_up: BTreeSet<FunctionId>,
}

impl Readers {
    pub(crate) fn of(
        program: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
        application: &str,
        files: &[PrivateFile],
    ) -> Result<Self, ReleaseError> {
        let mut readers = Self::default();
        let is_own = |module: &&&str| {
            program.modules[**module].application.as_ref().is_some_and(|one| one.as_str() == application)
        };
        let own_files = files.iter().filter(|file| file.application.name.as_str() == application);
        let names = BTreeSet::from_iter(own_files.map(|file| file_name(&file.path)));
        for module in graph.interfaces.keys().filter(is_own) {
            // Most releases of a web app change an asset, and few of its modules name one.
            if program.texts(module)?.is_none_or(|texts| names.iter().any(|name| texts.may_name(name))) {
                for (function, body) in &program.bodies(module)?.functions {
                    for name in
                        body.texts.iter().map(|text| file_name(text)).filter(|name| names.contains(name))
                    {
                        readers.named_by.entry(name.to_owned()).or_default().insert(function.clone());
                    }
                }
            }
            let finds_priv =
                |callee: &FunctionId| ["priv_dir", "app_dir", "lib_dir"].contains(&callee.name.as_str());
            readers.looks_up.extend(program.callers_in(module, finds_priv)?);
        }
        Ok(readers)
    }

    pub(crate) fn naming(&self, file: &PrivateFile) -> impl Iterator<Item = &FunctionId> {
        self.named_by.get(file_name(&file.path)).into_iter().flatten()
    }

    /// Those that name it, and those that look up `priv` for others.
    pub(crate) fn of_file(&self, file: &PrivateFile) -> BTreeSet<&FunctionId> {
        let is_suspect = !NOT_READ_AT_START.iter().any(|directory| file.path.starts_with(directory));
        let namers = BTreeSet::from_iter(self.naming(file));
        // A function that does not look the directory up may have been given one that was looked up at start.
        let is_found_anew = !namers.is_empty() && namers.iter().all(|namer| self.looks_up.contains(namer));
        namers.into_iter().chain(self.looks_up.iter().filter(|_| is_suspect && !is_found_anew)).collect()
    }
}
