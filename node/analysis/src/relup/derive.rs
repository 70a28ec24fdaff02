//! Runs every rule for one direction of a derived relup.

use super::changes::Changes;
use crate::diff::applications::{Environment, PrivateFile, changed_versions};
use crate::diff::files::{self, StartScripts};
use crate::diff::modules::{self, ChangedModule};
use crate::diff::{library_modules, supervisors};
use crate::graph::CallGraph;
use crate::holders::{self, Candidate, Holders, Place};
use crate::releases::{Program, Programs};
use crate::rules::coverage::{self, Flags};
use crate::rules::loading::{self, Conversion};
use crate::rules::shapes::declared::{Shapes, UnknownRecords};
use crate::rules::shapes::outdated;
use crate::rules::startup::{self, BootFact, FileReaders, StartupChange};
use crate::rules::{Comparison, appups, connections, processes, queries, timers, versions, work};
use relupd_release::ApplicationName;
use relupd_release::relup::{Direction, RelupScript};
use relupd_release::verdict::{Reason, RestartCause, StartupSubject};
use std::collections::BTreeSet;

/// The part of an upgrade that appups describe.
#[derive(Clone, Copy)]
pub(super) struct ByAppup<'a> {
    pub(super) applications: &'a BTreeSet<ApplicationName>,
    pub(super) script: &'a RelupScript,
}

pub(super) fn changes(programs: Programs<'_>, direction: Direction, by_appup: ByAppup<'_>) -> Changes {
    let Programs { from, to } = programs;
    let newer = if direction == Direction::Up { to } else { from };
    let script = by_appup.script;
    let environment = Environment::compare(programs);
    let mut changes = Changes::default();
    changes.require_restart(environment.restart);
    changes.warnings.extend(versions::untested(to).into_iter().map(Reason::from));
    if from.info.erts != to.info.erts {
        return changes;
    }
    changes.require_restart(files::unexplained(programs, StartScripts::Compare));

    let modules = modules::compare(programs);
    let has_appup = |module: &&ChangedModule<'_>| {
        module.application.is_some_and(|name| by_appup.applications.contains(name))
    };
    let (with_appup, without_appup): (Vec<_>, Vec<_>) = modules.iter().partition(has_appup);
    changes.by_appup = script.replaced_modules().into_iter().map(str::to_owned).collect();
    changes.require_restart(appups::omitted_modules(script, programs, &with_appup));
    for module in &without_appup {
        changes.add_load(programs, module);
        changes.add_conversion(module, newer, direction);
    }
    changes.add_applications(to, &without_appup, &environment.files);

    from.read_ahead(
        &modules
            .iter()
            .filter(|module| !module.is_rebuilt())
            .filter_map(|module| module.application)
            .collect(),
    );
    let graph = CallGraph::of(from);
    let mut loaded = without_appup;
    loaded.extend(appups::merely_loaded(script, with_appup.iter().copied()));
    let comparison =
        Comparison { from, to, graph: &graph, modules: &modules, loaded: &loaded, files: &environment.files };
    changes.apply_rules(comparison, appups::converted_modules(script, newer, &with_appup));

    changes.require_restart(
        from.unparsable_modules().into_iter().map(|module| RestartCause::Unreadable { module }),
    );
    changes.require_restart(processes_omitted_by_appups(programs, by_appup));
    changes
}

impl Changes {
    /// A new rule is called from here.
    fn apply_rules(&mut self, comparison: Comparison<'_>, converted_by_appups: BTreeSet<String>) {
        let program = comparison.from;

        let startup = startup::find(comparison, &self.conversions);
        self.startup
            .extend(startup.changes.into_iter().map(|change| with_changed_children(comparison, change)));
        self.boot = startup.boot;
        self.outdated = startup.stored;
        self.remounts = startup.remounts;
        self.conversions.extend(converted_by_appups);

        self.work = work::find(comparison);
        if let Some(modules) = connections::to_renew(comparison) {
            self.renews_connections = true;
            self.remounts.extend(modules);
        }

        let losing_rows = self.add_holders(comparison, &startup.readers);
        self.near = processes::neighborhoods(comparison);
        self.recursive = Some(processes::recursive_functions(comparison));
        self.timed_servers = processes::servers_with_timeouts(program);
        self.system_loops =
            program.module_names().flat_map(|module| processes::system_loops(program, module)).collect();
        self.uninterruptible = Some(processes::uninterruptible_servers(comparison));

        self.outdated.extend(outdated::find(comparison, &self.near));
        self.add_shapes(comparison);
        self.add_timers(program);
        self.add_outdated_pages(&losing_rows | &connections::asking_about_new_assets(comparison));
        self.require_restart(queries::outdated(comparison));
        self.require_restart(versions::relied_on(comparison));
    }

