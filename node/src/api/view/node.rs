//! Nodes, the apps on them, and upgrades of relupd itself.

use super::placement::{has_moved_away, usable_spares};
use super::quorum::{can_hand_over, has_successor};
use super::{Observed, node_name, optional, time};
use crate::preflight::NoAnswer;
use crate::upgrade::{DaemonReport, InstallPhase, Progress};
use relupd_core::driver::{Condition, Observation, Revision, Running};
use relupd_core::format::FactOrText;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::instance::{Gossiped, Reports, StateName};
use relupd_core::serving::{ProxyState, Service};
use relupd_core::spec::to_toml;
use relupd_core::state::ClusterState;
use relupd_core::state::app::incident::BeforeStopFailure;
use relupd_core::state::app::{App, Assignment, Instance, Order};
use relupd_core::state::event::EventDetail;
use relupd_core::state::node::{Drain, NodeRecord};
use relupd_net::membership::{AppGossip, GossipPeer, PeerLiveness, StateGossip};
use relupd_proto::api::v1;
use std::collections::BTreeMap;

pub(crate) fn node(state: &ClusterState, observed: &Observed, record: &NodeRecord) -> v1::Node {
    let member = observed.gossip.members.get(&record.id);
    let expires = record.certificates.last().map(|certificate| certificate.not_after);
    let instances = state.apps.values().filter_map(|app| {
        let found =
            app.instances.get(&record.id).filter(|found| !has_moved_away(observed, app, record.id, found))?;
        Some(instance(state, observed, app.name(), record.id, found))
    });
    v1::Node {
        id: record.id.to_string(),
        name: record.name.clone(),
        address: record.address.to_string(),
        labels: record.labels.clone(),
        daemon_version: member
            .and_then(|member| member.facts.daemon_version.clone())
            .unwrap_or_else(|| record.daemon_version.clone()),
        raft_role: observed.raft_role(record).into(),
        leader: observed.is_leader(record),
        liveness: liveness(member).into(),
        liveness_since: member.and_then(|member| observed.silent_since(member)).map(time),
        joined_at: Some(time(record.joined_at)),
        certificate_expires_at: expires.map(time),
        instances: instances.collect(),
        upgrade: None,
        ssh: record.host.as_ref().map(|host| host.ssh.clone()).unwrap_or_default(),
        public_addresses: record.host.iter().flat_map(|host| &host.public).map(ToString::to_string).collect(),
        serves_every_app: record.runs_proxy,
        old_proxy_workers: member.and_then(|member| member.facts.proxy.as_ref()?.old_workers.try_into().ok()),
        needs_reboot: member.is_some_and(|member| member.facts.needs_reboot),
        glibc: member.and_then(|member| member.facts.glibc.clone()).unwrap_or_default(),
        drain: record.drain.as_ref().map(|found| drain(state, observed, record, found)),
    }
}

pub(crate) fn route(record: &NodeRecord) -> Option<v1::NodeRoute> {
    let ssh = record.host.as_ref()?.ssh.clone();
    Some(v1::NodeRoute { address: record.address.to_string(), ssh, removed: !record.is_present() })
}

fn drain(state: &ClusterState, observed: &Observed, record: &NodeRecord, drain: &Drain) -> v1::Drain {
    let hands_over = observed.is_leader(record) && has_successor(observed, state, record.id);
    let leads = hands_over.then(|| "another node is the leader".to_owned());
    let votes = can_hand_over(observed, state, record.id).then(|| "another node takes its vote".to_owned());
    let stop = |app: &App| {
        let instance = app.instances.get(&record.id).filter(|instance| !instance.is_empty())?;
        let (seen, name) = (instance.observed.as_ref(), app.name());
        if seen.is_some_and(|seen| seen.without_relupd().is_some()) {
            return Some(format!("{name} is stopped manually (relupd did not start it)"));
        }
        seen.is_none_or(|seen| seen.running != Running::Down).then(|| format!("{name} stops"))
    };
    // An unreachable host's last report does not show whether its apps are still running.
    let has_to_stop = !drain.keeps_apps && !observed.is_silent(record.id);
    let stop = if has_to_stop { Vec::from_iter(state.apps.values().filter_map(stop)) } else { Vec::new() };
    let runs = state.apps.values().filter(|_| !observed.is_silent(record.id)).flat_map(|app| {
        let own = app.open_runs().filter(|(_, run)| run.node == record.id);
        own.map(|(name, _)| format!("the run of schedule {name} of {} ends", app.name()))
    });
    v1::Drain {
        until: drain.until.map(time),
        keeps_apps: drain.keeps_apps,
        waits_for: leads.into_iter().chain(votes).chain(stop).chain(runs).collect(),
        failed_hooks: failed_hooks(state, record.id),
    }
}

