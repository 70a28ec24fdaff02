//! Finds changes that take effect only when something starts: children, and code or files that only start-up code uses.

use super::environment::PrivateFile;
use super::graph::{Graph, Root};
use super::modules::ChangedModule;
use super::program::Program;
use super::reason::{RestartCause, StartupSubject};
use crate::beam::{Bodies, FunctionId, source_name};
use crate::info::ReleaseError;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Directories in `priv` that are read on demand or at compile time, by convention.
const NOT_READ_AT_START: [&str; 3] = ["static/", "gettext/", "repo/"];

/// A change that a running process of `module` has missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartupChange {
    pub module: String,
    /// The module that changed, which may be another one.
    pub cause: String,
    pub description: String,
    /// Whether every boot runs this code. Otherwise it only matters while `module` has a process.
    pub runs_at_boot: bool,
    /// Whether restarting the process applies the change.
    pub is_restartable: bool,
    /// The calls that lead from the start-up code to the change.
    #[serde(default)]
    pub path: Vec<String>,
    /// Whether the process misses a conversion for a downgrade, and not start-up code.
    #[serde(default)]
    pub lacks_downgrade: bool,
    #[serde(default)]
    pub subject: StartupSubject,
}

impl StartupChange {
    /// Whether the module's own code changed, rather than another module or a file that it reads.
    pub(super) fn is_in_own_code(&self) -> bool {
        self.cause == self.module && self.subject == StartupSubject::Code
    }

    pub(super) fn to_cause(&self) -> RestartCause {
        let Self { module, cause: changed, description: change, is_restartable, path, subject, .. } =
            self.clone();
        if self.lacks_downgrade {
            RestartCause::NoDowngrade { module }
        } else {
            RestartCause::Startup { change, module, changed, is_restartable, path, subject }
        }
    }
}

#[derive(Default)]
pub(super) struct Startup {
    pub(super) changes: Vec<StartupChange>,
    /// The LiveViews, components and hooks whose `mount` changed.
    pub(super) remounts: BTreeSet<String>,
}

