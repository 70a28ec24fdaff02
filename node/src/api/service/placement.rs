//! What requests need for apps with `instances`: their hosts, and a start without a quorum.

use crate::api::context::ApiContext;
use crate::api::error::{refused, unavailable};
use crate::api::{resolve, view};
use crate::query::AppQuery;
use crate::scheduler::free_memory;
use relupd_core::scheduler::hosts::{fill, for_plan};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::rollout::Proposal;
use relupd_core::{Message, message};
use relupd_proto::peer::v1::Nothing;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// Longer than the leader takes to react to a change, or an election to end.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Completes a proposal with the hosts that its plan uses.
pub(super) fn with_hosts(
    context: &ApiContext,
    state: &ClusterState,
    proposal: Proposal,
) -> Result<Arc<Proposal>, Status> {
    let hosts = for_plan(state, &proposal.spec, &free_memory(state, &context.observed().gossip));
    Ok(Arc::new(Proposal { hosts: hosts.map_err(|rejection| context.status(rejection))?, ..proposal }))
}

/// A warning if the app cannot get all of its instances.
pub(super) fn too_few_hosts(Proposal { spec, hosts, .. }: &Proposal) -> Option<String> {
    let wanted = spec.instances.filter(|wanted| *wanted as usize > hosts.len())?;
    Some(format!(
        "app {} gets {} of its {wanted} instances, because no other host is available",
        spec.name,
        hosts.len()
    ))
}

/// Waits briefly until the leader has chosen an app's hosts, because that would make a plan stale. Returns the state.
pub(super) async fn await_hosts(context: &ApiContext, app: &str) -> Result<Arc<ClusterState>, Status> {
    let gossip = context.observed().gossip;
    await_leader(context, app, |state, app| {
        let hosts = &app.placement.hosts;
        app.spec.instances.is_none()
            || fill(state, app, hosts.clone(), &free_memory(state, &gossip)) == *hosts
    })
    .await
}

/// Waits briefly until the leader has done something for an app. Returns the state, also if it has not.
pub(super) async fn await_leader(
    context: &ApiContext,
    app: &str,
    is_done: impl Fn(&ClusterState, &App) -> bool,
) -> Result<Arc<ClusterState>, Status> {
    let mut states = context.states()?;
    let done = states.wait_for(|state| resolve::app(state, app).ok().is_none_or(|app| is_done(state, app)));
    drop(tokio::time::timeout(LEADER_TIMEOUT, done).await);
    context.local_state()
}

/// Starts the only instance of an app on the host that last held its lease.
pub(super) async fn start_without_lease(context: &ApiContext, name: &str) -> Result<(), Status> {
    let member = context.member()?;
    if member.cluster.has_quorum(LEADER_TIMEOUT).await {
        return Err(refused(message!(
            "the cluster has a quorum, so app {name} can get a lease"; hint: "leave out --without-lease"
        )));
    }
    let state = context.local_state()?;
    let app = resolve::app(&state, name)?;
    if !app.is_singleton() {
        return Err(refused(message!("app {name} needs no lease, because its spec lacks `instances = 1`")));
    }
    let recover = "if the other hosts are lost, run `relupctl cluster recover`";
    let holder = app.placement.leases.keys().find(|node| app.running && !app.ends_on(**node));
    let holder = *holder.ok_or_else(|| {
        refused(message!("app {name} was stopped or moving when the quorum was lost"; hint: "{recover}"))
    })?;
    let started = member.queries.ask(holder, app.name(), AppQuery::StartWithoutLease(Nothing {})).await;
    started.map(drop).map_err(|error| {
        let node = view::node_name(&state, holder);
        unavailable(
            Message::of(&error).context(format!("cannot start app {name} on {node}")).with_hint(recover),
        )
    })
}
