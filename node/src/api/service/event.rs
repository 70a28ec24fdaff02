//! Streams cluster events: first this node's history, then new events as they occur.

use crate::api::context::{Answers, ApiContext, Follower, Rpc, peer};
use crate::api::error::invalid;
use crate::api::{access, resolve, view};
use jiff::Timestamp;
use relupd_core::ids::{AppName, NodeId, RolloutId};
use relupd_core::state::ClusterState;
use relupd_core::state::event::Event;
use relupd_core::state::node::Role;
use relupd_proto::api::v1;
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

pub(crate) struct EventApi(pub(crate) ApiContext);

#[derive(Default)]
struct Filter {
    app: Option<AppName>,
    node: Option<NodeId>,
    since: Option<Timestamp>,
    rollout: Option<RolloutId>,
}

impl Filter {
    fn of(state: &ClusterState, request: &v1::ListEventsRequest) -> Result<Self, Status> {
        // The app may have been removed.
        let app = (!request.app.is_empty()).then(|| resolve::parse(&request.app)).transpose()?;
        let node = (!request.node.is_empty()).then(|| resolve::node(state, &request.node)).transpose()?;
        let since = request.since.map(|since| Timestamp::new(since.seconds, since.nanos)).transpose();
        let since = since.map_err(|error| invalid(error.to_string()))?;
        let rollout = (!request.rollout.is_empty()).then(|| resolve::parse(&request.rollout)).transpose()?;
        Ok(Self { app, node: node.map(|node| node.id), since, rollout })
    }

    fn has(&self, event: &Event) -> bool {
        self.app.as_ref().is_none_or(|app| event.app.as_ref() == Some(app))
            && self.node.is_none_or(|node| event.node == Some(node))
            && self.rollout.is_none_or(|rollout| event.rollout == Some(rollout))
            && self.since.is_none_or(|since| event.at >= since)
    }
}

impl v1::event_service_server::EventService for EventApi {
    type ListEventsStream = Answers<v1::ListEventsResponse>;

    async fn list_events(&self, request: Request<v1::ListEventsRequest>) -> Rpc<Self::ListEventsStream> {
        self.0.admit(&request, Role::Viewer)?;
        let peer = peer(&request)?;
        let request = request.into_inner();
        let wanted = Filter::of(&*self.0.local_state()?, &request)?;
        let mut kept = self.0.member()?.history.read().await;
        if let Some(key) = self.0.limited_key() {
            kept.retain(|event| event.app.as_ref().is_some_and(|app| key.apps().contains(app)));
        }
        let (follower, answers) = Follower::start(self.0.clone(), peer)?;
        follower.spawn(|follower| send_events(follower, request, wanted, kept));
        Ok(Response::new(answers))
    }

    async fn list_access(&self, request: Request<v1::ListAccessRequest>) -> Rpc<v1::ListAccessResponse> {
        self.0.admit(&request, Role::Viewer)?;
        access::list(&self.0, request.into_inner()).await
    }
}

/// `kept` is this node's event history.
async fn send_events(
    mut follower: Follower<v1::ListEventsResponse>,
    request: v1::ListEventsRequest,
    wanted: Filter,
    kept: Vec<Event>,
) {
    let Some(state) = follower.next().await else { return };
    let known: BTreeSet<(u64, Timestamp)> =
        state.events.iter().map(|event| (event.number, event.at)).collect();
    let older = kept.iter().filter(|event| !known.contains(&(event.number, event.at)));
    let all: Vec<&Event> =
        older.chain(state.events.iter().map(AsRef::as_ref)).filter(|event| wanted.has(event)).collect();
    let last = if request.last == 0 { all.len() } else { all.len().min(request.last as usize) };
    for event in &all[all.len() - last..] {
        let event = Some(view::cluster::event(&state, event));
        if !follower.send(v1::ListEventsResponse { event }).await {
            return;
        }
    }
    let mut next = state.next.event;
    if !request.follow {
        return;
    }
    while let Some(state) = follower.next().await {
        for event in state.events.iter().filter(|event| event.number >= next && wanted.has(event)) {
            let event = Some(view::cluster::event(&state, event));
            if !follower.send(v1::ListEventsResponse { event }).await {
                return;
            }
        }
        next = state.next.event;
    }
}