/// The hooks that have failed since the node's current drain started.
fn failed_hooks(state: &ClusterState, node: NodeId) -> Vec<String> {
    let (mut failed, mut is_drained) = (Vec::new(), false);
    for event in state.events.iter().filter(|event| event.node == Some(node)) {
        match &event.what {
            FactOrText::Fact(EventDetail::DrainOrdered { .. }) => is_drained = true,
            FactOrText::Fact(EventDetail::DrainEnded) => (failed, is_drained) = (Vec::new(), false),
            FactOrText::Fact(EventDetail::Incident(incident)) if is_drained => {
                let app = super::optional(event.app.as_ref());
                failed.extend(
                    BeforeStopFailure::parse(incident).map(|failure| format!("app {app}: {failure}")),
                );
            }
            _ => {}
        }
    }
    failed
}

fn liveness(member: Option<&GossipPeer>) -> v1::Liveness {
    match member.map(|member| &member.liveness) {
        Some(PeerLiveness::Alive) => v1::Liveness::Alive,
        Some(PeerLiveness::Dead { .. }) => v1::Liveness::Dead,
        Some(PeerLiveness::Unknown) | None => v1::Liveness::Unknown,
    }
}

pub(crate) fn app(state: &ClusterState, observed: &Observed, app: &App) -> v1::App {
    let name = app.name();
    let shown = app.instances.iter().filter(|(node, found)| !has_moved_away(observed, app, **node, found));
    let instances = shown.map(|(node, found)| instance(state, observed, name, *node, found)).collect();
    let spec = to_toml(&app.spec);
    v1::App {
        name: name.to_string(),
        release: app.spec.release.to_string(),
        current: app.current.as_ref().map(|release| release.version.to_string()).unwrap_or_default(),
        running: app.running,
        rollout: optional(app.rollout.as_ref()),
        basis: app.basis,
        instances,
        editable_spec: spec.clone(),
        derived: super::data::derived(relupd_core::words::derived_values(app)),
        failover: app.has_failover(),
        wanted_instances: app.spec.instances.unwrap_or(0),
        spare_nodes: usable_spares(state, observed, app),
        spec,
        distribution_port: app.cluster.as_ref().map_or(0, |cluster| cluster.port.into()),
        min_healthy: u32::try_from(app.required_healthy()).unwrap_or(u32::MAX),
        url: String::new(),
        failing: super::site::failure_note(state, app, None, observed.wall)
            .map(|note| note.line())
            .unwrap_or_default(),
        traffic: None,
        being_removed: app.removal.is_some(),
        late_crashes: super::gates::late_crashes(state, app, observed.wall),
        restriction: crate::window::restriction(app, observed.wall),
        certificates: super::certificates::certificates(app, observed.wall),
        maintenance: super::maintenance::maintenance(state, observed, app),
        freeze: app.freeze.as_ref().map(|freeze| v1::Freeze {
            reason: freeze.reason.clone(),
            by: relupd_core::words::actor(&freeze.by),
            since: Some(super::time(freeze.since)),
        }),
        commit: app.current.as_ref().and_then(|current| state.commit_of(current)).map(super::release::commit),
    }
}