    /// Returns the views that would lose rows.
    fn add_holders(&mut self, comparison: Comparison<'_>, readers: &FileReaders) -> BTreeSet<String> {
        let Holders { mut candidates, losing_rows, bystanders, users } = holders::find(comparison, readers);
        let flags = Flags::of(comparison);
        for candidate in &mut candidates {
            candidate.writers.take_if(|writers| !flags.cover(writers));
        }
        for module in &self.conversions {
            candidates.push(Candidate::new(Place::Server(module.clone()), module, Vec::new()));
        }
        for change in &mut self.boot {
            if let BootFact::Ran(function) = &change.fact {
                change.users = users.get(function).cloned();
            }
        }
        // A conversion or an appup does more than load code, whatever has run.
        if self.conversions.is_empty() && self.by_appup.is_empty() {
            self.witnesses = coverage::witnesses(comparison, &flags);
        }
        self.holders = Some(candidates);
        self.bystanders = bystanders;
        losing_rows
    }

    fn require_restart(&mut self, causes: impl IntoIterator<Item = RestartCause>) {
        self.restart.extend(causes.into_iter().map(Reason::from));
    }

    fn add_load(&mut self, programs: Programs<'_>, module: &ChangedModule<'_>) {
        self.require_restart(loading::on_load_cause(programs, module));
        self.require_restart(loading::unknown_chunk_cause(module));
        if let Some(load) = loading::load(programs, module) {
            self.loads.push(load);
        } else {
            self.removes.insert(module.name.to_owned());
        }
    }

    fn add_conversion(&mut self, module: &ChangedModule<'_>, newer: &Program<'_>, direction: Direction) {
        let Some(conversion) = loading::conversion(module, newer) else { return };
        let name = module.name.to_owned();
        if newer.interface(module.name).is_some_and(|interface| interface.is_hosted()) {
            self.require_restart([RestartCause::HostedConversion { module: name }]);
        } else if conversion == Conversion::Up && direction == Direction::Down {
            let description = RestartCause::NoDowngrade { module: name }.to_string();
            self.startup.push(StartupChange {
                lacks_downgrade: true,
                ..StartupChange::of_processes(module.name, description)
            });
        } else if direction == Direction::Up && loading::may_convert_twice(module) {
            self.require_restart([RestartCause::RepeatedConversion { module: name }]);
        } else {
            self.conversions.insert(name);
        }
    }

    /// Notes the applications whose directory the VM has to switch to.
    fn add_applications(&mut self, to: &Program<'_>, modules: &[&ChangedModule<'_>], files: &[PrivateFile]) {
        let mut changed = BTreeSet::from_iter(modules.iter().filter_map(|module| module.application));
        changed.extend(files.iter().map(|file| &file.application));
        for application in to.info.applications.iter().filter(|one| changed.contains(&one.name)) {
            self.applications.insert(application.name.clone(), format!("lib/{application}"));
        }
        self.has_new_assets = files.iter().any(PrivateFile::is_asset_manifest);
    }

    fn add_shapes(&mut self, comparison: Comparison<'_>) {
        let mut shapes = Shapes::compare(comparison.programs(), comparison.modules, UnknownRecords::Suspect);
        shapes.add_tables_of_callers(comparison.from, comparison.graph);
        self.struct_users = shapes.struct_users(comparison.from);
        self.require_restart(
            shapes.with_unknown_records.into_iter().map(|module| RestartCause::UnknownRecords { module }),
        );
        self.shapes = shapes.changes;
    }

    /// Adds the views that have to be renewed only because of what they show.
    fn add_outdated_pages(&mut self, views: BTreeSet<String>) {
        self.may_wait = &views - &self.remounts;
        self.remounts.extend(views);
    }

    /// A connection loses its timers when it is renewed. A server that converts its state is trusted with its timers too.
    fn add_timers(&mut self, program: &Program<'_>) {
        for change in timers::carrying_changed_shapes(program, &self.shapes) {
            if program.interface(&change.module).is_some_and(|interface| interface.roles.has_connections()) {
                self.remounts.insert(change.module);
            } else if !self.conversions.contains(&change.module) {
                self.startup.push(change);
            }
        }
    }
}

/// Names the children that a supervisor or an application adds or removes, if its own code has changed.
fn with_changed_children(comparison: Comparison<'_>, mut change: StartupChange) -> StartupChange {
    if change.is_in_own_code()
        && let Some(children) = supervisors::describe_changed_children(comparison.programs(), &change.module)
    {
        change.description = format!("{} ({children})", change.description);
        change.subject = StartupSubject::Children;
    }
    change
}

/// An appup has to start and stop its application's children, as in any other relup.
fn processes_omitted_by_appups(
    programs: Programs<'_>,
    ByAppup { applications, script }: ByAppup<'_>,
) -> Vec<RestartCause> {
    if script.restarts_emulator() {
        return vec![RestartCause::RestartsEmulator];
    }
    if applications.is_empty() {
        return Vec::new();
    }
    let modules = library_modules::compare(programs, |name| applications.contains(name));
    appups::omitted_processes(script, &changed_versions(programs), &supervisors::compare(programs, &modules))
}
