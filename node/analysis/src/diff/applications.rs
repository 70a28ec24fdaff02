//! Compares everything but the app's modules: the runtime, the applications and their private files.

use super::configuration::{self, ConfigurationChange};
use super::kind::ChangeKind;
use crate::libraries::{LIBRARIES, is_platform};
use crate::releases::{Program, Programs, app_resource, have_same_content};
use relupd_release::elf::is_elf;
use relupd_release::manifest::{EntryKind, ManifestEntry};
use relupd_release::rel::Application;
use relupd_release::terms::{Term, consult_one};
use relupd_release::verdict::RestartCause;
use relupd_release::{ApplicationName, ApplicationVersion};
use std::collections::{BTreeMap, BTreeSet};

/// The keys of an `.app` file that determine what a boot starts.
const START_KEYS: [&str; 3] = ["mod", "start_phases", "included_applications"];

/// An application that was added or removed, or whose version changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationChange {
    pub name: ApplicationName,
    pub from: Option<ApplicationVersion>,
    pub to: Option<ApplicationVersion>,
    pub change: ChangeKind,
    /// Whether the release starts it rather than just loading it.
    pub is_started: bool,
}

/// A file in an application's `priv` directory that was added, removed or changed.
pub(crate) struct PrivateFile {
    pub(crate) application: ApplicationName,
    /// The path within `priv`.
    pub(crate) path: String,
}

impl PrivateFile {
    pub(crate) fn is_asset_manifest(&self) -> bool {
        self.path.ends_with(&LIBRARIES.phoenix.asset_manifest)
    }

    /// Whether the file is one of those that this asset manifest describes.
    pub(crate) fn is_asset_in(&self, manifest: &Self) -> bool {
        let directory = manifest.path.trim_end_matches(&LIBRARIES.phoenix.asset_manifest);
        self.application == manifest.application
            && self.path.starts_with(directory)
            && !self.is_asset_manifest()
    }
}

/// What differs around the app's modules.
#[derive(Default)]
pub(crate) struct Environment {
    /// The differences that only a restart applies.
    pub(crate) restart: Vec<RestartCause>,
    pub(crate) files: Vec<PrivateFile>,
}

impl Environment {
    pub(crate) fn compare(programs: Programs<'_>) -> Self {
        let Programs { from, to } = programs;
        let mut found = Self::default();
        if from.info.erts != to.info.erts {
            found
                .restart
                .push(RestartCause::Erts { from: from.info.erts.to_string(), to: to.info.erts.to_string() });
            return found;
        }
        if !from.info.has_sasl {
            found.restart.push(RestartCause::NoSasl);
        }
        if is_erts_rebuilt(programs) {
            found.restart.push(RestartCause::ErtsRebuilt { version: to.info.erts.to_string() });
        }
        for (name, versions) in by_name(programs) {
            if let [Some(before), Some(after)] = versions {
                found.compare_application(programs, before, after);
            } else {
                found.restart.push(RestartCause::Application {
                    name: name.to_string(),
                    is_added: versions[0].is_none(),
                });
            }
        }
        let new_start_types = start_types(to);
        for (name, old) in start_types(from) {
            if new_start_types.get(&name).is_some_and(|new| *new != old) {
                found.restart.push(RestartCause::StartType { name });
            }
        }
        for change in configuration::compare(programs) {
            match &change {
                ConfigurationChange::Key(key, _) if !may_read_configuration_of(to, &key.application) => {}
                _ => found.restart.push(change.to_cause()),
            }
        }
        found
    }

    fn compare_application(&mut self, programs: Programs<'_>, before: &Application, after: &Application) {
        let name = after.name.as_str();
        if is_platform(name) && before.version != after.version {
            self.restart.push(RestartCause::Platform {
                name: name.to_owned(),
                from: before.version.to_string(),
                to: after.version.to_string(),
            });
            return;
        }
        self.compare_files(programs, before, after);

        let old = app_resource(programs.from, before);
        let new = app_resource(programs.to, after);
        for key in START_KEYS.into_iter().filter(|key| old.get(key) != new.get(key)) {
            self.restart.push(RestartCause::StartKey { name: name.to_owned(), key: key.to_owned() });
        }
        let defaults = |resource: &Term| {
            let defaults = resource.get("env").cloned().unwrap_or(Term::List(Vec::new()));
            Term::List(vec![Term::Tuple(vec![Term::atom(name), defaults])])
        };
        for change in configuration::changed_keys(&defaults(&old), &defaults(&new)) {
            self.restart.push(RestartCause::Default { name: name.to_owned(), change: change.to_string() });
        }
    }

