//! Finds the functions that may read a changed file in `priv`.

use super::change::StartupChange;
use super::directories;
use crate::beam::file_name;
use crate::diff::applications::PrivateFile;
use crate::libraries::LIBRARIES;
use crate::releases::{Program, Programs};
use crate::rules::comparison::Comparison;
use crate::rules::shapes::{Shape, ShapeChange};
use relupd_release::ApplicationName;
use relupd_release::function::{FunctionId, source_name};
use relupd_release::verdict::{StartupSubject, first_few};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The functions that may read one of the changed files.
pub(crate) struct FileReaders {
    pub(crate) functions: BTreeSet<FunctionId>,
    /// Whether the record of a boot shows each read. A function that names a file may hand its path to native code.
    pub(crate) are_recorded: bool,
}

/// Only the application that has a file is searched for its readers.
pub(super) struct Readers<'a> {
    by_application: BTreeMap<&'a ApplicationName, ReadersInApplication>,
}

#[derive(Default)]
struct ReadersInApplication {
    /// The functions that contain the name of a changed file, by that name.
    naming: BTreeMap<String, BTreeSet<FunctionId>>,
    /// The functions that ask where `priv` is.
    finding_priv: BTreeSet<FunctionId>,
    /// Those of them that keep to some directories in it.
    directories: BTreeMap<FunctionId, BTreeSet<String>>,
}

impl<'a> Readers<'a> {
    pub(super) fn of(comparison: Comparison<'a>) -> Self {
        let mut file_names = BTreeMap::<_, BTreeSet<_>>::new();
        for file in comparison.files {
            file_names.entry(&file.application).or_default().insert(file_name(&file.path));
        }
        let search = |(application, names)| {
            (application, ReadersInApplication::of(comparison.programs(), application, &names))
        };
        Self { by_application: file_names.into_iter().map(search).collect() }
    }

    /// The functions that name a file, and those that may find `priv` for them.
    pub(super) fn of_file(&self, file: &PrivateFile) -> BTreeSet<&FunctionId> {
        let mut readers = BTreeSet::from_iter(self.functions_naming(file));
        let ReadersInApplication { finding_priv, directories, .. } = &self.by_application[&file.application];
        let is_read_on_demand =
            LIBRARIES.files.not_read_at_start.iter().any(|directory| file.path.starts_with(directory));
        // A function that does not look the directory up may have been given one that was looked up at start.
        let is_found_anew = !readers.is_empty() && readers.iter().all(|reader| finding_priv.contains(reader));
        if !is_read_on_demand && !is_found_anew {
            let has_the_file = |directory: &String| Path::new(&file.path).starts_with(directory);
            let may_get_there =
                |reader: &&FunctionId| directories.get(reader).is_none_or(|own| own.iter().any(has_the_file));
            readers.extend(finding_priv.iter().filter(may_get_there));
        }
        readers
    }

    /// The readers of all changed files.
    pub(super) fn all(&self, comparison: Comparison<'_>) -> FileReaders {
        FileReaders {
            functions: comparison.files.iter().flat_map(|file| self.of_file(file)).cloned().collect(),
            are_recorded: comparison.files.iter().all(|file| {
                self.functions_naming(file).next().is_none()
                    && (!file.is_asset_manifest() || self.of_file(file).is_empty())
            }),
        }
    }

    /// The functions that both find `priv` and name the file.
    pub(super) fn building_the_path(&self, file: &PrivateFile) -> impl Iterator<Item = &FunctionId> {
        self.functions_naming(file)
            .filter(|reader| self.by_application[&file.application].finding_priv.contains(reader))
    }

    /// The functions whose code contains the name of this file.
    fn functions_naming(&self, file: &PrivateFile) -> impl Iterator<Item = &FunctionId> {
        self.by_application[&file.application].naming.get(file_name(&file.path)).into_iter().flatten()
    }

    /// The VM's root directory stays that of the release that it booted, so a module that starts from there finds the old file.
    pub(super) fn under_the_old_root(&self, comparison: Comparison<'_>) -> Vec<StartupChange> {
        let mut changes = Vec::new();
        for file in comparison.files {
            for reader in
                self.functions_naming(file).filter(|reader| finds_the_root(comparison.from, &reader.module))
            {
                let description = format!(
                    "priv/{} of {} changed, and {} looks for it under the root directory, which stays that of the old release",
                    file.path,
                    file.application,
                    source_name(&reader.module)
                );
                changes.push(StartupChange {
                    runs_at_boot: true,
                    is_restartable: false,
                    subject: StartupSubject::File,
                    ..StartupChange::of_processes(&reader.module, description)
                });
            }
        }
        changes
    }

    /// A path that was looked up before the upgrade still leads into the old release.
    pub(super) fn old_paths(&self, comparison: Comparison<'_>) -> Vec<ShapeChange> {
        let mut paths = BTreeMap::<_, BTreeSet<_>>::new();
        // The upgrade reloads the asset manifest.
        for file in comparison.files.iter().filter(|file| !file.is_asset_manifest()) {
            paths.entry(&file.application).or_default().insert(format!("priv/{}", file.path));
        }
        let to_change = |(application, paths): (&ApplicationName, BTreeSet<String>)| ShapeChange {
            description: format!("{} of {application} changed", first_few(&paths, ", ")),
            shape: Shape::Path { application: application.clone(), paths },
            modules: self.by_application[application]
                .finding_priv
                .iter()
                .map(|function| function.module.clone())
                .collect(),
            is_local: false,
            is_verifiable: false,
        };
        paths.into_iter().map(to_change).collect()
    }
}

impl ReadersInApplication {
    fn of(programs: Programs<'_>, application: &ApplicationName, file_names: &BTreeSet<&str>) -> Self {
        let program = programs.from;
        let mut readers = Self::default();
        for module in program.module_names().filter(|module| program.application(module) == Some(application))
        {
            // The callee may be the module's own `priv_dir/0`, which the module's imports do not show.
            let finds_priv = |callee: &FunctionId| LIBRARIES.files.finding_priv.contains(callee);
            readers.finding_priv.extend(program.callers_in(module, finds_priv));
            // Most releases of a web app change an asset, and few of its modules name one.
            if program.texts(module).is_some_and(|texts| !file_names.iter().any(|name| texts.may_name(name)))
            {
                continue;
            }
            for (function, body) in &program.bodies(module).functions {
                for name in
                    body.texts.iter().map(|text| file_name(text)).filter(|name| file_names.contains(name))
                {
                    readers.naming.entry(name.to_owned()).or_default().insert(function.clone());
                }
            }
        }
        let with_directories =
            |function: &FunctionId| Some((function.clone(), directories::looked_up_by(programs, function)?));
        readers.directories = readers.finding_priv.iter().filter_map(with_directories).collect();
        readers
    }
}

fn finds_the_root(program: &Program<'_>, module: &str) -> bool {
    program
        .interface(module)
        .is_some_and(|interface| interface.calls_one_of(&LIBRARIES.files.finding_the_root))
        || program.bodies(module).all().any(|body| body.texts.contains("RELEASE_ROOT"))
}
