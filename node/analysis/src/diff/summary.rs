//! Lists what differs between two releases, for `relupctl release diff` and for drafts of appups.

use crate::diff::applications::{
    ApplicationChange, ConfigurationChange, KeyChange, applications, changed_configuration,
};
use crate::diff::modules::{self, ModuleChange};
use crate::diff::supervisors::{self, SupervisorChange};
use crate::releases::program::{Files, Program, ReadEntry, Release};
use relupd_release::ids::{ErtsVersion, ReleaseVersion};
use relupd_release::info::ReleaseError;

/// Files in the release's own directory whose effect is only known on each host. `sys.config` counts only if it cannot
/// be compared by its keys.
const EVALUATED: [&str; 3] = ["runtime.exs", "sys.config.src", "sys.config"];

#[derive(Clone, Debug, PartialEq)]
pub struct ReleaseDiff {
    pub from: ReleaseVersion,
    pub to: ReleaseVersion,
    /// Both versions of ERTS, if they differ.
    pub erts: Option<(ErtsVersion, ErtsVersion)>,
    pub applications: Vec<ApplicationChange>,
    pub modules: Vec<ModuleChange>,
    pub configuration: Vec<KeyChange>,
    /// The changed files among [`EVALUATED`].
    pub evaluated: Vec<String>,
    pub supervisors: Vec<SupervisorChange>,
}

impl ReleaseDiff {
    pub fn between([from, to]: [Release<'_>; 2], read: ReadEntry<'_>) -> Result<Self, ReleaseError> {
        let files = Files::new(read);
        let pair @ [from, to] = [&Program::open(from, &files)?, &Program::open(to, &files)?];
        let modules = modules::in_libraries(pair, |_| true)?;
        let (mut configuration, mut evaluated) = (Vec::new(), Vec::new());
        for change in changed_configuration(from, to)? {
            match change {
                ConfigurationChange::Key(key, _) => configuration.push(key),
                ConfigurationChange::File(name, _) if EVALUATED.contains(&name.as_str()) => {
                    evaluated.push(name)
                }
                ConfigurationChange::File(..)
                | ConfigurationChange::Providers
                | ConfigurationChange::Includes => {}
            }
        }
        Ok(Self {
            from: from.info.version.clone(),
            to: to.info.version.clone(),
            erts: (from.info.erts != to.info.erts).then(|| (from.info.erts.clone(), to.info.erts.clone())),
            applications: applications(from, to),
            supervisors: supervisors::supervisors(pair, &modules),
            modules,
            configuration,
            evaluated,
        })
    }
}
