//! Chooses the settings of a rollback and of a restart, so that secrets only move forward. A value is usually replaced
//! because it has leaked or been revoked.

use crate::format::Format;
use crate::ids::SettingsId;
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::rejection::Rejection;
use crate::state::release::RevisionId;
use crate::state::rollout::purpose::Purpose;
use std::collections::BTreeMap;

/// The version of each secret, by name.
pub type Versions = BTreeMap<String, u64>;

/// What a rollback takes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The release and the settings. Secrets keep their values, unless nothing else would change.
    Revision,
    /// The values of secrets too.
    RevisionAndSecrets,
    /// Only the release.
    Release,
}

/// The revision that a rollback returns to, and the secrets that replace its own. `selected` defaults to the most
/// recent usable revision before the current one.
pub(super) fn rollback_target(
    state: &ClusterState,
    app: &App,
    selected: Option<&RevisionId>,
    undo: Undo,
) -> Result<(RevisionId, Versions), Rejection> {
    let none = || Rejection::NoEarlierRevision { app: app.name().clone() };
    let Some(current) = &app.current else {
        return Ok((selected.ok_or_else(none)?.clone(), Versions::new()));
    };
    let is_change = |earlier: &&RevisionId| match undo {
        Undo::Release => !earlier.is_of(&current.release()),
        // The last rollback has returned to that revision already, and has kept the secrets on purpose.
        Undo::Revision if was_rolled_back_to(state, app) => !app.is_same_but_for_secrets(earlier, current),
        Undo::Revision | Undo::RevisionAndSecrets => true,
    };
    let earlier = selected.or_else(|| state.earlier_revisions(app).find(is_change)).ok_or_else(none)?;
    let with_current_settings = earlier.release().with(current.settings);
    let kept = match undo {
        Undo::Release => return Ok((with_current_settings, Versions::new())),
        Undo::Revision if !app.is_same_but_for_secrets(earlier, current) => kept_by_rollback(app, earlier),
        Undo::Revision | Undo::RevisionAndSecrets => Versions::new(),
    };
    Ok(if kept.is_empty() {
        (earlier.clone(), kept)
    } else if app.is_same_but_for_secrets(earlier, &with_current_settings) {
        (with_current_settings, Versions::new())
    } else if state.format >= Format::OF_0_7 {
        (earlier.clone(), kept)
    } else {
        // The cluster cannot store the combination. Restoring a secret is a risk, so the operator chooses.
        (earlier.clone(), Versions::new())
    })
}

fn was_rolled_back_to(state: &ClusterState, app: &App) -> bool {
    let rollout = app.history.last().and_then(|current| state.rollouts.get(&current.rollout?));
    rollout.is_some_and(|rollout| rollout.plan.purpose == Purpose::Rollback)
}

/// The secrets of an earlier revision that have had another value since: the one that runs, or else the last one.
fn kept_by_rollback(app: &App, earlier: &RevisionId) -> Versions {
    let running = app.current.as_ref().map(|current| used_with(app, current.settings)).unwrap_or_default();
    let kept = |name: &String| running.get(name).copied().or_else(|| app.last_version_of(name));
    replaced(&used_with(app, earlier.settings), kept)
}

/// The secrets that the app runs with, and that have been set since.
#[must_use]
pub fn pending(app: &App) -> Versions {
    let running = app.current.as_ref().map(|current| used_with(app, current.settings)).unwrap_or_default();
    replaced(&running, |name| app.spec.secrets.get(name).copied())
}

/// Whether a rollout of the applied spec would change nothing but secrets.
#[must_use]
pub fn is_nothing_else_pending(state: &ClusterState, app: &App) -> bool {
    let running = app.current.as_ref().and_then(|current| app.deployed_settings(current.settings));
    let has_same_keys = running.is_some_and(|running| {
        AppSpec { secrets: app.spec.secrets.clone(), ..running.clone() }.has_settings_of(&app.spec)
            && app.spec.changed_paths(running).is_none()
    });
    has_same_keys
        && state.misplaced(app).is_empty()
        && app.instances.values().all(|instance| instance.differs.is_empty())
}

/// If a rollback to `to` keeps secrets, returns the revision of the history that has their earlier values, and their
/// names.
#[must_use]
pub fn kept_from<'a>(app: &'a App, to: &RevisionId) -> Option<(&'a RevisionId, Vec<String>)> {
    let mut history = app.history.iter().rev().map(|past| &past.revision);
    if history.clone().any(|past| past == to) {
        return None;
    }
    let earlier = history.find(|past| app.is_same_but_for_secrets(past, to))?;
    let kept = used_with(app, to.settings);
    let changed = replaced(&used_with(app, earlier.settings), |name| kept.get(name).copied());
    (!changed.is_empty()).then(|| (earlier, changed.into_keys().collect()))
}

fn used_with(app: &App, settings: SettingsId) -> Versions {
    let used = app.settings.get(&settings).into_iter().flat_map(|spec| spec.used_secrets());
    used.filter_map(|(name, version)| Some((name.to_owned(), version?))).collect()
}

/// The secrets for which `wanted` has another version, with that version.
fn replaced(used: &Versions, wanted: impl Fn(&String) -> Option<u64>) -> Versions {
    let other =
        |(name, version): (&String, &u64)| Some((name.clone(), wanted(name).filter(|new| new != version)?));
    used.iter().filter_map(other).collect()
}
