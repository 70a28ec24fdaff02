//! Lists what differs between two releases, for `relupctl release diff` and for drafts of appups.

use super::applications::{self, ApplicationChange};
use super::configuration::{self, ConfigurationChange, KeyChange};
use super::library_modules::{self, ModuleChange};
use super::supervisors::{self, SupervisorChange};
use crate::releases::{Programs, ReadEntry, Release, analyze};
use relupd_release::info::ReleaseError;
use relupd_release::{ErtsVersion, ReleaseVersion};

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
    pub fn between(releases: [Release<'_>; 2], read: ReadEntry<'_>) -> Result<Self, ReleaseError> {
        analyze(releases, read, Self::of)
    }

    fn of(programs: Programs<'_>) -> Self {
        let [from, to] = programs.both().map(|program| &program.info);
        let modules = library_modules::compare(programs, |_| true);
        let mut diff = Self {
            from: from.version.clone(),
            to: to.version.clone(),
            erts: if from.erts == to.erts { None } else { Some((from.erts.clone(), to.erts.clone())) },
            applications: applications::changed_versions(programs),
            supervisors: supervisors::compare(programs, &modules),
            modules,
            configuration: Vec::new(),
            evaluated: Vec::new(),
        };
        for change in configuration::compare(programs) {
            match change {
                ConfigurationChange::Key(key, _) => diff.configuration.push(key),
                ConfigurationChange::File(name, _) if EVALUATED.contains(&name.as_str()) => {
                    diff.evaluated.push(name)
                }
                ConfigurationChange::File(..)
                | ConfigurationChange::Providers
                | ConfigurationChange::Includes => {}
            }
        }
        diff
    }
}
