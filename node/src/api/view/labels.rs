//! What follows for the apps when a node's labels change.

use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;
use relupd_core::{Message, message};

/// `state` has the new labels, and `before` is the node with its previous ones.
pub(crate) fn notes(state: &ClusterState, before: &NodeRecord) -> Vec<Message> {
    let Ok(after) = state.present(before.id) else { return Vec::new() };
    let affected = state.apps.values().filter(|app| app.is_affected_by_labels(before, after));
    affected.map(|app| note(app, before, after)).collect()
}

fn note(app: &App, before: &NodeRecord, after: &NodeRecord) -> Message {
    let (name, node) = (app.name(), &after.name);
    let is_installed = app.instances.get(&after.id).is_some_and(|instance| !instance.is_empty());
    match (before.carries(&app.spec.placement), after.carries(&app.spec.placement)) {
        (_, false) if is_installed && app.spec.instances.is_some() => {
            message!("app {name} does not select {node}, and moves once another host can take its place")
        }
        (_, true) if !is_installed && app.spec.instances.is_some() => {
            message!("app {name} selects {node}, and is placed there when it needs a host")
        }
        (_, false) if is_installed => message!(
            "app {name} does not select {node}, but stays there until its next rollout";
            hint: "to take it off the node now, run `relupctl plan {name}` and start that plan"
        ),
        (_, false) => message!("app {name} does not select {node}, and is not installed there"),
        (false, true) if is_installed => message!("app {name} selects {node} again, and stays there"),
        (true, true) if is_installed => message!(
            "app {name} uses a changed label, and gets its new value when it next starts on {node}";
            hint: "to restart it now, run `relupctl app restart {name}`"
        ),
        (_, true) => {
            let when = match (&app.current, &after.drain) {
                (None, _) => "with its first deploy",
                (Some(_), _) if !app.running => "once the app is started",
                (Some(_), Some(_)) => "once the node is undrained",
                (Some(_), None) => "automatically",
            };
            message!(
                "app {name} selects {node}, and will be installed there {when}";
                hint: "if the host is not set up for the app, run `relupctl setup` in the app's project"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;
    use relupd_core::state::rollout::{Phase, Step};
    use std::sync::Arc;

    /// The notes after the only node has changed its role. The app selects the role `web`.
    fn after_change(from: &str, to: &str, is_installed: bool) -> Vec<String> {
        let mut state = samples::cluster_with(samples::rollout(Phase::Completed, [Step::Committed]));
        let app = state.apps.get_mut(&samples::app()).unwrap();
        app.spec.placement = [("role".to_owned(), "web".to_owned())].into();
        let settled = if is_installed { app.current.clone() } else { None };
        let (node, instance) = app.instances.iter_mut().next().unwrap();
        *instance = Arc::default();
        Arc::make_mut(instance).settled = settled;
        let record = Arc::make_mut(state.nodes.get_mut(node).unwrap());
        record.labels.insert("role".to_owned(), from.to_owned());
        let before = record.clone();
        record.labels.insert("role".to_owned(), to.to_owned());
        notes(&state, &before).iter().map(Message::line).collect()
    }

    #[test]
    fn each_app_that_gains_or_loses_the_node_gets_a_note() {
        assert!(after_change("db", "cache", false).is_empty());
        for (from, to, is_installed, text) in [
            ("web", "db", true, "`relupctl plan shop`"),
            ("web", "db", false, "is not installed there"),
            ("db", "web", true, "selects n1 again"),
            ("db", "web", false, "will be installed there automatically"),
        ] {
            let notes = after_change(from, to, is_installed);
            assert!(notes.len() == 1 && notes[0].contains(text), "{notes:?}");
        }
    }
}
