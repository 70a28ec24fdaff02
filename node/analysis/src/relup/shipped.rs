//! Checks the relup that the releases ship.

use super::changes::Changes;
use crate::diff::applications::{Environment, PrivateFile, changed_versions};
use crate::diff::files::{self, StartScripts};
use crate::diff::modules::{self, ChangedModule};
use crate::diff::{library_modules, supervisors};
use crate::graph::CallGraph;
use crate::libraries::is_platform;
use crate::releases::{Programs, ReadEntry, Release, analyze};
use crate::rules::shapes::declared::{Shapes, UnknownRecords};
use crate::rules::startup::{self, StartupChange};
use crate::rules::{Comparison, appups, versions};
use relupd_release::ApplicationName;
use relupd_release::function::source_name;
use relupd_release::info::ReleaseError;
use relupd_release::relup::{CodeChange, RelupScript, Scripts};
use relupd_release::verdict::{Reason, RestartCause};

impl Changes {
    /// What these scripts leave out on the way from the first release to the second.
    pub fn shipped(
        releases: [Release<'_>; 2],
        scripts: &Scripts,
        read: ReadEntry<'_>,
    ) -> Result<Self, ReleaseError> {
        analyze(releases, read, |programs| Self::of_scripts(programs, scripts))
    }

    fn of_scripts(programs: Programs<'_>, scripts: &Scripts) -> Self {
        let Programs { from, to } = programs;
        let script = &scripts.forward;
        let environment = Environment::compare(programs);
        let with_same_version =
            from.info.applications.iter().filter(|one| to.info.applications.contains(one));
        let unverified = with_same_version.map(|application| application.name.clone()).collect();
        let mut changes = Self { is_shipped: true, unverified, ..Self::default() };
        changes.add_shipped(environment.restart);
        changes.warnings.extend(versions::untested(to).into_iter().map(Reason::from));
        if script.restarts_emulator() {
            changes.add_shipped([RestartCause::RestartsEmulator]);
            return changes;
        }
        if from.info.erts != to.info.erts {
            return changes;
        }
        if scripts.back.is_none() {
            changes.add_shipped([RestartCause::Irreversible { is_upgrade: scripts.is_upgrade }]);
        }
        changes.add_shipped(files::unexplained(programs, StartScripts::Ignore));

        let modules = modules::compare(programs);
        let (protocols, others): (Vec<_>, Vec<_>) = modules.iter().partition(|module| module.is_protocol());
        if !protocols.is_empty() {
            let names = protocols.iter().map(|protocol| source_name(protocol.name).to_owned()).collect();
            changes.add_shipped([RestartCause::Protocols { names }]);
        }
        changes.add_shipped(unapplied(programs, scripts, &others));
        changes.add_shipped(missed_until_boot(programs, script, &modules, &environment.files));
        let is_downgrade = script.converted_modules().any(|(_, direction)| direction == CodeChange::Down);
        changes.by_appup = script.replaced_modules().into_iter().map(str::to_owned).collect();
        changes.conversions =
            appups::converted_modules(script, if is_downgrade { from } else { to }, &others);
        changes.shapes = Shapes::compare(programs, &modules, UnknownRecords::Trust).changes;
        changes
    }

    /// OTP applies new configuration and files, and the author of an appup may know that nothing keeps the old ones. So
    /// those differences only warn.
    fn add_shipped(&mut self, causes: impl IntoIterator<Item = RestartCause>) {
        for mut cause in causes {
            // This relup already comes from appups, so switching to one is no remedy.
            if let RestartCause::Configuration { is_reloaded, .. } = &mut cause {
                *is_reloaded = false;
            }
            let list = match cause {
                // OTP makes the instructions for these, and reloads the `.app` files.
                RestartCause::NoSasl
                | RestartCause::Application { .. }
                | RestartCause::StartType { .. }
                | RestartCause::StartKey { .. }
                | RestartCause::Platform { .. }
                | RestartCause::Default { .. } => continue,
                RestartCause::Rebuilt { .. }
                | RestartCause::NativeCode { has_new_version: true, .. }
                | RestartCause::Configuration { .. }
                | RestartCause::File { .. }
                | RestartCause::Processes { is_certain: false, .. } => &mut self.warnings,
                _ => &mut self.restart,
            };
            list.push(Reason::from(cause));
        }
    }
}

/// The changes to code and processes that the scripts do not apply, or cannot.
fn unapplied(programs: Programs<'_>, scripts: &Scripts, modules: &[&ChangedModule<'_>]) -> Vec<RestartCause> {
    let applications = changed_versions(programs);
    let has_new_version = |name: &ApplicationName| applications.iter().any(|change| change.name == *name);
    let in_libraries =
        library_modules::compare(programs, |name| has_new_version(name) || !is_platform(name.as_str()));
    let replaced_forward = scripts.forward.replaced_modules();
    let replaced_back = scripts.back.as_ref().map(RelupScript::replaced_modules);
    let mut causes = Vec::new();
    // After the upgrade, the node compares the loaded code of these applications with the release, so even a module that
    // was only rebuilt has to be loaded.
    for change in in_libraries.iter().filter(|change| has_new_version(&change.application)) {
        let module = change.module.as_str();
        if !replaced_forward.contains(module) {
            causes.push(RestartCause::Omitted { module: module.to_owned(), is_rollback: false });
        } else if replaced_back.as_ref().is_some_and(|replaced| !replaced.contains(module)) {
            causes.push(RestartCause::Omitted { module: module.to_owned(), is_rollback: true });
        }
    }
    let with_same_version =
        modules.iter().copied().filter(|module| !module.application.is_some_and(has_new_version));
    causes.extend(appups::omitted_modules(&scripts.forward, programs, &Vec::from_iter(with_same_version)));
    // Reloading such a module loads a second copy of its library, and the first copy's state is lost.
    for module in scripts.replaced() {
        let mut versions = programs.both().into_iter().filter_map(|program| program.library_beam(&module));
        if versions.any(|beam| beam.interface.loads_nif()) {
            causes.push(RestartCause::NativeModule { module });
        }
    }
    causes.extend(appups::omitted_processes(
        &scripts.forward,
        &applications,
        &supervisors::compare(programs, &in_libraries),
    ));
    causes.extend(appups::restarted_applications(&scripts.forward, &applications));
    causes
}

/// The changes to what every boot runs or reads. A script that applies a function may handle any of them.
fn missed_until_boot(
    Programs { from, to }: Programs<'_>,
    script: &RelupScript,
    modules: &[ChangedModule<'_>],
    files: &[PrivateFile],
) -> Vec<RestartCause> {
    if !script.applied_functions().is_empty() {
        return Vec::new();
    }
    let graph = CallGraph::of(from);
    let loaded = appups::merely_loaded(script, modules);
    let updated = script.converted_modules().map(|(name, _)| name.to_owned()).collect();
    let startup =
        startup::find(Comparison { from, to, graph: &graph, modules, loaded: &loaded, files }, &updated);
    let missed =
        startup.changes.iter().filter(|change| change.runs_at_boot && !updated.contains(&change.module));
    let mut causes = Vec::from_iter(missed.map(StartupChange::to_cause));
    if files.iter().any(PrivateFile::is_asset_manifest) {
        causes.push(RestartCause::Assets);
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relup_from_appups_is_not_its_own_remedy() {
        let mut changes = Changes::default();
        changes.add_shipped([RestartCause::Configuration { change: String::new(), is_reloaded: true }]);
        assert_eq!(changes.warnings[0].cause.remedy(), None);
    }
}