impl Startup {
    /// `converted` are the modules whose processes convert their state, which replaces running `init` again.
    pub(super) fn compare(
        program: &Program<'_, '_>,
        graph: &mut Graph<'_, '_, '_>,
        modules: &[&ChangedModule<'_>],
        files: &[PrivateFile],
        converted: &BTreeSet<String>,
    ) -> Result<Self, ReleaseError> {
        let mut causes = readers(program, graph, files)?;
        let changed = BTreeSet::from_iter(modules.iter().flat_map(|module| module.changed_functions()));
        causes.extend(changed.iter().map(|&function| (function.clone(), format!("{function} changed"))));
        let ancestors = graph.ancestors(causes.keys())?;
        let runs_again = ancestors.changed_below(ancestors.entries.iter().copied());
        let started = if ancestors.roots.is_empty() { BTreeSet::new() } else { graph.started_at_boot()? };
        let application =
            |function: &FunctionId| program.modules.get(function.module.as_str()).map(|one| &one.application);
        let mut startup = Self::default();
        for (function, &(symbol, root)) in &ancestors.roots {
            // A process that keeps a result of shared code has simply kept its state. Children are not state, so there
            // the application's own code counts even if it is shared.
            let counts = |cause: &&FunctionId| {
                let decides_children =
                    root <= Root::Supervisor && application(cause) == application(function);
                decides_children || !runs_again.contains(*cause)
            };
            let is_converted = root == Root::Process
                && function.name != "start_link"
                && converted.contains(&function.module);
            // Its processes cannot be counted, so assume that it has some.
            let is_hosted = graph.interfaces.get(function.module.as_str()).is_some_and(|one| one.is_hosted());
            for (cause, path) in
                ancestors.paths_from(symbol).into_iter().filter(|(cause, _)| counts(cause) && !is_converted)
            {
                if root == Root::Mount {
                    startup.remounts.insert(function.module.clone());
                    continue;
                }
                startup.changes.push(StartupChange {
                    module: function.module.clone(),
                    cause: cause.module.clone(),
                    description: describe(&causes[cause], cause, function, root),
                    runs_at_boot: root == Root::Boot || started.contains(&function.module) || is_hosted,
                    is_restartable: root >= Root::Supervisor,
                    lacks_downgrade: false,
                    subject: if changed.contains(cause) {
                        StartupSubject::Code
                    } else {
                        StartupSubject::File
                    },
                    path: path
                        .iter()
                        .map(|one| program.files.symbols.borrow().id(*one).to_string())
                        .collect(),
                });
            }
        }
        for module in modules {
            startup.changes.extend(removed_state(graph, module).filter(|_| !converted.contains(module.name)));
            if params_set_new_assign(module) {
                startup.remounts.insert(module.name.to_owned());
            }
        }
        Ok(startup)
    }
}

fn describe(what: &str, cause: &FunctionId, function: &FunctionId, root: Root) -> String {
    let module = source_name(&function.module);
    match root {
        Root::ChildSpec | Root::Supervisor => format!("{what}, so the children of {module} may differ"),
        Root::Boot if cause == function => format!("{what}, and it only runs at boot"),
        Root::Boot => format!("{what}, and {function} only uses it at boot"),
        Root::Process | Root::Mount if cause == function => format!("{what}, and it only runs at start"),
        Root::Process | Root::Mount => format!("{what}, and {function} only uses it at start"),
    }
}

/// The functions that may read a changed file: those that name it, and those that look up `priv` for others.
fn readers(
    program: &Program<'_, '_>,
    graph: &Graph<'_, '_, '_>,
    files: &[PrivateFile],
) -> Result<BTreeMap<FunctionId, String>, ReleaseError> {
    let mut found = BTreeMap::new();
    for application in files.iter().map(|file| &file.application.name).collect::<BTreeSet<_>>() {
        let (mut named_by, mut looks_up) = (BTreeMap::<String, Vec<_>>::new(), Vec::new());
        let is_own = |module: &&&str| program.modules[**module].application.as_ref() == Some(application);
        for module in graph.interfaces.keys().filter(is_own) {
            for (function, body) in &program.bodies(module)?.functions {
                for text in &body.texts {
                    named_by.entry(file_name(text).to_owned()).or_default().push(function.clone());
                }
            }
            let finds_priv =
                |callee: &FunctionId| ["priv_dir", "app_dir", "lib_dir"].contains(&callee.name.as_str());
            looks_up.extend(program.callers_in(module, finds_priv)?);
        }
        for PrivateFile { path, .. } in files.iter().filter(|file| file.application.name == *application) {
            let is_suspect = !NOT_READ_AT_START.iter().any(|directory| path.starts_with(directory));
            let namers = named_by.get(file_name(path));
            // A function that does not look the directory up may have been given one that was looked up at start.
            let is_found_anew =
                namers.is_some_and(|namers| namers.iter().all(|namer| looks_up.contains(namer)));
            let readers = namers.into_iter().chain((is_suspect && !is_found_anew).then_some(&looks_up));
            let what = format!("priv/{path} of {application} changed");
            found.extend(readers.flatten().map(|reader| (reader.clone(), what.clone())));
        }
    }
    Ok(found)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// A state machine with one function per state may be in a state that no longer exists.
fn removed_state(graph: &Graph<'_, '_, '_>, module: &ChangedModule<'_>) -> Option<StartupChange> {
    let interface = graph.interfaces.get(module.name).filter(|one| one.mentions("state_functions"))?;
    let state =
        interface.exported().find(|one| one.arity == 3 && !module.after.functions.contains_key(one))?;
    Some(StartupChange {
        module: module.name.to_owned(),
        cause: module.name.to_owned(),
        description: format!("the state function {state} was removed"),
        runs_at_boot: false,
        is_restartable: true,
        path: Vec::new(),
        lacks_downgrade: false,
        subject: StartupSubject::Code,
    })
}

/// A LiveView runs `handle_params` right after `mount`, so an open view lacks an assign that is new there.
fn params_set_new_assign(module: &ChangedModule<'_>) -> bool {
    let callback = FunctionId::new(module.name, "handle_params", 3);
    let atoms = |bodies: &Bodies| -> BTreeSet<String> {
        let reached = bodies.reached([&callback]).into_iter().filter_map(|one| bodies.functions.get(one));
        reached.flat_map(|body| body.atoms.iter().cloned()).collect()
    };
    let is_required =
        |key: &String| module.after.functions.values().any(|body| body.required_keys.contains(key));
    atoms(&module.after).difference(&atoms(&module.before)).any(is_required)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_a_module_reads_is_not_its_own_code() {
        let change = |subject| StartupChange {
            module: "shop_sup".to_owned(),
            cause: "shop_sup".to_owned(),
            description: String::new(),
            runs_at_boot: true,
            is_restartable: true,
            path: Vec::new(),
            lacks_downgrade: false,
            subject,
        };
        assert!(change(StartupSubject::Code).is_in_own_code());
        assert!(!change(StartupSubject::File).is_in_own_code());
    }
}
