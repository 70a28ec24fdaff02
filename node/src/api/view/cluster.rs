//! The cluster's status, with notes on fault tolerance and problems, and its operators and events.

use super::maintenance::maintenance;
use super::node::{app, node};
use super::notes::{app_notes, drain_notes, freeze_notes, stop_notes, webhook_notes};
use super::quorum::tolerance;
use super::release::quarantines;
use super::rollout::summary;
use super::{Observed, node_name, optional, optional_node_name, site, time};
use crate::api::control::ControlError;
use jiff::Timestamp;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::site::SiteSurvey;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::event::Event;
use relupd_core::state::node::{OperatorRecord, Role};
use relupd_core::state::rollout::Rollout;
use relupd_core::words;
use relupd_core::{Message, message};
use relupd_net::membership::PeerLiveness;
use relupd_proto::api::v1;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

pub(crate) struct StatusInput<'a> {
    pub(crate) me: NodeId,
    pub(crate) state: Option<&'a ClusterState>,
    pub(crate) observed: &'a Observed,
    /// Why no quorum confirmed the state; `None` if one did.
    pub(crate) unconfirmed: Option<Message>,
    /// Problems between hosts, each with its remedy.
    pub(crate) troubles: Vec<Message>,
    pub(crate) with_digest: bool,
    /// Empty unless the caller has asked for the traffic.
    pub(crate) surveys: BTreeMap<AppName, SiteSurvey>,
    pub(crate) proxy_listen: Option<SocketAddr>,
}

impl StatusInput<'_> {
    fn failure_note(&self, state: &ClusterState, app: &App) -> Option<Message> {
        site::failure_note(state, app, self.surveys.get(app.name()), self.observed.wall)
    }

    fn applied(&self) -> u64 {
        self.observed.raft.as_ref().map_or(0, |raft| raft.applied)
    }
}

pub(crate) fn status(input: &StatusInput<'_>) -> v1::GetStatusResponse {
    let Some(state) = input.state else {
        return outside(input.me, Message::of(&ControlError::NotInitialized));
    };
    v1::GetStatusResponse {
        cluster: Some(cluster(input, state)),
        apps: state.apps.values().map(|found| app_with_site(input, state, found)).collect(),
        rollouts: rollouts(state).into_iter().map(|found| summary(state, found)).collect(),
        quarantines: quarantines(state),
    }
}

fn app_with_site(input: &StatusInput<'_>, state: &ClusterState, found: &App) -> v1::App {
    v1::App {
        url: site::url(state, found, input.observed.wall, input.proxy_listen).unwrap_or_default(),
        failing: input.failure_note(state, found).map(|note| note.line()).unwrap_or_default(),
        traffic: input.surveys.get(found.name()).and_then(|survey| site::last_minute(state, found, survey)),
        ..app(state, input.observed, found)
    }
}

pub(crate) fn removed(me: NodeId, note: Message) -> v1::GetStatusResponse {
    let mut status = outside(me, note);
    status.cluster.get_or_insert_default().removed = true;
    status
}

/// The status of a host that is in no cluster.
pub(crate) fn outside(me: NodeId, note: Message) -> v1::GetStatusResponse {
    let cluster =
        v1::ClusterStatus { this_node: me.to_string(), notes: vec![note.line()], ..Default::default() };
    v1::GetStatusResponse { cluster: Some(cluster), ..Default::default() }
}

fn cluster(input: &StatusInput<'_>, state: &ClusterState) -> v1::ClusterStatus {
    let raft = input.observed.raft.as_ref();
    let leader = raft.and_then(|raft| raft.leader);
    let leader = state.nodes.values().find(|node| Some(node.raft_id) == leader).map(|node| node.id);
    let nodes = state.present_nodes().map(|record| node(state, input.observed, record));
    let tolerance = Message::from(tolerance(input.observed, state));
    let last_command = if input.with_digest { state.last_command() } else { None };
    v1::ClusterStatus {
        cluster_id: state.cluster.to_string(),
        format: state.format.0.into(),
        this_node: input.me.to_string(),
        leader: optional(leader.as_ref()),
        term: raft.map_or(0, |raft| raft.term),
        as_of_index: input.applied(),
        confirmed: input.unconfirmed.is_none(),
        nodes: nodes.collect(),
        tolerance: tolerance.line(),
        removed: false,
        unconfirmed: unconfirmed_note(input).as_ref().map(Message::line).unwrap_or_default(),
        notes: notes(input, state, tolerance).iter().map(Message::line).collect(),
        state_digest: optional(input.with_digest.then(|| state.digest()).as_ref()),
        last_command: optional(last_command.as_ref()),
    }
}

