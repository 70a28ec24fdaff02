//! Status notes about apps, such as misplaced instances and pending settings. Each includes a command that fixes it.

use super::settings::running_spec;
use super::{node_name, node_names};
use relupd_core::driver::Method;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::rollout::plan::{is_held_back, missed};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::failing::Failing;
use relupd_core::state::node::Drain;
use relupd_core::{Message, message, words};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn app_notes(state: &ClusterState) -> Vec<Message> {
    let foreign = state.apps.values().flat_map(|app| without_relupd(state, app));
    // No plan can be created during a rollout, and the rollout may resolve these notes anyway.
    let idle = state.apps.values().filter(|app| app.removal.is_none() && app.rollout.is_none());
    let to_plan = idle.flat_map(|app| {
        let settings = outdated_values(state, app).into_iter().chain(pending_settings(app));
        misplaced(state, app)
            .into_iter()
            .chain(settings)
            .chain(held_back(state, app))
            .chain(blocked_catch_ups(state, app))
    });
    foreign.chain(shared_roots(state)).chain(to_plan).collect()
}

/// Returns a note for each drained node, since rollouts skip it.
pub(super) fn drain_notes(state: &ClusterState) -> Vec<Message> {
    let drained = state.present_nodes().filter_map(|node| Some((&node.name, node.drain.as_ref()?)));
    let note = |(name, drain): (&String, &Drain)| {
        let until = drain.until.map(|until| format!(" until {until}")).unwrap_or_default();
        message!("{name} is drained{until}, so rollouts skip it"; hint: "run `relupctl node undrain {name}`")
    };
    drained.map(note).collect()
}

pub(super) fn webhook_notes(state: &ClusterState) -> impl Iterator<Item = Message> {
    state.webhooks.iter().filter_map(|(name, webhook)| {
        let (reason, waiting) = (&webhook.failure.as_ref()?.reason, webhook.pending.len());
        Some(message!(
            "webhook {name} is failing, with {waiting} undelivered: {reason}";
            hint: "to retry now, run `relupctl notify test {name}`"
        ))
    })
}

pub(super) fn freeze_notes(state: &ClusterState) -> impl Iterator<Item = Message> {
    state.apps.iter().filter_map(|(name, app)| {
        let freeze = app.freeze.as_ref()?;
        let by = relupd_core::words::actor(&freeze.by);
        Some(message!(
            "app {name} was frozen by {by}: {}", freeze.reason; hint: "run `relupctl app unfreeze {name}`"
        ))
    })
}

/// The problem that these hosts report for their instances, unless they are down because the app was stopped.
pub(super) fn problem_note(
    state: &ClusterState,
    app: &App,
    nodes: &[NodeId],
    problem: &str,
) -> Option<Message> {
    let node = *nodes.first()?;
    let mut names = node_names(state, nodes);
    names.sort();
    let failing = app.instances.get(&node)?.failing();
    let (name, node) = (app.name(), node_name(state, node));
    let note = Message::from_line(problem).context(format!("app {name} on {}", names.join(", ")));
    match failing {
        Some(Failing::Down) if !app.running => None,
        Some(Failing::Unresponsive) if app.rollout.is_none() => Some(note.with_hint(format!(
            "if its VM hangs, restart it with `relupctl node repair {node} --app {name}`"
        ))),
        Some(Failing::Down | Failing::Unresponsive | Failing::Unhealthy) | None => Some(note),
    }
}

pub(super) fn stop_notes(state: &ClusterState) -> impl Iterator<Item = Message> {
    let stopped = state.apps.iter().filter(|(_, app)| !app.running && app.removal.is_none());
    stopped.map(|(name, _)| message!("app {name} was stopped by an operator"; hint: "run `relupctl app start {name}`"))
}

/// Returns a note for each node where the app runs but was not started by relupd. The reason includes the remedy.
fn without_relupd(state: &ClusterState, app: &App) -> Vec<Message> {
    let notes = app.instances.iter().filter_map(|(node, instance)| {
        let reason = instance.observed.as_ref()?.without_relupd()?;
        Some(Message::from_line(reason).context(format!("app {} on {}", app.name(), node_name(state, *node))))
    });
    notes.collect()
}

/// Returns a note for each node that would catch up, if `min_healthy` allowed its restart.
fn blocked_catch_ups(state: &ClusterState, app: &App) -> Vec<Message> {
    let note = |node: &NodeId| {
        if app.rollout.is_some() {
            return None;
        }
        let version = &missed(state, app, *node)?.version;
        let shortfall = state.foreseen_shortfall(app, [(*node, Method::Restart)], |_| true)?;
        let (app, node) = (app.name(), node_name(state, *node));
        Some(message!(
            "app {app} on {node} has not caught up to {version}, because {}", words::shortfall(&shortfall, state);
            hint: "to upgrade it anyway, run `relupctl plan {app} --allow-downtime`, and then `relupctl rollout start {app}`"
        ))
    };
    app.instances.keys().filter_map(note).collect()
}

