//! What the files of two releases show about a hot upgrade in one direction.

use crate::beam::roles as phoenix;
use crate::beam::{FunctionId, Symbol, is_for_the_compiler};
use crate::diff::applications::{Environment, PrivateFile, applications};
use crate::diff::files;
use crate::diff::modules::{self, ChangedModule, Conversion, Funs};
use crate::diff::supervisors as children;
use crate::graph::callers::{Callers, Index};
use crate::holders::{self, Candidate, Differences};
use crate::releases::program::Program;
use crate::rules::appups::{converted_by, left_out, left_unstarted};
use crate::rules::connections;
use crate::rules::processes as receives;
use crate::rules::shapes::declared::{Shape, ShapeChange, Shapes};
use crate::rules::shapes::outdated as values;
use crate::rules::startup::boot::{BootChange, BootFact};
use crate::rules::startup::change::StartupChange;
use crate::rules::startup::missed_starts::Startup;
use crate::rules::startup::roots::Graph;
use crate::rules::timers;
use crate::rules::work::Work;
use crate::verdict::inspection::Place;
use relupd_release::ids::ApplicationName;
use relupd_release::info::ReleaseError;
use relupd_release::relup::RelupScript;
use relupd_release::verdict::Accepted;
use relupd_release::verdict::{Reason, RestartCause, StartupSubject};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// Why it needs a restart, whatever the VM holds.
    pub restart: Vec<Reason>,
    /// Whether these are for the relup that the releases ship. Derived relups are stored, and never have these two fields.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_shipped: bool,
    /// What a shipped relup leaves until the next boot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Reason>,
    pub loads: Vec<Load>,
    pub removes: BTreeSet<String>,
    /// The modules that appups load or remove instead.
    pub by_appup: BTreeSet<String>,
    /// The applications with changed modules or private files, each with its new directory.
    pub applications: BTreeMap<ApplicationName, String>,
    /// The applications whose version a shipped relup keeps. Their code is not verified after it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified: BTreeSet<ApplicationName>,
    pub startup: Vec<StartupChange>,
    pub shapes: Vec<ShapeChange>,
    /// The modules that match one of the changed structs.
    pub struct_users: BTreeSet<String>,
    /// The modules whose processes convert their state with `code_change`.
    pub conversions: BTreeSet<String>,
    /// The LiveViews, components, hooks, channels and sockets whose connections are renewed.
    pub remounts: BTreeSet<String>,
    /// The functions in which a process that is not a generic server waits for system messages.
    pub system_loops: BTreeSet<FunctionId>,
    pub has_new_assets: bool,
    /// What the VM has missed if its boot did a certain thing.
    pub boot: Vec<BootChange>,
    /// More shapes, of the kinds that relupd 0.3.0 does not know.
    pub outdated: Vec<ShapeChange>,
    /// For each changed module, the modules, applications and tables that it exchanges values with.
    pub near: BTreeMap<String, BTreeSet<String>>,
    /// The functions of changed modules that call themselves. A process that stays in any other is likely to finish. If
    /// this is `None`, none is expected to.
    pub recursive: Option<BTreeSet<FunctionId>>,
    /// The servers that may have an idle timeout, which a system message would restart.
    pub timed_servers: BTreeSet<String>,
    /// What must not be under way during the load. Since format 14.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work: Option<Work>,
    /// Whether channels, sockets and the holders of outdated values are renewed too, and not only the views in `remounts`.
    /// Since format 14.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renews_connections: bool,
    /// The servers whose callbacks could take a system message for one of their own. Since format 14.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uninterruptible: Option<BTreeSet<String>>,
    /// Everything that may hold what the old code made. Since format 14.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holders: Option<Vec<Candidate>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub module: String,
    /// The module's file within the new release.
    pub path: String,
    /// Its file within the old release; `None` if it is new.
    pub previous: Option<String>,
    pub is_protocol: bool,
    /// It differs only in what two builds of one source do, so the loaded code stays.
    pub is_rebuilt: bool,
    /// It has an `on_load` function, which rules out loading it together with others.
    pub has_on_load: bool,
    /// The names of the old version's funs whose behaviour changed.
    pub changed_funs: BTreeSet<String>,
    /// `None` if relupd 0.3.0 has derived the relup.
    #[serde(default)]
    pub funs: Option<Funs>,
}

/// More functions than this are not added to the record of a boot. The static rules still cover them.
const MAX_NEW_CALLEES: usize = 500;

/// The modules whose functions take the name of a table or a key.
const STORAGE: [&str; 4] = ["dets", "ets", "mnesia", "persistent_term"];