    fn compare_files(&mut self, programs: Programs<'_>, before: &Application, after: &Application) {
        let name = after.name.as_str();
        let old = BTreeMap::from_iter(programs.from.manifest.below(&format!("lib/{before}/")));
        let new = BTreeMap::from_iter(programs.to.manifest.below(&format!("lib/{after}/")));
        let mut is_rebuilt = false;
        for &path in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            let files = [old.get(path).copied(), new.get(path).copied()];
            if have_same_content(files)
                || files.iter().flatten().any(|file| file.kind == EntryKind::Directory)
            {
                continue;
            }
            match path.strip_prefix("priv/") {
                Some(path) if is_native_code(programs.to, path, files) => {
                    self.restart.push(RestartCause::NativeCode {
                        name: name.to_owned(),
                        path: path.to_owned(),
                        has_new_version: before.version != after.version,
                    })
                }
                Some(path) => {
                    self.files.push(PrivateFile { application: after.name.clone(), path: path.to_owned() })
                }
                None if is_rebuilt || !is_platform(name) || !path.ends_with(".beam") => {}
                None => {
                    is_rebuilt = logic_differs(programs.to, files);
                    if is_rebuilt {
                        self.restart.push(RestartCause::Rebuilt { library: after.to_string() });
                    }
                }
            }
        }
    }
}

/// The applications that were added or removed, or whose version changed.
pub(crate) fn changed_versions(programs: Programs<'_>) -> Vec<ApplicationChange> {
    let changes = by_name(programs).into_iter().map(|(name, versions)| ApplicationChange {
        name: name.clone(),
        from: versions[0].map(|application| application.version.clone()),
        to: versions[1].map(|application| application.version.clone()),
        change: ChangeKind::between(versions),
        is_started: programs.both().iter().any(|program| program.info.permanent.contains(name)),
    });
    changes.filter(|change| change.from != change.to).collect()
}

fn by_name(programs: Programs<'_>) -> BTreeMap<&ApplicationName, [Option<&Application>; 2]> {
    let mut applications = BTreeMap::<_, [_; 2]>::new();
    for (side, program) in programs.both().into_iter().enumerate() {
        for application in &program.info.applications {
            applications.entry(&application.name).or_default()[side] = Some(application);
        }
    }
    applications
}

/// Build tools such as esbuild keep their configuration in the release, although they are not part of it. Shipped code
/// may still read the configuration of any application that it names.
fn may_read_configuration_of(program: &Program<'_>, application: &str) -> bool {
    let may_name_it =
        |module| program.interface(module).is_none_or(|interface| interface.mentions(application));
    program.has_application(application) || program.module_names().any(may_name_it)
}

/// The scripts beside the emulator are ignored, because they contain paths from the build machine.
fn is_erts_rebuilt(Programs { from, to }: Programs<'_>) -> bool {
    let directory = format!("erts-{}/bin/", to.info.erts);
    let emulator = format!("{directory}beam.smp");
    if !have_same_content([from.manifest.entry(&emulator), to.manifest.entry(&emulator)]) {
        return true;
    }
    let mut files = to.manifest.below(&directory);
    files.any(|(_, file)| is_changed_binary(to, [from.manifest.entry(file.path.as_str()), Some(file)]))
}

fn is_changed_binary(program: &Program<'_>, files: [Option<&ManifestEntry>; 2]) -> bool {
    let [Some(_), Some(after @ ManifestEntry { kind: EntryKind::File { .. }, .. })] = files else {
        return false;
    };
    !have_same_content(files) && is_elf(&program.content(after))
}

fn is_native_code(program: &Program<'_>, path: &str, files: [Option<&ManifestEntry>; 2]) -> bool {
    if path.ends_with(".so") || path.contains(".so.") {
        return true;
    }
    let is_executable =
        |file: &&ManifestEntry| matches!(file.kind, EntryKind::File { mode, .. } if mode.is_executable());
    let Some(executable) = files.into_iter().flatten().find(is_executable) else {
        return is_changed_binary(program, files);
    };
    let content = program.content(executable);
    is_elf(&content) || content.starts_with(b"#!")
}

/// Literals are ignored, because they contain paths from the machine that built OTP.
fn logic_differs(program: &Program<'_>, files: [Option<&ManifestEntry>; 2]) -> bool {
    match files.map(|file| program.parse_beam(file?)) {
        [Some(old), Some(new)] => old.logic != new.logic,
        // If a module is missing or cannot be parsed, any change in it counts.
        _ => true,
    }
}

/// How the `.rel` file starts each application, such as `permanent` or `load`.
fn start_types(program: &Program<'_>) -> BTreeMap<String, String> {
    // The release could not have been opened with an invalid `.rel` file.
    let rel = consult_one(&program.file(&program.manifest.rel_path()).unwrap_or_default());
    let applications = rel.iter().filter_map(|rel| rel.as_tuple()?.get(3)?.as_list()).flatten();
    let start_type = |application: &Term| {
        let elements = application.as_tuple()?;
        let start_type = elements.get(2).and_then(Term::as_atom).unwrap_or("permanent");
        Some((elements.first()?.as_atom()?.to_owned(), start_type.to_owned()))
    };
    applications.filter_map(start_type).collect()
}