/// Returns a note for each node that lacks the app's revision, and will not get it automatically in its present state.
fn held_back(state: &ClusterState, app: &App) -> Vec<Message> {
    if !app.running {
        return Vec::new();
    }
    let Some(current) = app.current.as_ref() else { return Vec::new() };
    let is_wanted = |node: &NodeId| app.spec.instances.is_none() || app.placement.hosts.contains(node);
    let behind = app
        .instances
        .iter()
        .filter(|(node, instance)| is_wanted(node) && !app.is_settled_on(instance, current));
    let note = |(node, _): (&NodeId, _)| {
        let (app, node, version) = (app.name(), node_name(state, *node), &current.version);
        message!(
            "app {app} on {node} has not caught up to {version}, because the node was skipped or failed";
            hint: "to upgrade it now, run `relupctl node repair {node} --app {app}`"
        )
    };
    behind.filter(|(_, instance)| is_held_back(app, instance)).map(note).collect()
}

/// Returns a note for each pair of apps that share a release root, and so would start each other's versions.
fn shared_roots(state: &ClusterState) -> Vec<Message> {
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
        message!(
            "apps {one} and {other} share a release root on {}", Vec::from_iter(nodes).join(", ");
            hint: "stop the misplaced one with `relupctl app stop {one} --allow-downtime`, or the same for {other}"
        )
    };
    nodes.into_iter().map(note).collect()
}

fn misplaced(state: &ClusterState, app: &App) -> Option<Message> {
    let nodes = node_names(state, &state.misplaced(app));
    let name = app.name();
    // With `instances`, the leader moves the app automatically.
    (app.running && app.spec.instances.is_none() && !nodes.is_empty()).then(|| {
        message!(
            "app {name} runs on {}, which its spec does not select", nodes.join(", ");
            hint: "to stop it there, deploy the app, or run `relupctl plan {name}`"
        )
    })
}

/// Returns notes on the nodes where a restart would give the app different variable values.
fn outdated_values(state: &ClusterState, app: &App) -> Vec<Message> {
    let mut nodes: BTreeMap<&BTreeSet<String>, Vec<String>> = BTreeMap::new();
    for (node, instance) in app.instances.iter().filter(|(_, instance)| !instance.differs.is_empty()) {
        nodes.entry(&instance.differs).or_default().push(node_name(state, *node));
    }
    let name = app.name();
    let note = |(names, nodes): (&BTreeSet<String>, Vec<String>)| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        message!(
            "app {name} runs on {} with outdated values of {}", nodes.join(", "), names.join(", ");
            hint: "to apply the current ones, deploy the app, or run `relupctl plan {name}`"
        )
    };
    nodes.into_iter().map(note).collect()
}

fn pending_settings(app: &App) -> Option<Message> {
    let names = app.spec.changed_settings(running_spec(app)?);
    let name = app.name();
    (!names.is_empty()).then(|| {
        message!(
            "app {name} has settings that are not deployed yet: {}", names.join(", ");
            hint: "if they are correct, deploy the app, or run `relupctl plan {name}`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::driver::{Condition, Observation, Running};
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

    /// Returns the single note that this change causes, and checks that it suggests a command.
    fn note(change: impl FnOnce(&mut App)) -> String {
        let mut state = cluster();
        assert_eq!(app_notes(&state), []);
        change(state.apps.get_mut(&samples::app()).unwrap());
        let notes = app_notes(&state);
        assert!(notes.len() == 1 && notes[0].line().contains("`relupctl plan shop`"), "{notes:?}");
        notes[0].line()
    }

    #[test]
    fn an_app_on_a_node_that_its_spec_does_not_select_is_reported() {
        let note = note(|app| app.spec.placement = [("role".to_owned(), "web".to_owned())].into());
        assert!(note.contains("shop runs on n1"), "{note}");
    }

    #[test]
    fn a_stopped_app_is_reported_with_the_command_that_starts_it() {
        let mut state = cluster();
        assert_eq!(stop_notes(&state).count(), 0);
        state.apps.get_mut(&samples::app()).unwrap().running = false;
        assert!(stop_notes(&state).next().unwrap().line().contains("`relupctl app start shop`"));
    }

    #[test]
    fn a_hung_vm_gets_a_remedy_and_a_stopped_one_is_no_problem() {
        let note = |running, should_run| {
            let state = cluster();
            let mut app = state.apps[&samples::app()].clone();
            let permanent = app.current.as_ref().map(|current| current.revision());
            let seen = Observation { permanent, running, condition: Condition::Clean, old_instance: None };
            Arc::make_mut(app.instances.get_mut(&samples::node(1)).unwrap()).observed = Some(seen);
            app.running = should_run;
            problem_note(&state, &app, &[samples::node(1)], "unhealthy").map(|note| note.line())
        };
        let hung = note(Running::Unknown { reason: "no response".to_owned() }, true).unwrap();
        assert!(hung.contains("`relupctl node repair n1 --app shop`"), "{hung}");
        assert_eq!(note(Running::Down, true).unwrap(), "app shop on n1: unhealthy");
        assert_eq!(note(Running::Down, false), None);
    }

    #[test]
    fn values_that_differ_on_a_host_are_named() {
        let note = note(|app| {
            let instance = app.instances.values_mut().next().unwrap();
            Arc::make_mut(instance).differs.insert("PASSWORD".to_owned());
        });
        assert!(note.contains("on n1 with outdated values of PASSWORD"), "{note}");
    }

    #[test]
    fn pending_settings_are_listed_without_their_values() {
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
        assert!(
            notes[0].text.starts_with("apps billing and shop") && notes[0].text.contains("on n1"),
            "{notes:?}"
        );
        state.apps.get_mut(&samples::app()).unwrap().running = false;
        assert_eq!(app_notes(&state), []);
    }
}
