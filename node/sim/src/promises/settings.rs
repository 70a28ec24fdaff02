//! Extends the promises from versions to revisions: a release plus the settings that its VM was started with.

use super::ground_truth::GroundTruth;
use super::violation::{Violation, broken};
use crate::host::{ProcessTruth, Truth};
use relupd_core::driver::{Revision, Running};
use relupd_core::ids::{AppName, ReleaseVersion, SettingsId};
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;

/// All settings that an app has ever had. The state drops those that are no longer referenced.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownSettings(BTreeMap<AppName, BTreeMap<SettingsId, Arc<AppSpec>>>);

impl KnownSettings {
    pub(super) fn note(&mut self, state: &ClusterState) {
        for (_, known) in self.0.iter_mut().filter(|(name, _)| !state.apps.contains_key(*name)) {
            // A later app with the same name may have different initial settings.
            known.remove(&SettingsId::UNNUMBERED);
        }
        for (name, app) in state.apps.iter().filter(|(_, app)| !app.settings.is_empty()) {
            let known = self.0.entry(name.clone()).or_default();
            for (settings, spec) in &app.settings {
                known.entry(*settings).or_insert_with(|| Arc::clone(spec));
            }
        }
    }

    /// Whether both start a VM the same way. Assumed true for settings that were never in the state.
    pub(super) fn start_alike(&self, app: &AppName, one: SettingsId, other: SettingsId) -> bool {
        let known = self.0.get(app);
        let spec = |settings| known.and_then(|known| known.get(&settings));
        one == other || spec(one).zip(spec(other)).is_none_or(|(one, other)| one.starts_like(other))
    }

    /// Whether a VM that runs this version and was started with these settings runs the revision.
    pub(super) fn is_run_by(
        &self,
        app: &AppName,
        revision: Option<&Revision>,
        version: &ReleaseVersion,
        started_with: SettingsId,
    ) -> bool {
        revision.is_some_and(|revision| {
            revision.version == *version && self.start_alike(app, revision.settings, started_with)
        })
    }
}

/// S5. Checked at the end: each VM was started with the settings that the cluster has recorded for it, and with those
/// of its node's settled revision. A held rollout may have left a trial, which is up to an operator.
pub(super) fn every_vm_has_the_settings_of_its_revision(
    state: &ClusterState,
    hosts: &dyn GroundTruth,
    settings: &KnownSettings,
) -> Option<Violation> {
    state.apps.iter().find_map(|(name, app)| {
        app.instances.iter().find_map(|(node, instance)| {
            let Truth { process: ProcessTruth::Up(vm), .. } = hosts.truth(*node, name)? else { return None };
            let seen = instance.observed.as_ref().and_then(|seen| match &seen.running {
                Running::Up { version, boot_nonce } if *boot_nonce == vm.nonce => Some(version.settings),
                Running::Up { .. } | Running::Down | Running::Unknown { .. } => None,
            });
            let is_left =
                app.rollout.is_some() || instance.assignment.is_some() || instance.catch_up_failed.is_some();
            let settled = instance.settled.as_ref().filter(|settled| {
                // Other checks compare versions.
                !is_left && vm.code.as_ref() == Some(&settled.version)
            });
            let known = seen.into_iter().chain(settled.map(|settled| settled.settings));
            let other = known.into_iter().find(|known| !settings.start_alike(name, *known, vm.settings))?;
            let detail = format!("{name} on node {node} was started with {} instead of {other}", vm.settings);
            Some(broken("S5", detail))
        })
    })
}
