//! Finds the present problems in the state and in gossip.

use crate::driver::Running;
use crate::https;
use crate::ids::{AppName, NodeId};
use crate::instance::GRACE;
use crate::serving::{ProxyState, Service};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::node::NodeRecord;
use crate::state::webhook::alert::Alert;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// How long a problem must last by default to become an alert. Longer than the restart of a daemon or an app.
const RAISE_AFTER: SignedDuration = SignedDuration::from_secs(15);

/// How long before a node's certificate expires the alert is raised. A node renews it 15 days before it expires.
const NODE_NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);
const OPERATOR_NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The maximum length of a cause, in bytes. Causes come from gossip, and are stored in the state.
const MAX_CAUSE: usize = 300;

/// What a reachable node gossips.
#[derive(Debug, Default)]
pub struct HostReport {
    /// Describes a disk that is low on space or inodes.
    pub full_disk: Option<String>,
    pub apps: BTreeMap<AppName, InstanceReport>,
}

#[derive(Debug, Default)]
pub struct InstanceReport {
    /// Why it fails, in one line.
    pub cause: Option<String>,
    pub is_crash_looping: bool,
    pub is_hung: bool,
    /// It is being started, and nothing has gone wrong so far.
    pub is_starting: bool,
    pub proxy: Option<ProxyState>,
    /// Which of its VM's limits it has nearly reached.
    pub near_limit: Option<String>,
    /// Its VM lacks a connection to another running one.
    pub is_unconnected: bool,
    /// Its Mnesia runs apart from that of a connected VM.
    pub has_split_mnesia: bool,
}

#[derive(Debug)]
pub struct Problem {
    /// Empty if the alert says it all.
    pub cause: String,
    /// It becomes an alert once it has lasted this long.
    pub raise_after: SignedDuration,
}

pub type Problems = BTreeMap<Alert, Problem>;

impl Problem {
    fn new(cause: Option<&str>) -> Self {
        let line = cause.unwrap_or_default().lines().next().unwrap_or_default();
        Self { cause: line[..line.floor_char_boundary(MAX_CAUSE)].to_owned(), raise_after: RAISE_AFTER }
    }
}

/// The problems at this moment. An alert that was raised stays among them while it is unknown whether it has ended.
#[must_use]
pub fn current(state: &ClusterState, reachable: &BTreeMap<NodeId, HostReport>, now: Timestamp) -> Problems {
    let mut problems = Problems::new();
    let unexplained = |alert| (alert, Problem::new(None));
    problems.extend(expiring_certificates(state, now).into_iter().map(unexplained));
    for record in state.present_nodes() {
        let node = record.id;
        let Some(report) = reachable.get(&node) else {
            if record.drain.is_none() {
                problems.extend([unexplained(Alert::HostLost { node })]);
                let raised = state.alerts.iter().filter(|alert| alert.subject().1 == Some(node));
                problems.extend(raised.cloned().map(unexplained));
            }
            continue;
        };
        if let Some(disk) = &report.full_disk {
            problems.insert(Alert::DiskLow { node }, Problem::new(Some(disk)));
        }
        for app in state.apps.values().filter(|app| app.running && !app.ends_on(node) && !record.stops_apps())
        {
            let unreported = InstanceReport::default();
            problems.extend(of_instance(
                state,
                app,
                record,
                report.apps.get(app.name()).unwrap_or(&unreported),
            ));
        }
    }
    problems
}

fn of_instance(state: &ClusterState, app: &App, record: &NodeRecord, report: &InstanceReport) -> Problems {
    let node = record.id;
    let name = || app.name().clone();
    let mut problems = Problems::new();
    let Some(instance) = app.instances.get(&node).filter(|instance| instance.settled.is_some()) else {
        return problems;
    };
    // A drained host is being worked on.
    let service = Service::of(instance.is_healthy(), report.proxy.as_ref(), false);
    if service == Service::ProxyDown && record.drain.is_none() {
        let reason = report.proxy.as_ref().and_then(ProxyState::problem).map(|problem| problem.text);
        problems.insert(Alert::ProxyDown { node }, Problem::new(reason.as_deref()));
    }
    if let Some(limit) = &report.near_limit {
        problems.insert(Alert::VmLimit { app: name(), node }, Problem::new(Some(limit)));
    }
    let down = Alert::InstanceDown { app: name(), node };
    if state.alerts.contains(&down) && !instance.is_healthy() {
        problems.insert(down.clone(), Problem::new(None));
    }
    // A rollout reports the failures of the nodes that it changes, and a node that catches up waits for it to start.
    let progress = app.rollout.and_then(|id| state.rollouts.get(&id)?.nodes.get(&node));
    if progress.is_some_and(|progress| progress.touched.is_some() || report.is_starting) {
        let is_suspended = |alert: &&Alert| match alert {
            Alert::CrashLoop { app: of, node: on } => of == app.name() && *on == node,
            Alert::UnconnectedVms { app: of } | Alert::SplitMnesia { app: of } => of == app.name(),
            _ => false,
        };
        problems.extend(
            state.alerts.iter().filter(is_suspended).map(|alert| (alert.clone(), Problem::new(None))),
        );
        return problems;
    }
    let is_down = instance.observed.as_ref().is_some_and(|observed| observed.running == Running::Down);
    if is_down || instance.healthy == Some(false) || report.is_hung {
        problems.insert(down, why_down(app, report));
    }
    if report.is_crash_looping {
        problems.insert(Alert::CrashLoop { app: name(), node }, Problem::new(report.cause.as_deref()));
    }
    if report.is_unconnected {
        problems.insert(Alert::UnconnectedVms { app: name() }, Problem::new(None));
    }
    if report.has_split_mnesia {
        problems.insert(Alert::SplitMnesia { app: name() }, Problem::new(None));
    }
    problems
}

/// The problem of an instance that is down. One that is starting gets the time for its VM to boot, and then `start_grace`.
fn why_down(app: &App, report: &InstanceReport) -> Problem {
    if !report.is_starting {
        return Problem::new(report.cause.as_deref());
    }
    let allowed = app.spec.health.start_grace.saturating_add(GRACE);
    Problem {
        raise_after: SignedDuration::try_from(allowed).unwrap_or(SignedDuration::MAX),
        ..Problem::new(Some("it has not started within `health.start_grace`"))
    }
}

fn expiring_certificates(state: &ClusterState, now: Timestamp) -> Vec<Alert> {
    let mut alerts = Vec::new();
    for node in state.present_nodes() {
        let newest = node.certificates.last();
        if newest.is_none_or(|certificate| certificate.not_after.duration_since(now) < NODE_NOTICE) {
            alerts.push(Alert::NodeCertificate { node: node.id });
        }
    }
    for operator in state.authority.operators.values() {
        if !operator.is_temporary() && operator.certificate.not_after.duration_since(now) < OPERATOR_NOTICE {
            alerts.push(Alert::OperatorCertificate { name: operator.name.clone() });
        }
    }
    for (name, app) in &state.apps {
        for domain in https::domains_of(app, now).into_iter().filter(|domain| domain.needs_attention(now)) {
            alerts.push(Alert::SiteCertificate { app: name.clone(), domain: domain.name.to_owned() });
        }
    }
    alerts
}
