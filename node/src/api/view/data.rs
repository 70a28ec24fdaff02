//! What relupd has derived for an app, and the status notes about its data.

use super::{Observed, node_names};
use relupd_core::ids::NodeId;
use relupd_core::rollout::plan::missed;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::words::DerivedValue;
use relupd_core::{Message, message};
use relupd_proto::api::v1;

const LAYOUTS: &str = "if each host is meant to have its own data, set `nodes.data = \"per-host\"`; if the app copies it \
    between them, set `nodes.data = \"replicated\"`";

pub(crate) fn derived(values: Vec<DerivedValue>) -> Vec<v1::DerivedValue> {
    values
        .into_iter()
        .map(|DerivedValue { key, value, reason }| v1::DerivedValue { key, value, reason })
        .collect()
}

pub(super) fn notes(state: &ClusterState, observed: &Observed) -> Vec<Message> {
    let apps = state.apps.values().filter(|app| app.removal.is_none() && app.rollout.is_none());
    apps.flat_map(|app| [of_local_data(state, observed, app), of_waiting_hosts(state, app)])
        .flatten()
        .collect()
}

fn of_local_data(state: &ClusterState, observed: &Observed, app: &App) -> Option<Message> {
    let (policy, name) = (app.data_policy(), app.name());
    let file = policy.storage.local_file().filter(|_| policy.is_pinned)?;
    let holders = Vec::from_iter(
        app.instances.iter().filter(|(_, instance)| instance.has_data()).map(|(node, _)| *node),
    );
    let installed = Vec::from_iter(
        app.instances.iter().filter(|(_, instance)| !instance.is_empty()).map(|(node, _)| *node),
    );
    let names = |nodes: &[NodeId]| node_names(state, nodes).join(", ");
    let is_deselected =
        |node: &NodeId| state.present(*node).is_ok_and(|record| !record.carries(&app.spec.placement));
    match holders[..] {
        [] => None,
        _ if installed.len() > 1 => Some(
            message!("the data of app {name} is split: it runs on {}, and no host sees what another writes to {file}", names(&installed))
                .with_hint(LAYOUTS),
        ),
        [only] if observed.is_silent(only) => Some(message!(
            "app {name} has its data only on {}, which is unreachable, so no other host starts it", names(&holders);
            hint: "if that host is lost, `relupctl node remove {} --force` starts the app on another one, without its data",
            names(&holders)
        )),
        [only] if is_deselected(&only) => Some(message!(
            "app {name} stays on {}, which its spec does not select, because that host has {file}", names(&holders);
            hint: "to move the app, copy its data, and deploy once with `nodes.data = \"per-host\"`"
        )),
        _ => None,
    }
}

fn of_waiting_hosts(state: &ClusterState, app: &App) -> Option<Message> {
    let storage = app.data_policy().storage;
    let is_waiting =
        |node: &&NodeId| app.instances[*node].settled.is_none() && missed(state, app, **node).is_some();
    let waiting = node_names(state, app.instances.keys().filter(is_waiting));
    (storage.is_unknown() && app.spec.data.is_none() && !waiting.is_empty()).then(|| {
        message!(
            "app {} is not installed on {}, which may lack its data: {}",
            app.name(),
            waiting.join(", "),
            storage.reason()
        )
        .with_hint(LAYOUTS)
    })
}
