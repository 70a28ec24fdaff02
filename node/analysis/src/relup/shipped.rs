//! Judges the relup that the releases ship.

use crate::beam::source_name;
use crate::diff::applications::{Environment, PrivateFile, applications};
use crate::diff::files;
use crate::diff::modules::{self, ChangedModule};
use crate::diff::supervisors as children;
use crate::releases::program::{Files, Program, ReadEntry, Release, is_platform};
use crate::relup::changes::Changes;
use crate::rules::appups::{converted_by, left_out, left_unstarted};
use crate::rules::shapes::declared::Shapes;
use crate::rules::startup::change::StartupChange;
use crate::rules::startup::missed_starts::Startup;
use crate::rules::startup::roots::Graph;
use relupd_release::ids::ApplicationName;
use relupd_release::info::ReleaseError;
use relupd_release::relup::{CodeChange, RelupScript, Scripts};
use relupd_release::verdict::{Reason, RestartCause};

impl Changes {
    /// What these scripts leave out on the way from the first release to the second.
    pub fn shipped(
        [from, to]: [Release<'_>; 2],
        scripts: &Scripts,
        read: ReadEntry<'_>,
    ) -> Result<Self, ReleaseError> {
        let files = Files::new(read);
        let pair @ [from, to] = [&Program::open(from, &files)?, &Program::open(to, &files)?];
        let (environment, script) = (Environment::compare(from, to)?, &scripts.forward);
        let kept = from.info.applications.iter().filter(|one| to.info.applications.contains(one));
        let unverified = kept.map(|one| one.name.clone()).collect();
        let mut changes = Self { is_shipped: true, unverified, ..Self::default() };
        changes.add_shipped(environment.restart);
        changes.add_shipped(script.restarts_emulator().then_some(RestartCause::RestartsEmulator));
        if from.info.erts != to.info.erts || script.restarts_emulator() {
            return Ok(changes);
        }
        changes.add_shipped(
            scripts.back.is_none().then_some(RestartCause::Irreversible { is_upgrade: scripts.is_upgrade }),
        );
        changes.add_shipped(
            files::unexplained(pair, false)?.into_iter().map(|path| RestartCause::File { path }),
        );
        let modules = modules::changed(from, to)?;
        let (own, protocols): (Vec<_>, Vec<_>) = modules.iter().partition(|one| one.application.is_some());
        let names = Vec::from_iter(protocols.iter().map(|one| source_name(one.name).to_owned()));
        changes.add_shipped((!names.is_empty()).then_some(RestartCause::Protocols { names }));
        changes.add_shipped(unapplied(pair, scripts, &own)?);
        changes.add_shipped(missed_until_boot(from, script, &modules, &environment.files)?);
        let is_downgrade = script.converted_modules().any(|(_, direction)| direction == CodeChange::Down);
        changes.by_appup = script.replaced_modules().into_iter().map(str::to_owned).collect();
        changes.conversions = converted_by(script, pair, &own, is_downgrade)?;
        changes.shapes = Shapes::compare(pair, &modules, false)?.changes;
        Ok(changes)
    }

    /// The author of an appup may know that a difference does not matter, so what takes effect at the next boot only
    /// warns.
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
                | RestartCause::Assets
                | RestartCause::File { .. }
                | RestartCause::Startup { .. }
                | RestartCause::Processes { is_certain: false, .. } => &mut self.warnings,
                _ => &mut self.restart,
            };
            list.push(Reason::from(cause));
        }
    }
}

/// The changes to code and processes that the scripts do not apply, or cannot.
fn unapplied(
    pair @ [from, to]: [&Program<'_, '_>; 2],
    scripts: &Scripts,
    own: &[&ChangedModule<'_>],
) -> Result<Vec<RestartCause>, ReleaseError> {
    let versioned = applications(from, to);
    let has_new_version = |name: &ApplicationName| versioned.iter().any(|one| one.name == *name);
    let libraries = modules::in_libraries(pair, |name| has_new_version(name) || !is_platform(name.as_str()))?;
    let mut causes = Vec::new();
    // After the upgrade, the node compares the loaded code of these applications with the release, so even a module that
    // was only rebuilt has to be loaded.
    let replaced =
        [Some(&scripts.forward), scripts.back.as_ref()].map(|one| one.map(RelupScript::replaced_modules));
    for module in libraries.iter().filter(|one| has_new_version(&one.application)).map(|one| &one.module) {
        let omits =
            replaced.iter().position(|one| one.as_ref().is_some_and(|one| !one.contains(module.as_str())));
        causes.extend(
            omits.map(|index| RestartCause::Omitted { module: module.clone(), is_rollback: index > 0 }),
        );
    }
    let unversioned =
        own.iter().copied().filter(|one| !one.application.as_ref().is_some_and(has_new_version));
    causes.extend(left_out(&scripts.forward, pair, &Vec::from_iter(unversioned))?);
    // Reloading such a module loads a second copy of its library, and the first copy's state is lost.
    for module in scripts.replaced() {
        if [from.beam(&module)?, to.beam(&module)?].iter().flatten().any(|beam| beam.interface.loads_nif()) {
            causes.push(RestartCause::NativeModule { module });
        }
    }
    causes.extend(children::pending(&scripts.forward, &versioned, &children::supervisors(pair, &libraries)));
    causes.extend(children::restarted(&scripts.forward, &versioned));
    Ok(causes)
}

/// The changes to what every boot runs or reads. A script that applies a function may handle any of them.
fn missed_until_boot(
    from: &Program<'_, '_>,
    script: &RelupScript,
    modules: &[ChangedModule<'_>],
    files: &[PrivateFile],
) -> Result<Vec<RestartCause>, ReleaseError> {
    if !script.applied_functions().is_empty() {
        return Ok(Vec::new());
    }
    let loaded = left_unstarted(script, &Vec::from_iter(modules));
    let updated = script.converted_modules().map(|(name, _)| name.to_owned()).collect();
    let startup = Startup::compare(from, &mut Graph::of(from)?, &loaded, files, &updated)?;
    let missed = startup.changes.iter().filter(|one| one.runs_at_boot && !updated.contains(&one.module));
    let assets = files.iter().any(PrivateFile::lists_assets).then_some(RestartCause::Assets);
    Ok(missed.map(StartupChange::to_cause).chain(assets).collect())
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