/// Running rollouts, and each app's latest rollout if it has finished.
fn rollouts(state: &ClusterState) -> Vec<&Rollout> {
    let newest_ended = |rollout: &Rollout| {
        let later = state.rollouts.range(rollout.id..).skip(1);
        !later.map(|(_, other)| other).any(|other| other.plan.app == rollout.plan.app)
    };
    state
        .rollouts
        .values()
        .filter(|rollout| !rollout.phase.is_terminal() || newest_ended(rollout))
        .map(Arc::as_ref)
        .collect()
}

fn unconfirmed_note(input: &StatusInput<'_>) -> Option<Message> {
    let reason = input.unconfirmed.as_ref()?;
    let index = input.applied();
    Some(
        reason
            .clone()
            .context(format!("as of index {index}, not confirmed by a quorum, so no changes are possible")),
    )
}

/// Lists every note, starting with those on the quorum.
fn notes(input: &StatusInput<'_>, state: &ClusterState, tolerance: Message) -> Vec<Message> {
    let mut notes = Vec::from_iter(unconfirmed_note(input));
    notes.push(tolerance);
    notes.extend(state.apps.values().filter_map(|app| input.failure_note(state, app)));
    let members = &input.observed.gossip.members;
    let mut silent: Vec<String> = members
        .iter()
        .filter(|(node, member)| {
            matches!(member.liveness, PeerLiveness::Dead { .. }) && state.present(**node).is_ok()
        })
        .map(|(node, _)| node_name(state, *node))
        .collect();
    silent.sort();
    if !silent.is_empty() {
        notes.push(message!(
            "unreachable: {}", silent.join(", ");
            hint: "start each host or its relupd; take a host that stays down out of your sites' DNS records"
        ));
    }
    notes.extend(input.troubles.iter().cloned());
    let reachable = members.iter().filter(|(node, _)| !input.observed.is_silent(**node));
    notes.extend(reachable.filter_map(|(node, member)| {
        let disk = member.facts.disk.as_ref()?;
        Some(message!("on {}, {disk}", node_name(state, *node)))
    }));
    for app in state.apps.values() {
        notes.extend(super::instances::notes(state, input.observed, app));
        notes.extend(super::placement::notes(state, input.observed, app, input.unconfirmed.is_none()));
        notes.extend(super::schedules::notes(app));
        notes.extend(
            app.recent_crashes(input.observed.wall).map(|report| words::late_crash_note(state, app, report)),
        );
    }
    notes.extend(super::failover::notes(state, input.observed));
    notes.extend(super::proxies::notes(state, input.observed));
    notes.extend(super::distribution::notes(state, input.observed));
    notes.extend(super::limits::notes(state, input.observed));
    notes.extend(reboots(input.observed, state));
    notes.extend(super::authority::notes(state));
    let operators = state.authority.operators.values();
    notes.extend(
        operators.filter_map(|operator| super::authority::expiry_note(operator, input.observed.wall)),
    );
    notes.extend(super::uninstalled::notes(state));
    notes.extend(drain_notes(state));
    notes.extend(webhook_notes(state).chain(freeze_notes(state)).chain(stop_notes(state)));
    let maintained = state.apps.values().filter_map(|app| maintenance(state, input.observed, app));
    notes.extend(maintained.map(|maintenance| Message::from_line(&maintenance.text)));
    notes.extend(state.apps.values().flat_map(|app| super::certificates::notes(app, input.observed.wall)));
    notes.extend(state.apps.values().flat_map(|app| super::domains::notes(state, app, input.observed.wall)));
    notes.extend(app_notes(state));
    notes.extend(super::data::notes(state, input.observed));
    notes.extend(super::libraries::notes(state, input.observed));
    notes.extend(versions(input, state));
    notes.extend(super::format::note(state, input.observed, input.unconfirmed.is_none()));
    notes
}

