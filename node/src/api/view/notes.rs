//! Notes of the status about apps: what runs where it should not, and settings that wait. Each has the command
//! that helps.

use super::settings::running_spec;
use super::{node_name, node_names};
use relupd_core::format::Change;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::Drain;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn app_notes(state: &ClusterState) -> Vec<String> {
    let foreign = state.apps.values().flat_map(|app| without_relupd(state, app));
    if !state.format.has(Change::Revisions) {
        return foreign.collect();
    }
    // During a rollout nothing can be planned, and it may bring what is missing.
    let idle = state.apps.values().filter(|app| app.removal.is_none() && app.rollout.is_none());
    let to_plan = idle.flat_map(|app| {
        misplaced(state, app).into_iter().chain(earlier_values(state, app)).chain(waiting_settings(app))
    });
    foreign.chain(shared_roots(state)).chain(to_plan).collect()
}

/// Nodes that rollouts leave out.
pub(super) fn drain_notes(state: &ClusterState) -> Vec<String> {
    let drained = state.present_nodes().filter_map(|node| Some((&node.name, node.drain.as_ref()?)));
    let note = |(name, drain): (&String, &Drain)| {
        let until = drain.until.map(|until| format!(" until {until}")).unwrap_or_default();
        format!(
            "{name} is drained{until}: rollouts leave it out; `relupctl node undrain {name}` brings it back"
        )
    };
    drained.map(note).collect()
}

/// Nodes where the app runs, but relupd has not started it. The reason has the remedy.
fn without_relupd(state: &ClusterState, app: &App) -> Vec<String> {
    let told = app.instances.iter().filter_map(|(node, instance)| {
        let reason = instance.observed.as_ref()?.without_relupd()?;
        Some(format!("app {} on {}: {reason}", app.name(), node_name(state, *node)))
    });
    told.collect()
}

/// Apps that would start each other's versions.
fn shared_roots(state: &ClusterState) -> Vec<String> {
    let mut nodes: BTreeMap<[&AppName; 2], BTreeSet<String>> = BTreeMap::new();
    for app in state.apps.values().filter(|app| app.running && app.removal.is_none()) {
        for node in app.instances.keys() {
            if let Some(other) = state.shares_root_with(app, *node) {
                let mut both = [app.name(), other.name()];
                both.sort();
                nodes.entry(both).or_default().insert(node_name(state, *node));
            }
        }
    }
    let note = |([one, other], nodes): ([&AppName; 2], BTreeSet<String>)| {
        format!(
            "apps {one} and {other} have the same release root on {}; stop the one that does not belong there, with \
             `relupctl app stop {one}` or `relupctl app stop {other}`",
            Vec::from_iter(nodes).join(", ")
        )
    };
    nodes.into_iter().map(note).collect()
}

fn misplaced(state: &ClusterState, app: &App) -> Option<String> {
    let nodes = node_names(state, &state.misplaced(app));
    let name = app.name();
    (app.running && !nodes.is_empty()).then(|| {
        format!(
            "app {name} runs on {}, which its spec no longer matches; to end it there, run `relupctl plan {name}`",
            nodes.join(", ")
        )
    })
}

/// Nodes where the app would get other values if it was started now.
fn earlier_values(state: &ClusterState, app: &App) -> Vec<String> {
    let mut nodes: BTreeMap<&BTreeSet<String>, Vec<String>> = BTreeMap::new();
    for (node, instance) in app.instances.iter().filter(|(_, instance)| !instance.differs.is_empty()) {
        nodes.entry(&instance.differs).or_default().push(node_name(state, *node));
    }
    let name = app.name();
    let note = |(names, nodes): (&BTreeSet<String>, Vec<String>)| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        format!(
            "app {name} runs on {} with earlier values of {}; to restart it with the present ones, run \
             `relupctl plan {name}`",
            nodes.join(", "),
            names.join(", ")
        )
    };
    nodes.into_iter().map(note).collect()
}

fn waiting_settings(app: &App) -> Option<String> {
    let names = app.spec.changed_settings(running_spec(app)?);
    let name = app.name();
    (!names.is_empty()).then(|| {
        format!(
            "app {name} runs without new settings of its spec: {}; `relupctl plan {name}` would roll them out",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::format::Format;
    use relupd_core::samples;
    use relupd_core::state::rollout::{Phase, Step};
    use std::sync::Arc;

    /// An app that runs on one node.
    fn cluster() -> ClusterState {
        let mut state = samples::cluster_with(samples::rollout(Phase::Completed, [Step::Committed]));
        let app = state.apps.get_mut(&samples::app()).unwrap();
        let current = app.current.clone().unwrap();
        app.settings.insert(current.settings, Arc::new(app.spec.clone()));
        for instance in app.instances.values_mut() {
            Arc::make_mut(instance).settled = Some(current.clone());
        }
        state
    }

    /// The only note after this change. It has the command that helps.
    fn note(change: impl FnOnce(&mut App)) -> String {
        let mut state = cluster();
        assert_eq!(app_notes(&state), Vec::<String>::new());
        change(state.apps.get_mut(&samples::app()).unwrap());
        let notes = app_notes(&state);
        assert!(notes.len() == 1 && notes[0].contains("`relupctl plan shop`"), "{notes:?}");
        state.format = Format::FIRST;
        assert_eq!(app_notes(&state), Vec::<String>::new());
        notes.concat()
    }

    #[test]
    fn an_app_is_named_where_its_spec_no_longer_has_it() {
        let note = note(|app| app.spec.placement = [("role".to_owned(), "web".to_owned())].into());
        assert!(note.contains("shop runs on n1"), "{note}");
    }

    #[test]
    fn values_that_differ_on_a_host_are_named() {
        let note = note(|app| {
            let instance = app.instances.values_mut().next().unwrap();
            Arc::make_mut(instance).differs.insert("PASSWORD".to_owned());
        });
        assert!(note.contains("on n1 with earlier values of PASSWORD"), "{note}");
    }

    #[test]
    fn settings_that_wait_for_a_rollout_are_named_without_their_values() {
        let note = note(|app| {
            app.spec.environment.insert("PORT".to_owned(), "8080".to_owned());
        });
        assert!(note.contains("PORT") && !note.contains("8080"), "{note}");
    }

    #[test]
    fn apps_in_one_release_root_are_named_once_while_both_should_run() {
        let mut state = cluster();
        let mut other = state.apps[&samples::app()].clone();
        other.spec.name = "billing".parse().unwrap();
        state.apps.insert(other.spec.name.clone(), other);
        let notes = app_notes(&state);
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].starts_with("apps billing and shop") && notes[0].contains("on n1"), "{notes:?}");
        state.apps.get_mut(&samples::app()).unwrap().running = false;
        assert_eq!(app_notes(&state), Vec::<String>::new());
    }
}