fn instance(
    state: &ClusterState,
    seen: &Observed,
    app: &AppName,
    node: NodeId,
    instance: &Instance,
) -> v1::Instance {
    // An unreachable host's last report may be stale.
    let is_silent = seen.is_silent(node);
    let drained = state.present(node).is_ok_and(NodeRecord::stops_apps);
    let observed = if is_silent { None } else { instance.observed.as_ref() };
    let permanent = instance.observed.as_ref().and_then(|observed| observed.permanent.as_ref());
    let (run_state, running) = run_state(observed.map(|observed| &observed.running));
    let (condition, condition_detail) = match observed.and_then(Observation::without_relupd) {
        Some(reason) => ("without-relupd", reason),
        None if is_silent => ("unknown", "the node is unreachable"),
        None => condition(observed.map(|observed| &observed.condition)),
    };
    let gossiped = seen.instance_state(node, app);
    let reports = Reports {
        is_reachable: !is_silent,
        observed,
        healthy: if drained { None } else { instance.healthy },
        gossiped: gossiped.map(gossiped_state),
    };
    let gossiped = if reports.is_gossip_current() { gossiped } else { None };
    let forwarding = seen.app(node, app).map(|reported| reported.forwarding.clone()).unwrap_or_default();
    let mut view = v1::Instance {
        forwards_to: super::failover::sorted_names(state, &forwarding.to),
        unreachable_peers: super::failover::sorted_names(state, &forwarding.unreachable),
        state: reports.state().as_str().to_owned(),
        state_since: gossiped.map(|gossiped| time(gossiped.since)),
        exit_cause: gossiped.and_then(|gossiped| gossiped.cause.clone()).unwrap_or_default(),
        app: app.to_string(),
        node_id: node.to_string(),
        node_name: node_name(state, node),
        settled: instance.settled.as_ref().map(|release| release.version.to_string()).unwrap_or_default(),
        permanent: optional(permanent.map(|permanent| &permanent.version)),
        run_state: run_state.into(),
        running: optional(running.map(|running| &running.version)),
        health: health(reports.health()).into(),
        condition: condition.to_owned(),
        condition_detail: condition_detail.to_owned(),
        assignment: instance.assignment.as_ref().map(assignment).unwrap_or_default(),
        settings: running.map(|running| running.settings.to_string()).unwrap_or_default(),
        differs: instance.differs.iter().cloned().collect(),
        trouble: seen.trouble(state, node, app).unwrap_or_default().to_owned(),
        drained,
        beside: observed
            .and_then(|seen| seen.old_instance.as_deref())
            .map(relupd_core::words::old_instance)
            .unwrap_or_default(),
        replaced_libraries: super::libraries::replaced(seen, node, app),
        ..Default::default()
    };
    add_service(&mut view, seen.app(node, app));
    view
}

fn add_service(view: &mut v1::Instance, reported: Option<&AppGossip>) {
    let proxy = reported.and_then(|reported| reported.proxy.as_ref());
    view.proxied = proxy.is_some();
    view.set_service(match Service::of(view.is_healthy(), proxy, !view.forwards_to.is_empty()) {
        Service::Serves => v1::Service::Serves,
        Service::Forwards => v1::Service::Forwards,
        Service::ProxyDown => v1::Service::ProxyDown,
        Service::NotServing => v1::Service::NotServing,
    });
    if let Some(problem) = proxy.and_then(ProxyState::problem) {
        view.cause = problem.text;
    } else if !view.serves() && !view.trouble.is_empty() {
        view.cause = reported.and_then(|reported| reported.cause.clone()).unwrap_or_default();
    }
}

fn gossiped_state(gossip: &StateGossip) -> Gossiped<'_> {
    Gossiped { name: StateName::parse(&gossip.name), has_crashed: gossip.cause.is_some() }
}

const fn health(healthy: Option<bool>) -> v1::Health {
    match healthy {
        None => v1::Health::Unknown,
        Some(true) => v1::Health::Healthy,
        Some(false) => v1::Health::Failed,
    }
}

const fn run_state(running: Option<&Running>) -> (v1::RunState, Option<&Revision>) {
    match running {
        None | Some(Running::Unknown { .. }) => (v1::RunState::Unknown, None),
        Some(Running::Down) => (v1::RunState::Down, None),
        Some(Running::Up { version, .. }) => (v1::RunState::Up, Some(version)),
    }
}

