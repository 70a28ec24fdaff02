//! Names the settings that a rollback restores, and those that it does not.

use super::settings::differences;
use relupd_core::rollout::secrets;
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::release::RevisionId;
use relupd_proto::api::v1;

/// These keys say how an app is deployed, and not how it runs.
const DEPLOY_KEYS: [&str; 2] = ["upgrade.", "task."];

pub(super) fn settings(state: &ClusterState, app: &App, to: &RevisionId) -> v1::RollbackSettings {
    let mut settings = v1::RollbackSettings::default();
    let Some(current) = &app.current else { return settings };
    let after = app.spec_with(to.settings);
    for difference in differences(&app.spec_with(current.settings), &after) {
        match difference.key.strip_prefix("secret.") {
            // The variable that loses this secret is named instead.
            Some(_) if difference.spec.is_empty() => {}
            // A secret that only the earlier revision uses gets its newest value, which restores nothing.
            Some(name) if difference.runs.is_empty() && app.has_newest_secret(&after, name) => {}
            Some(name) => settings.restored_secrets.push(name.to_owned()),
            None => settings.restored.push(difference.key),
        }
    }
    let of_hosts = app.variables_to_restore(current.settings, to.settings);
    settings.restored.extend(of_hosts.into_iter().map(|name| format!("host variable {name}")));
    if let Some(then) = spec_of_last_run(state, app, to) {
        let keys = differences(then, &after).into_iter().map(|difference| difference.key);
        settings.kept = keys.filter(|key| !DEPLOY_KEYS.iter().any(|start| key.starts_with(start))).collect();
    }
    if let Some((earlier, names)) = secrets::kept_from(app, to) {
        settings.kept.retain(|key| !key.starts_with("secret."));
        (settings.kept_secrets, settings.earlier_settings) = (names, earlier.settings.to_string());
    }
    settings
}

/// The spec with which the revision was deployed. If the rollback keeps the settings, that is its release's last revision.
fn spec_of_last_run<'s>(state: &'s ClusterState, app: &'s App, to: &RevisionId) -> Option<&'s AppSpec> {
    let exact = app.history.iter().rfind(|past| past.revision == *to);
    let past = exact.or_else(|| app.history.iter().rfind(|past| past.revision.is_of(&to.release())))?;
    match past.rollout.and_then(|id| state.rollouts.get(&id)) {
        Some(rollout) => Some(&rollout.spec),
        None => app.deployed_settings(past.revision.settings),
    }
}
