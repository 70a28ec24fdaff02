//! Chooses hosts: for the instances of an app, and for a run of a schedule.

use crate::ids::NodeId;
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::node::NodeRecord;
use crate::state::rejection::Rejection;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The free bytes of each reachable node, or 0 if they are unknown.
pub type FreeMemory = BTreeMap<NodeId, u64>;

/// How many hosts the app gets. One that has turned out to have local data gets no second one, which would lack it.
#[must_use]
pub fn wanted(app: &App) -> usize {
    let instances = app.spec.instances.unwrap_or(0) as usize;
    if app.data_policy().is_pinned { instances.min(1) } else { instances }
}

/// The nodes that the app's labels select, but that it is not placed on. Empty for an app without `instances`.
pub fn spares<'s>(state: &'s ClusterState, app: &'s App) -> impl Iterator<Item = &'s NodeRecord> {
    state.present_nodes().filter(|node| {
        app.spec.instances.is_some()
            && node.carries(&app.spec.placement)
            && !app.placement.hosts.contains(&node.id)
    })
}

/// Adds spare hosts to `hosts` until the app has enough. Hosts that have the app come first, then those with fewer
/// instances, then those with more free memory.
#[must_use]
pub fn fill(
    state: &ClusterState,
    app: &App,
    mut hosts: BTreeSet<NodeId>,
    free: &FreeMemory,
) -> BTreeSet<NodeId> {
    let is_usable =
        |node: &&NodeRecord| node.drain.is_none() && free.contains_key(&node.id) && !app.ends_on(node.id);
    let mut usable = Vec::from_iter(spares(state, app).filter(is_usable).map(|node| node.id));
    usable.sort_by_cached_key(|node| {
        let lacks_app = app.instances.get(node).is_none_or(|instance| instance.is_empty());
        let instances =
            state.apps.values().filter(|app| app.instances.contains_key(node) && !app.ends_on(*node));
        (lacks_app, instances.count(), Reverse(free[node]))
    });
    let missing = wanted(app).saturating_sub(hosts.len());
    hosts.extend(usable.into_iter().take(missing));
    hosts
}

/// The hosts for a plan that brings this spec.
///
/// Only a plan that changes the placement anyway replaces unreachable hosts. Otherwise that is the leader's decision.
pub fn for_plan(
    state: &ClusterState,
    spec: &AppSpec,
    free: &FreeMemory,
) -> Result<BTreeSet<NodeId>, Rejection> {
    if spec.instances.is_none() {
        return Ok(BTreeSet::new());
    }
    let supposed = state.with_spec(spec)?;
    let app = supposed.app(&spec.name)?;
    let mut hosts = app.placement.hosts.clone();
    if state.apps.get(&spec.name).is_none_or(|before| before.spec.is_placed_unlike(spec)) {
        hosts.retain(|node| {
            free.contains_key(node) && state.present(*node).is_ok_and(|node| !node.stops_apps())
        });
    }
    Ok(fill(&supposed, app, hosts, free))
}

/// The host for a run: one in service, with a healthy instance and the committed revision, and the most free memory.
///
/// Its instance may be on trial with another revision, because a run is a process of its own.
#[must_use]
pub fn for_run(state: &ClusterState, app: &App, free: &FreeMemory) -> Option<NodeId> {
    let is_in_service = |node: NodeId| state.present(node).is_ok_and(|record| record.drain.is_none());
    let healthy = app.instances.iter().filter(|(_, instance)| instance.is_healthy()).map(|(node, _)| *node);
    let usable = healthy.filter(|node| is_in_service(*node) && app.revision_for_run_on(*node).is_some());
    usable.filter(|node| free.contains_key(node)).max_by_key(|node| free[node])
}
