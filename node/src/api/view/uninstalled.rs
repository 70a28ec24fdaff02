//! The status note for apps that should run but that no node has, as after a restore.

use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::{Message, message};

pub(super) fn notes(state: &ClusterState) -> impl Iterator<Item = Message> {
    state.apps.values().filter_map(move |app| note(state, app))
}

pub(crate) fn note(state: &ClusterState, app: &App) -> Option<Message> {
    let is_idle = app.running && app.rollout.is_none() && app.removal.is_none();
    let is_missing = app.instances.values().all(|instance| instance.is_empty());
    if !is_idle || !is_missing {
        return None;
    }
    let current = app.current.as_ref()?;
    let remedy = match state.commit_of(current) {
        Some(_) => "run `relupctl deploy` in its project".to_owned(),
        None => format!(
            "run `relupctl deploy` in its project, or push the archive of {} again with `relupctl release push FILE`",
            current.version
        ),
    };
    Some(message!("app {} does not run, because no node has it installed", app.name(); hint: "{remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;
    use relupd_core::state::rollout::{Phase, Step};
    use std::sync::Arc;

    #[test]
    fn an_app_is_reported_until_one_node_has_it() {
        let completed = samples::rollout(Phase::Completed, [Step::Committed, Step::Committed]);
        let mut state = samples::cluster_with(completed);
        let found: Vec<String> = notes(&state).map(|note| note.line()).collect();
        assert!(found.len() == 1 && found[0].starts_with("app shop does not run"), "{found:?}");
        let app = state.apps.get_mut(&samples::app()).unwrap();
        let instance = app.instances.get_mut(&samples::node(2)).unwrap();
        Arc::make_mut(instance).settled = Some(samples::revision("1.0.0"));
        assert_eq!(notes(&state).count(), 0);
    }
}