fn condition(condition: Option<&Condition>) -> (&'static str, &str) {
    match condition {
        None => ("unknown", "the node has not reported yet"),
        Some(Condition::Absent) => ("absent", ""),
        Some(Condition::Clean) => ("clean", ""),
        Some(Condition::Trial) => ("trial", ""),
        Some(Condition::Stopped) => ("stopped", ""),
        Some(Condition::HalfEnvironment { detail }) => ("half-environment", detail),
        Some(Condition::TornPointers { detail }) => ("torn-pointers", detail),
        Some(Condition::HandlerLies { detail }) => ("handler-lies", detail),
        Some(Condition::MixedCode { detail }) => ("mixed-code", detail),
        Some(Condition::Debris { detail }) => ("debris", detail),
        Some(Condition::Unknown { reason }) => ("unknown", reason),
    }
}

fn assignment(assignment: &Assignment) -> String {
    let order = match assignment.order {
        Order::Prepare => "prepare",
        Order::Upgrade => "upgrade",
        Order::Drain => "drain",
        Order::Commit => "commit",
        Order::Revert => "revert",
    };
    let from = assignment.from.as_ref().map_or("nothing", |from| from.version.as_str());
    let to = &assignment.to.version;
    format!("{order} {from} -> {to} ({}, {})", assignment.rollout, assignment.generation)
}

/// Each node's report, or the error from querying it.
pub(crate) type UpgradeReports = BTreeMap<NodeId, Result<DaemonReport, NoAnswer>>;

pub(crate) fn upgrade(
    state: &ClusterState,
    observed: &Observed,
    reports: UpgradeReports,
) -> v1::GetUpgradeResponse {
    let running = state.rollouts.values().filter(|rollout| !rollout.phase.is_terminal());
    let nodes = reports
        .into_iter()
        .filter_map(|(id, report)| Some(node_upgrade(observed, state.nodes.get(&id)?, report)));
    v1::GetUpgradeResponse {
        format: state.format.0.into(),
        rollouts: running.map(|rollout| rollout.id.to_string()).collect(),
        nodes: nodes.collect(),
    }
}

fn node_upgrade(
    observed: &Observed,
    record: &NodeRecord,
    report: Result<DaemonReport, NoAnswer>,
) -> v1::NodeUpgrade {
    let base = v1::NodeUpgrade {
        id: record.id.to_string(),
        name: record.name.clone(),
        raft_role: observed.raft_role(record).into(),
        leader: observed.is_leader(record),
        drained: record.drain.is_some(),
        ..Default::default()
    };
    match report {
        Err(NoAnswer(why)) => v1::NodeUpgrade { unreachable: why.line(), ..base },
        Ok(report) => v1::NodeUpgrade {
            version: report.version,
            architecture: report.architecture.unwrap_or_default(),
            reads: report.reads.into(),
            confirmed: report.confirmed,
            trusted: report.trusted,
            upgrade: report.progress.map(host_upgrade),
            ..base
        },
    }
}

pub(crate) fn host_upgrade(progress: Progress) -> v1::HostUpgrade {
    let Progress { order, from, to, phase, reason } = progress;
    v1::HostUpgrade { order, from, to, phase: upgrade_phase(phase).into(), reason }
}

const fn upgrade_phase(phase: InstallPhase) -> v1::HostUpgradePhase {
    match phase {
        InstallPhase::Installing => v1::HostUpgradePhase::Installing,
        InstallPhase::Checking => v1::HostUpgradePhase::Checking,
        InstallPhase::Reverting => v1::HostUpgradePhase::Reverting,
        InstallPhase::Installed => v1::HostUpgradePhase::Installed,
        InstallPhase::Reverted => v1::HostUpgradePhase::Reverted,
        InstallPhase::Refused => v1::HostUpgradePhase::Refused,
        InstallPhase::Failed => v1::HostUpgradePhase::Failed,
    }
}