fn reboots(observed: &Observed, state: &ClusterState) -> Option<Message> {
    let waiting = observed.gossip.alive().filter(|(_, member)| member.facts.needs_reboot);
    let mut nodes = Vec::from_iter(waiting.map(|(node, _)| node_name(state, *node)));
    nodes.sort();
    (!nodes.is_empty()).then(|| {
        message!("updates need a reboot of {}", nodes.join(", "); hint: "run `relupctl node reboot {}`", nodes.join(" "))
    })
}

/// Lists the relupd versions, if they differ between nodes.
fn versions(input: &StatusInput<'_>, state: &ClusterState) -> Option<Message> {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for record in state.present_nodes() {
        let member = input.observed.gossip.members.get(&record.id);
        let version =
            member.and_then(|member| member.facts.daemon_version.as_ref()).unwrap_or(&record.daemon_version);
        versions.entry(version).or_default().push(&record.name);
    }
    let lines: Vec<String> =
        versions.iter().map(|(version, nodes)| format!("{version} on {}", nodes.join(", "))).collect();
    (lines.len() > 1).then(|| {
        message!(
            "nodes run different versions of relupd: {}", lines.join("; ");
            hint: "run `relupctl cluster upgrade PACKAGE`"
        )
    })
}

pub(crate) fn operator(record: &OperatorRecord) -> v1::Operator {
    v1::Operator {
        name: record.name.clone(),
        role: role(record.role).into(),
        serial: record.certificate.serial.clone(),
        added_at: Some(time(record.added_at)),
        expires_at: Some(time(
            record.certificate.not_after.min(record.limits.until.unwrap_or(Timestamp::MAX)),
        )),
        apps: record.limits.apps.iter().map(ToString::to_string).collect(),
        valid_until: record.limits.until.map(time),
        console: record.console,
        key_recorded: record.key.is_some(),
    }
}

const fn role(role: Role) -> v1::Role {
    match role {
        Role::Viewer => v1::Role::Viewer,
        Role::Operator => v1::Role::Operator,
        Role::Admin => v1::Role::Admin,
    }
}

pub(crate) fn event(state: &ClusterState, event: &Event) -> v1::Event {
    v1::Event {
        number: event.number,
        at: Some(time(event.at)),
        actor: actor(state, &event.actor),
        app: optional(event.app.as_ref()),
        node_id: optional(event.node.as_ref()),
        node_name: optional_node_name(state, event.node),
        rollout: optional(event.rollout.as_ref()),
        text: words::event(event, state),
        activity: super::activity::of(event).into(),
    }
}

pub(crate) fn actor(state: &ClusterState, actor: &Actor) -> String {
    match actor {
        Actor::Operator(name) => name.clone(),
        Actor::Local { node, uid } => format!("uid {uid} on {}", node_name(state, *node)),
        Actor::Agent(node) => format!("agent on {}", node_name(state, *node)),
        Actor::Reconciler(node) => format!("leader {}", node_name(state, *node)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn the_notes_on_the_quorum_also_have_fields() {
        let state = samples::genesis();
        let observed = Observed {
            raft: None,
            gossip: Arc::default(),
            monotonic: relupd_sys::clock::monotonic(),
            wall: jiff::Timestamp::UNIX_EPOCH,
        };
        for unconfirmed in [None, Some(Message::from("no leader"))] {
            let input = StatusInput {
                me: samples::node(1),
                state: Some(&state),
                observed: &observed,
                unconfirmed,
                troubles: Vec::new(),
                with_digest: false,
                surveys: BTreeMap::new(),
                proxy_listen: None,
            };
            let shown = cluster(&input, &state);
            assert!(shown.notes.contains(&shown.tolerance));
            assert_eq!(shown.notes.contains(&shown.unconfirmed), !shown.confirmed);
        }
    }
}
