//! An app's maintenance, and the hosts where it has no known effect.

use super::{Observed, node_names, time};
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::{App, Instance};
use relupd_core::{Message, message, words};
use relupd_proto::api::v1;

pub(super) fn maintenance(state: &ClusterState, observed: &Observed, app: &App) -> Option<v1::Maintenance> {
    describe(state, app, unreachable(state, observed, app))
}

/// The names of the app's nodes that may have missed a change.
pub(crate) fn unreachable(state: &ClusterState, observed: &Observed, app: &App) -> Vec<String> {
    node_names(state, app.instances.keys().filter(|node| observed.is_silent(**node)))
}

fn describe(state: &ClusterState, app: &App, unreachable: Vec<String>) -> Option<v1::Maintenance> {
    let (name, maintenance) = (app.name(), app.maintenance.as_ref()?);
    let direct = app.instances.iter().filter(|(_, instance)| !is_behind_proxy(app, instance));
    let without_proxy = node_names(state, direct.map(|(node, _)| node));
    let (by, at) = (words::actor(&maintenance.by), maintenance.since.strftime("%Y-%m-%d %H:%M:%S UTC"));
    let mut parts = vec![message!(
        "app {name} is in maintenance, turned on by {by} at {at}";
        hint: "to end it, run `relupctl app maintenance off {name}`"
    )];
    if !without_proxy.is_empty() {
        parts.push(message!(
            "there is no 503 page on {}, where the app is not behind the proxy", without_proxy.join(", ");
            hint: "to serve the page there, deploy the app with `[proxy]`"
        ));
    }
    if !unreachable.is_empty() {
        parts.push(message!("unreachable nodes may still serve the app: {}", unreachable.join(", ")));
    }
    let text = Message::join(parts, "; ").line();
    Some(v1::Maintenance { by, since: Some(time(maintenance.since)), unreachable, without_proxy, text })
}

/// During a rollout, the running revision may differ from the settled one.
fn is_behind_proxy(app: &App, instance: &Instance) -> bool {
    let running = instance.observed.as_ref().and_then(|seen| Some(seen.revision()?.settings));
    let settings = running.or_else(|| Some(instance.settled.as_ref()?.settings));
    settings.is_some_and(|id| app.deployed_settings(id).is_some_and(AppSpec::is_behind_proxy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use relupd_core::samples;
    use relupd_core::state::actor::Actor;
    use relupd_core::state::app::{HostVariables, Maintenance};
    use relupd_core::state::rollout::{Phase, Step};
    use std::collections::BTreeSet;
    use std::sync::Arc;

    #[test]
    fn hosts_that_may_not_show_the_page_are_named() {
        let state = samples::cluster_with(samples::rollout(Phase::Completed, [Step::Committed]));
        let mut app = state.apps[&samples::app()].clone();
        assert_eq!(describe(&state, &app, Vec::new()), None);
        let since = Timestamp::UNIX_EPOCH;
        app.maintenance = Some(Arc::new(Maintenance { by: Actor::Operator("ada".to_owned()), since }));
        app.spec = relupd_core::spec::parse("name = 'shop'\nproxy.ports = [4000]").unwrap();
        let shown = describe(&state, &app, vec!["n2".to_owned()]).unwrap();
        assert_eq!(shown.without_proxy, ["n1"]);
        for part in ["at 1970-01-01 00:00:00 UTC", "no 503 page on n1", "may still serve the app: n2"] {
            assert!(shown.text.contains(part), "{}", shown.text);
        }

        let revision = samples::revision("1.0.0");
        let by = revision.settings;
        app.settings.insert(by, Arc::new(app.spec.clone()));
        app.variables.insert(by, HostVariables { since, by, changed: BTreeSet::new() });
        let instance = Instance { settled: Some(revision), ..Instance::default() };
        app.instances.insert(samples::node(1), Arc::new(instance));
        assert!(describe(&state, &app, Vec::new()).unwrap().without_proxy.is_empty());
    }
}
