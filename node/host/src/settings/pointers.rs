//! Which settings belong to which version on this host.

use crate::driver::pointer::LEFTOVER_TRIAL;
use relupd_core::driver::{Condition, Revision, Running};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pointers {
    /// The settings that each version boots with; [`SettingsId::UNNUMBERED`] if it has no entry.
    pub permanent: BTreeMap<ReleaseVersion, SettingsId>,
    /// Maps settings that a hot upgrade deployed to those that the VM was started with.
    pub started_as: BTreeMap<SettingsId, SettingsId>,
    /// Stored in another file, because a reboot must remove it.
    #[serde(skip)]
    pub trial: Option<Revision>,
}

impl Pointers {
    /// The settings that a VM is started with to run these.
    #[must_use]
    pub fn start_of(&self, settings: SettingsId) -> SettingsId {
        self.started_as.get(&settings).copied().unwrap_or(settings)
    }

    /// The settings that this version would start with now.
    #[must_use]
    pub fn next_start(&self, version: &ReleaseVersion) -> SettingsId {
        let trial = self.trial.as_ref().filter(|trial| trial.version == *version);
        trial.map_or_else(|| self.boots_with(version), |trial| trial.settings)
    }

    pub(crate) fn boots_with(&self, version: &ReleaseVersion) -> SettingsId {
        self.permanent.get(version).copied().unwrap_or(SettingsId::UNNUMBERED)
    }

    pub(crate) fn revision(&self, version: &ReleaseVersion) -> Revision {
        Revision { version: version.clone(), settings: self.boots_with(version) }
    }

    /// The revision of a VM that runs this version and was started with these settings.
    pub fn running(&self, version: &ReleaseVersion, started_with: SettingsId) -> Revision {
        let matches = |known: &Revision| {
            known.version == *version && self.start_of(known.settings) == self.start_of(started_with)
        };
        let known = self.trial.iter().cloned().chain([self.revision(version)]).find(matches);
        known.unwrap_or_else(|| Revision { version: version.clone(), settings: started_with })
    }

    pub fn with_permanent(&self, revision: &Revision) -> Self {
        let mut pointers = self.clone();
        match revision.settings {
            SettingsId::UNNUMBERED => pointers.permanent.remove(&revision.version),
            settings => pointers.permanent.insert(revision.version.clone(), settings),
        };
        let trial = self.trial.as_ref().map(|trial| trial.settings);
        let booted: Vec<SettingsId> = pointers.permanent.values().copied().chain(trial).collect();
        // A rollback may return to the settings that this host was found with, even if they got a number later.
        pointers.started_as.retain(|settings, _| settings.is_unnumbered() || booted.contains(settings));
        pointers
    }

    /// Corrects a condition that was judged from the versions alone.
    pub fn condition(
        &self,
        permanent: Option<&Revision>,
        running: &Running,
        condition: Condition,
    ) -> Condition {
        let Running::Up { version: running, .. } = running else { return condition };
        let is_left = |trial: &Revision| {
            trial.version == running.version && (trial != running || permanent == Some(running))
        };
        match condition {
            Condition::Clean | Condition::Debris { .. } if permanent != Some(running) => Condition::Trial,
            Condition::Clean | Condition::Debris { .. } | Condition::Trial
                if self.trial.as_ref().is_some_and(is_left) =>
            {
                Condition::TornPointers { detail: LEFTOVER_TRIAL.to_owned() }
            }
            condition => condition,
        }
    }
}
