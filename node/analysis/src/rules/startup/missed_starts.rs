//! Finds changes that take effect only when something starts: children, and code or files that only start-up code uses.

use crate::beam::{FunctionId, Symbol, source_name};
use crate::diff::applications::PrivateFile;
use crate::diff::modules::ChangedModule;
use crate::releases::program::Program;
use crate::rules::shapes::declared::ShapeChange;
use crate::rules::shapes::outdated as values;
use crate::rules::startup::boot::{self, BootChange, BootFact};
use crate::rules::startup::change::StartupChange;
use crate::rules::startup::readers::Readers;
use crate::rules::startup::roots::{Ancestors, Graph, Root};
use crate::rules::startup::running;
use crate::rules::startup::stored;
use relupd_release::info::ReleaseError;
use relupd_release::verdict::StartupSubject;
use std::collections::{BTreeMap, BTreeSet};

/// Functions with these names tell something outside the process about it, under a name that the caller computes.
const REGISTERS: [&str; 7] =
    ["attach", "attach_many", "join", "reg", "register", "register_name", "subscribe"];

/// With one of these, `start_link` gives its process a name.
const NAMES: [&str; 3] = ["global", "local", "name"];

#[derive(Default)]
pub(crate) struct Startup {
    pub(crate) changes: Vec<StartupChange>,
    pub(crate) boot: Vec<BootChange>,
    /// The stored results and paths that would be outdated.
    pub(crate) stored: Vec<ShapeChange>,
    /// The LiveViews, components and hooks whose `mount` changed.
    pub(crate) remounts: BTreeSet<String>,
    /// The functions that may read a changed file.
    pub(crate) readers: BTreeSet<FunctionId>,
}

/// A function that changed, or that may read a changed file.
#[derive(Default)]
struct Cause {
    description: String,
    is_changed: bool,
    /// Whether `code_change` can make up for the change, because it has no effect outside the state.
    only_changes_state: bool,
    evidence: BTreeSet<usize>,
}

type Causes = BTreeMap<FunctionId, Cause>;