/// The modules that register names and groups, each with the server that holds them.
const REGISTRIES: [(&str, &str); 3] =
    [("Elixir.Registry", "Elixir.Registry.Partition"), ("global", "global"), ("pg", "pg")];

/// The part of an upgrade that appups describe.
#[derive(Clone, Copy)]
pub(crate) struct ByAppup<'a> {
    pub(crate) applications: &'a BTreeSet<ApplicationName>,
    pub(crate) script: &'a RelupScript,
}

impl Changes {
    /// The changes for a derived relup.
    pub(crate) fn derived(
        [from, to]: [&Program<'_, '_>; 2],
        is_downgrade: bool,
        appups: ByAppup<'_>,
    ) -> Result<Self, ReleaseError> {
        let environment = Environment::compare(from, to)?;
        let mut changes = Self::default();
        changes.refuse(environment.restart);
        if from.info.erts != to.info.erts {
            return Ok(changes);
        }
        changes.refuse(
            files::unexplained([from, to], true)?.into_iter().map(|path| RestartCause::File { path }),
        );
        let modules = modules::changed(from, to)?;
        let has_appup = |module: &&ChangedModule<'_>| {
            module.application.as_ref().is_some_and(|one| appups.applications.contains(one))
        };
        let (written, derived): (Vec<_>, Vec<_>) = modules.iter().partition(has_appup);
        changes.by_appup = appups.script.replaced_modules().into_iter().map(str::to_owned).collect();
        changes.refuse(left_out(appups.script, [from, to], &written)?);
        for module in &derived {
            changes.add_module([from, to], module)?;
            changes.add_conversion(if is_downgrade { from } else { to }, module, is_downgrade)?;
        }
        let edited = modules.iter().filter(|module| !module.is_rebuilt());
        from.read_ahead(&edited.filter_map(|module| module.application.as_ref()).collect())?;
        let mut graph = Graph::of(from)?;
        let analyzed = [&derived[..], &left_unstarted(appups.script, &written)].concat();
        let startup =
            Startup::compare(from, &mut graph, &analyzed, &environment.files, &changes.conversions)?;
        for mut change in startup.changes {
            if change.is_in_own_code()
                && let Some(children) = children::differing([from, to], &change.module)?
            {
                change.description = format!("{} ({children})", change.description);
                change.subject = StartupSubject::Children;
            }
            changes.startup.push(change);
        }
        (changes.remounts, changes.boot, changes.outdated) = (startup.remounts, startup.boot, startup.stored);
        changes.add_new_callees([from, to])?;
        let mut index = Index::of(from, &graph);
        let callers = Callers::of(&mut index, &Vec::from_iter(changed_functions(analyzed.iter().copied())))?;
        changes.work = Work::find(from, &callers);
        changes.renews_connections = graph.interfaces.values().any(|module| phoenix::has_connections(module));
        if changes.renews_connections {
            changes.remounts.extend(connections::to_renew([from, to], &analyzed, &callers)?);
        }
        let differences =
            Differences { functions: changed_functions(&modules).collect(), readers: &startup.readers };
        let mut candidates = holders::find([from, to], &graph, &mut index, callers, &differences)?;
        changes.add_surroundings(from, &graph, &modules)?;
        changes.outdated.extend(values::outdated(to, &analyzed, &changes.near)?);
        changes.conversions.extend(converted_by(appups.script, [from, to], &written, is_downgrade)?);
        let converted = |module: &String| Candidate::new(Place::Server(module.clone()), module, Vec::new());
        candidates.extend(changes.conversions.iter().map(converted));
        changes.holders = Some(candidates);
        changes.add_shapes(Shapes::compare([from, to], &modules, true)?, &graph);
        changes.add_timers(from, &graph)?;
        changes.add_system_loops(from, &graph)?;
        changes.uninterruptible = Some(receives::uninterruptible(from, &graph, &modules)?);
        changes.has_new_assets = environment.files.iter().any(PrivateFile::lists_assets);
        let with_files = environment.files.iter().map(|file| &file.application.name);
        let touched: BTreeSet<_> =
            derived.iter().filter_map(|one| one.application.as_ref()).chain(with_files).collect();
        for application in to.info.applications.iter().filter(|one| touched.contains(&one.name)) {
            changes.applications.insert(application.name.clone(), format!("lib/{application}"));
        }
        changes.refuse(from.files.unreadable().into_iter().map(|module| RestartCause::Unreadable { module }));
        // An appup has to start and stop its application's children, as in any other relup.
        if appups.script.restarts_emulator() {
            changes.refuse([RestartCause::RestartsEmulator]);
        } else if !appups.applications.is_empty() {
            let modules = modules::in_libraries([from, to], |name| appups.applications.contains(name))?;
            let supervisors = children::supervisors([from, to], &modules);
            changes.refuse(children::pending(appups.script, &applications(from, to), &supervisors));
        }
        Ok(changes)
    }

    /// Everything to search the VM for. An inspection refers to them by their position.
    pub fn all_shapes(&self) -> impl Iterator<Item = &ShapeChange> {
        self.shapes.iter().chain(&self.outdated)
    }

    /// The work that a load has to wait for.
    #[must_use]
    pub fn work(&self, accepted: &Accepted) -> Option<Work> {
        self.work.as_ref()?.unless_accepted(accepted)
    }

    /// The modules whose connections are renewed. Those that only keep state are included if the alternative is a restart.
    #[must_use]
    pub fn remounts(&self, accepted: &Accepted) -> BTreeSet<String> {
        let mut all = self.remounts.clone();
        for candidate in self.holders.iter().flatten().filter(|_| accepted.refuses_state) {
            if matches!(candidate.place, Place::Connections(_)) && !self.accepts(candidate, accepted) {
                all.insert(candidate.module.clone());
            }
        }
        all
    }

    /// Whether the spec lists this holder, its writer, or everything that changed.
    pub(crate) fn accepts(&self, candidate: &Candidate, accepted: &Accepted) -> bool {
        let is_listed = match &candidate.place {
            Place::Server(name) | Place::Table(name) | Place::Term(name) => accepted.covers(name),
            Place::Connections(_) | Place::Running(_) | Place::Other(_) => false,
        };
        let loaded = self.loads.iter().filter(|load| !load.is_rebuilt && !load.is_protocol);
        let modules = loaded.map(|load| &load.module).chain(&self.removes).chain(&self.by_appup);
        let files = self.boot.iter().filter_map(BootChange::path);
        let mut covered = modules
            .map(|module| accepted.covers(module))
            .chain(files.map(|path| accepted.covers_file(path)))
            .peekable();
        is_listed
            || accepted.covers(&candidate.module)
            || (covered.peek().is_some() && covered.all(|is_covered| is_covered))
    }

    fn add_timers(&mut self, from: &Program<'_, '_>, graph: &Graph<'_, '_, '_>) -> Result<(), ReleaseError> {
        for change in timers::carrying(from, graph, &self.shapes)? {
            if graph
                .interfaces
                .get(change.module.as_str())
                .is_some_and(|module| phoenix::has_connections(module))
            {
                self.remounts.insert(change.module);
            } else if !self.conversions.contains(&change.module) {
                self.startup.push(change);
            }
        }
        Ok(())
    }

    fn add_new_callees(&mut self, [from, to]: [&Program<'_, '_>; 2]) -> Result<(), ReleaseError> {
        let symbols = &from.files.symbols;
        for change in &mut self.boot {
            let BootFact::Ran(function) = &change.fact else { continue };
            let symbol = symbols.borrow_mut().of_id(function);
            let old = BTreeSet::from_iter(from.calls(&function.module)?.of_function(symbol));
            let mut next: Vec<Symbol> =
                to.calls(&function.module)?.of_function(symbol).filter(|one| !old.contains(one)).collect();
            while let Some(symbol) = next.pop().filter(|_| change.new_callees.len() < MAX_NEW_CALLEES) {
                let callee = symbols.borrow().id(symbol);
                if to.modules.contains_key(callee.module.as_str()) && !change.new_callees.contains(&callee) {
                    next.splice(..0, to.calls(&callee.module)?.of_function(symbol));
                    change.new_callees.insert(callee);
                }
            }
        }
        Ok(())
    }

    /// Adds what tells an inspection where to look, and where it need not.
    fn add_surroundings(
        &mut self,
        from: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
        modules: &[ChangedModule<'_>],
    ) -> Result<(), ReleaseError> {
        let mut recursive = BTreeSet::new();
        for module in modules.iter().filter(|module| !module.is_rebuilt()) {
            let Some(interface) = graph.interfaces.get(module.name) else { continue };
            let application = |name: &str| from.modules.get(name)?.application.as_ref();
            let callees = BTreeSet::from_iter(interface.imports().map(|(callee, ..)| callee));
            let libraries = callees
                .iter()
                .filter_map(|callee| application(callee))
                .filter(|one| Some(*one) != application(module.name));
            // A closure of Elixir's on the stack of a process that nothing else identifies may be from any spawner.
            let spawns =
                interface.imports().any(|(_, name, _)| name.starts_with("spawn")).then_some("elixir");
            let tables =
                module.before.atoms().into_iter().filter(|_| STORAGE.iter().any(|one| callees.contains(one)));
            let tables = tables
                .map(String::as_str)
                .filter(|name| application(module.name).is_none_or(|own| own.as_str() != *name));
            let registries =
                REGISTRIES.into_iter().filter_map(|(api, server)| callees.contains(api).then_some(server));
            let near = graph.neighbors(module.name).into_iter().chain(libraries.map(ApplicationName::as_str));
            let near = near.chain(spawns).chain(tables).chain(registries).chain([module.name]);
            self.near.insert(module.name.to_owned(), near.map(str::to_owned).collect());
            let (calls, symbols) = (from.calls(module.name)?, from.files.symbols.borrow());
            let calling_itself =
                calls.callees.keys().filter(|function| calls.below(**function).contains(function));
            recursive.extend(calling_itself.map(|function| symbols.id(*function)));
        }
        self.recursive = Some(recursive);
        let timed = graph
            .interfaces
            .iter()
            .filter(|(_, one)| one.exports("handle_info", 2) && one.mentions("timeout"));
        self.timed_servers = timed.map(|(name, _)| (*name).to_owned()).collect();
        Ok(())
    }

    fn refuse(&mut self, causes: impl IntoIterator<Item = RestartCause>) {
        self.restart.extend(causes.into_iter().map(Reason::from));
    }

    fn add_module(
        &mut self,
        [from, to]: [&Program<'_, '_>; 2],
        module: &ChangedModule<'_>,
    ) -> Result<(), ReleaseError> {
        let loads_nif = [from.interface(module.name)?, to.interface(module.name)?]
            .iter()
            .flatten()
            .any(|one| one.loads_nif());
        let has_on_load = loads_nif || module.before.has_on_load || module.after.has_on_load;
        if has_on_load && !module.is_rebuilt() {
            self.refuse([RestartCause::OnLoad { module: module.name.to_owned(), loads_nif }]);
        }
        let path = |program: &Program<'_, '_>| {
            program.modules.get(module.name).map(|file| file.entry.path.to_string())
        };
        match path(to) {
            None => {
                self.removes.insert(module.name.to_owned());
            }
            Some(new) => self.loads.push(Load {
                module: module.name.to_owned(),
                path: new,
                previous: path(from),
                is_protocol: module.application.is_none(),
                is_rebuilt: module.is_rebuilt(),
                has_on_load,
                funs: Some(module.funs()),
                changed_funs: module.changed_funs(),
            }),
        }
        Ok(())
    }

    /// As in OTP, the newer version's `code_change` converts in both directions.
    fn add_conversion(
        &mut self,
        newer: &Program<'_, '_>,
        module: &ChangedModule<'_>,
        is_downgrade: bool,
    ) -> Result<(), ReleaseError> {
        let is_hosted = newer.interface(module.name)?.is_some_and(|interface| interface.is_hosted());
        match (modules::conversion(module, newer)?, is_downgrade) {
            (None, _) => {}
            (Some(_), _) if is_hosted => {
                self.refuse([RestartCause::HostedConversion { module: module.name.to_owned() }])
            }
            (Some(Conversion::Up), true) => {
                let description = RestartCause::NoDowngrade { module: module.name.to_owned() }.to_string();
                let change = StartupChange::of_processes(module.name, description);
                self.startup.push(StartupChange { lacks_downgrade: true, ..change });
            }
            (Some(_), _) => {
                self.conversions.insert(module.name.to_owned());
            }
        }
        Ok(())
    }

    fn add_shapes(&mut self, mut shapes: Shapes, graph: &Graph<'_, '_, '_>) {
        shapes.add_tables_of_callers(graph);
        self.refuse(shapes.unknown.into_iter().map(|module| RestartCause::UnknownRecords { module }));
        for change in &shapes.changes {
            if let Shape::Struct { module, .. } = &change.shape {
                let users = graph.interfaces.iter().filter(|(_, interface)| interface.mentions(module));
                self.struct_users.extend(users.map(|(name, _)| (*name).to_owned()));
            }
        }
        self.shapes = shapes.changes;
    }

    fn add_system_loops(
        &mut self,
        from: &Program<'_, '_>,
        graph: &Graph<'_, '_, '_>,
    ) -> Result<(), ReleaseError> {
        for module in graph.interfaces.keys() {
            self.system_loops.extend(from.system_loops(module)?);
        }
        Ok(())
    }
}

/// The old version's functions that differ or are gone. A consolidated protocol only dispatches.
fn changed_functions<'m, 'p: 'm>(
    modules: impl IntoIterator<Item = &'m ChangedModule<'p>>,
) -> impl Iterator<Item = &'m FunctionId> {
    let own = modules.into_iter().filter(|module| module.application.is_some());
    own.flat_map(ChangedModule::changed_functions)
        .filter(|function| !is_for_the_compiler(&function.name) && function.name != "module_info")
}