impl Startup {
    /// `converted` are the modules whose processes convert their state, which replaces running `init` again.
    pub(crate) fn compare(
        program: &Program<'_, '_>,
        graph: &mut Graph<'_, '_, '_>,
        modules: &[&ChangedModule<'_>],
        files: &[PrivateFile],
        converted: &BTreeSet<String>,
    ) -> Result<Self, ReleaseError> {
        let (mut startup, mut causes) = (Self::default(), Causes::new());
        startup.add_functions(program, modules, &mut causes)?;
        startup.add_files(program, graph, files, &mut causes)?;
        let ancestors = graph.ancestors(causes.keys())?;
        startup.add_roots(program, graph, &ancestors, &causes, converted)?;
        startup.add_deferred(program, &ancestors, &causes, modules)?;
        startup.add_dynamic_callers(program, graph, &ancestors, &causes)?;
        let describe = |function: &FunctionId| causes[function].description.clone();
        startup.stored.extend(stored::results(program, graph, &ancestors, describe)?);
        for module in modules {
            let interface = graph.interfaces.get(module.name).filter(|_| !converted.contains(module.name));
            startup.changes.extend(interface.and_then(|interface| running::removed_state(interface, module)));
            startup.changes.extend(running::removed_timer(module));
            startup.boot.extend(BootChange::of_interface(module));
        }
        Ok(startup)
    }

    fn add_functions(
        &mut self,
        program: &Program<'_, '_>,
        modules: &[&ChangedModule<'_>],
        causes: &mut Causes,
    ) -> Result<(), ReleaseError> {
        for module in modules {
            let mut loops = program.system_loops(module.name)?;
            loops.retain(|_| !running::sends_at_start(&module.before));
            for function in module.changed_functions() {
                let mut cause = Cause {
                    description: boot::changed(function, module.is_reordered),
                    is_changed: true,
                    only_changes_state: module.has_same_effects(function),
                    evidence: BTreeSet::new(),
                };
                // A consolidated protocol only dispatches, and a special process enters its loop just to wait.
                if module.application.is_some() && !loops.contains(function) {
                    cause.evidence.insert(self.boot.len());
                    let ran = BootChange::new(BootFact::Ran(function.clone()), [function.module.clone()]);
                    self.boot.push(BootChange { is_reordered: module.is_reordered, ..ran });
                }
                causes.insert(function.clone(), cause);
            }
        }
        Ok(())
    }

    fn add_files(
        &mut self,
        program: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
        files: &[PrivateFile],
        causes: &mut Causes,
    ) -> Result<(), ReleaseError> {
        let mut all = BTreeMap::new();
        for application in BTreeSet::from_iter(files.iter().map(|file| &file.application.name)) {
            all.insert(application, Readers::of(program, graph, application.as_str(), files)?);
        }
        let mut unrecorded = BTreeSet::new();
        for file in files {
            let (readers, index) = (&all[&file.application.name], self.boot.len());
            let mut read = BootChange::of_file(file);
            for reader in readers.of_file(file) {
                let cause = causes.entry(reader.clone()).or_default();
                if !cause.is_changed {
                    cause.description = format!("priv/{} of {} changed", file.path, file.application.name);
                    cause.only_changes_state = true;
                }
                cause.evidence.extend((!file.lists_assets()).then_some(index));
                read.modules.insert(reader.module.clone());
                self.readers.insert(reader.clone());
            }
            for namer in readers.naming(file) {
                self.changes.extend(under_the_root(program, &namer.module, file)?);
            }
            self.boot.extend((!file.lists_assets()).then_some(read));
            // A function that builds the file's path may hand it to native code, which the record does not see.
            unrecorded.extend(readers.naming(file).filter(|namer| readers.looks_up.contains(namer)));
        }
        for reader in unrecorded {
            causes.entry(reader.clone()).or_default().evidence.clear();
        }
        let looks_up = |file: &PrivateFile| {
            all[&file.application.name].looks_up.iter().map(|one| one.module.clone()).collect()
        };
        self.stored = values::old_paths(files, looks_up);
        Ok(())
    }

    fn add_roots(
        &mut self,
        program: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
        ancestors: &Ancestors<'_>,
        causes: &Causes,
        converted: &BTreeSet<String>,
    ) -> Result<(), ReleaseError> {
        if ancestors.roots.is_empty() {
            return Ok(());
        }
        let runs_again = ancestors.changed_below(ancestors.entries.iter().copied());
        let started = graph.started_at_boot()?;
        let application =
            |function: &FunctionId| program.modules.get(function.module.as_str()).map(|one| &one.application);
        for (function, &(symbol, root)) in &ancestors.roots {
            let module = &function.module;
            let converts =
                root == Root::Process && function.name != "start_link" && converted.contains(module);
            // Its processes cannot be counted, so assume that it has some.
            let is_hosted = graph.interfaces.get(module.as_str()).is_some_and(|one| one.is_hosted());
            for (changed, path) in ancestors.paths_from(symbol) {
                let cause = &causes[changed];
                let is_converted = converts && cause.only_changes_state;
                for &index in &cause.evidence {
                    let starters = &mut self.boot[index].starters;
                    let kind = match root {
                        _ if is_converted => &mut starters.converted,
                        Root::Boot | Root::ChildSpec => &mut starters.others,
                        Root::Supervisor | Root::Process => &mut starters.processes,
                        Root::Mount => &mut starters.converted,
                    };
                    kind.insert(module.clone());
                }
                // A process that keeps a result of shared code has simply kept its state. Children and subscriptions are
                // not state, so for them even shared code counts.
                let decides_children =
                    root <= Root::Supervisor && application(changed) == application(function);
                if is_converted
                    || (!decides_children && runs_again.contains(changed) && !registers(program, &path)?)
                {
                    continue;
                }
                if root == Root::Mount {
                    self.remounts.insert(module.clone());
                    continue;
                }
                let description =
                    describe(&cause.description, changed, function, root, runs_again.contains(changed));
                let change = cause.missed_by(module, description, &named(program, &path));
                self.changes.push(StartupChange {
                    runs_at_boot: root == Root::Boot || started.contains(module) || is_hosted,
                    is_restartable: root >= Root::Supervisor,
                    evidence: if is_hosted { BTreeSet::new() } else { change.evidence.clone() },
                    ..change
                });
            }
        }
        Ok(())
    }

    /// A server that names a function of another module may call it through a variable.
    fn add_dynamic_callers(
        &mut self,
        program: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
        ancestors: &Ancestors<'_>,
        causes: &Causes,
    ) -> Result<(), ReleaseError> {
        let servers =
            graph.interfaces.iter().filter(|(_, one)| one.exports_any(&["handle_info", "handle_continue"]));
        let servers = Vec::from_iter(servers);
        for &entry in &ancestors.entries {
            let FunctionId { name, arity, .. } = program.files.symbols.borrow().id(entry);
            for (server, _) in
                servers.iter().filter(|(_, one)| one.mentions(&name) && !one.exports(&name, arity))
            {
                if program.bodies(server)?.functions.values().any(|body| body.atoms.contains(&name)) {
                    for index in
                        ancestors.changed_below([entry]).iter().flat_map(|one| &causes[*one].evidence)
                    {
                        self.boot[*index].dynamic_callers.insert((**server).to_owned());
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds the work that `init/1` leaves to a message. It may run after the record has ended, so no record clears it.
    fn add_deferred(
        &mut self,
        program: &Program<'_, '_>,
        ancestors: &Ancestors<'_>,
        causes: &Causes,
        modules: &[&ChangedModule<'_>],
    ) -> Result<(), ReleaseError> {
        for &entry in &ancestors.entries {
            let callback = program.files.symbols.borrow().id(entry);
            if !callback.is("handle_info", 2) && !callback.is("handle_cast", 2) {
                continue;
            }
            let (module, bodies) = (&callback.module, program.bodies(&callback.module)?);
            for index in
                ancestors.changed_below([entry]).iter().flat_map(|changed| &causes[*changed].evidence)
            {
                let starters = &mut self.boot[*index].starters;
                if starters.processes.is_empty()
                    && starters.others.is_empty()
                    && starters.converted.is_empty()
                {
                    starters.processes.insert(module.clone());
                }
            }
            for tag in running::deferred_by_init(module, &bodies) {
                let key = (callback.clone(), tag.to_owned());
                let Some(clause) = bodies.clauses.get(&key) else { continue };
                let after =
                    modules.iter().find(|one| one.name == module).map(|one| one.after.clauses.get(&key));
                let callees = clause.callees.iter().map(|one| program.files.symbols.borrow_mut().of_id(one));
                let mut changed = ancestors.changed_below(Vec::from_iter(callees));
                changed.extend(
                    after.filter(|new| new.is_none_or(|new| new.digest != clause.digest)).map(|_| &callback),
                );
                for (function, cause) in changed.into_iter().filter_map(|one| causes.get_key_value(one)) {
                    let description = format!(
                        "{}, and {} only runs it for the message {tag}, which init/1 sends",
                        cause.description,
                        source_name(module)
                    );
                    let change = cause.missed_by(module, description, std::slice::from_ref(function));
                    self.changes.push(StartupChange {
                        evidence: BTreeSet::new(),
                        path: Vec::new(),
                        ..change
                    });
                }
            }
        }
        Ok(())
    }
}

impl Cause {
    /// `path` ends with this cause.
    fn missed_by(&self, module: &str, description: String, path: &[FunctionId]) -> StartupChange {
        StartupChange {
            cause: path.last().map_or(module, |function| &function.module).to_owned(),
            subject: if self.is_changed { StartupSubject::Code } else { StartupSubject::File },
            path: path.iter().map(ToString::to_string).collect(),
            evidence: self.evidence.clone(),
            through: path.iter().map(|function| function.module.clone()).collect(),
            ..StartupChange::of_processes(module, description)
        }
    }
}

/// The VM's root directory stays that of the release that it booted, so a module that starts from there finds the old file.
fn under_the_root(
    program: &Program<'_, '_>,
    module: &str,
    file: &PrivateFile,
) -> Result<Option<StartupChange>, ReleaseError> {
    let asks_the_vm = program.interface(module)?.is_some_and(|one| one.calls("code", "root_dir"));
    let is_from_root = asks_the_vm
        || program.bodies(module)?.functions.values().any(|body| body.texts.contains("RELEASE_ROOT"));
    let description = format!(
        "priv/{} of {} changed, and {} looks for it under the root directory, which stays that of the old release",
        file.path,
        file.application.name,
        source_name(module)
    );
    Ok(is_from_root.then(|| StartupChange {
        runs_at_boot: true,
        is_restartable: false,
        subject: StartupSubject::File,
        ..StartupChange::of_processes(module, description)
    }))
}

fn named(program: &Program<'_, '_>, path: &[Symbol]) -> Vec<FunctionId> {
    path.iter().map(|one| program.files.symbols.borrow().id(*one)).collect()
}

/// Whether the last function of a path, or its caller, subscribes to something or registers a name.
fn registers(program: &Program<'_, '_>, path: &[Symbol]) -> Result<bool, ReleaseError> {
    for (function, &symbol) in named(program, path).iter().zip(path).rev().take(2) {
        let (bodies, calls) = (program.bodies(&function.module)?, program.calls(&function.module)?);
        let mentions = |atom| bodies.functions.get(function).is_some_and(|body| body.atoms.contains(atom));
        let names_a_server =
            mentions("via") || (function.name == "start_link" && NAMES.into_iter().any(mentions));
        let symbols = program.files.symbols.borrow();
        if names_a_server
            || calls.of_function(symbol).any(|callee| REGISTERS.contains(&symbols.id(callee).name.as_str()))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn describe(what: &str, cause: &FunctionId, function: &FunctionId, root: Root, is_shared: bool) -> String {
    let (module, only) = (source_name(&function.module), if is_shared { "" } else { "only " });
    match root {
        Root::ChildSpec | Root::Supervisor => format!("{what}, so the children of {module} may differ"),
        Root::Boot if cause == function => format!("{what}, and it only runs at boot"),
        Root::Boot => format!("{what}, and {function} {only}uses it at boot"),
        Root::Process | Root::Mount if cause == function => format!("{what}, and it only runs at start"),
        Root::Process | Root::Mount => format!("{what}, and {function} {only}uses it at start"),
    }
}
