//! Finds lasting problems in the state and in gossip.

use crate::driver::Running;
use crate::format::Change;
use crate::https;
use crate::ids::{AppName, NodeId};
use crate::state::ClusterState;
use crate::state::alert::Alert;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Longer than the restart of a daemon or an app.
const RAISE_AFTER: SignedDuration = SignedDuration::from_secs(15);

/// A problem that returns sooner is not reported again.
const CLEAR_AFTER: SignedDuration = SignedDuration::from_mins(2);

/// A node renews its certificate 15 days before it expires.
const NODE_NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);
const OPERATOR_NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);

/// What a reachable node gossips.
#[derive(Debug, Default)]
pub struct HostReport {
    pub is_low_on_space: bool,
    pub crash_loops: BTreeSet<AppName>,
    pub hung: BTreeSet<AppName>,
    /// The apps whose VM on this host lacks a connection to another running one.
    pub unconnected: BTreeSet<AppName>,
    /// The apps whose Mnesia on this host runs apart from that of a connected VM.
    pub split_mnesia: BTreeSet<AppName>,
}

/// The problems at this moment.
#[must_use]
pub fn current(
    state: &ClusterState,
    reachable: &BTreeMap<NodeId, HostReport>,
    now: Timestamp,
) -> BTreeSet<Alert> {
    let mut alerts = BTreeSet::new();
    for record in state.present_nodes() {
        let node = record.id;
        if record
            .certificates
            .last()
            .is_none_or(|certificate| certificate.not_after.duration_since(now) < NODE_NOTICE)
        {
            alerts.insert(Alert::NodeCertificate { node });
        }
        // The instances on a lost host are unknown.
        let Some(report) = reachable.get(&node) else {
            alerts.extend(record.drain.is_none().then_some(Alert::HostLost { node }));
            continue;
        };
        alerts.extend(report.is_low_on_space.then_some(Alert::DiskLow { node }));
        for app in state.apps.values().filter(|app| app.running && !app.ends_on(node) && !record.stops_apps())
        {
            // A rollout reports the failures of the nodes that it changes.
            let progress = app.rollout.and_then(|id| state.rollouts.get(&id)?.nodes.get(&node));
            let is_changing = progress.is_some_and(|progress| progress.touched.is_some());
            let instance =
                app.instances.get(&node).filter(|instance| instance.settled.is_some() && !is_changing);
            let Some(instance) = instance else { continue };
            let is_down =
                instance.observed.as_ref().is_some_and(|observed| observed.running == Running::Down);
            if is_down || instance.healthy == Some(false) || report.hung.contains(app.name()) {
                alerts.insert(Alert::InstanceDown { app: app.name().clone(), node });
            }
            if report.unconnected.contains(app.name()) && state.format.has(Change::UnconnectedVms) {
                alerts.insert(Alert::UnconnectedVms { app: app.name().clone() });
            }
            if report.split_mnesia.contains(app.name()) && state.format.has(Change::SplitMnesia) {
                alerts.insert(Alert::SplitMnesia { app: app.name().clone() });
            }
            if report.crash_loops.contains(app.name()) {
                alerts.insert(Alert::CrashLoop { app: app.name().clone(), node });
            }
        }
    }
    let operators = state.authority.operators.values();
    let expiring =
        operators.filter(|operator| operator.certificate.not_after.duration_since(now) < OPERATOR_NOTICE);
    alerts.extend(expiring.map(|operator| Alert::OperatorCertificate { name: operator.name.clone() }));
    for (name, app) in &state.apps {
        let domains = https::domains_of(app, now).into_iter().filter(|domain| domain.needs_attention(now));
        alerts.extend(
            domains
                .map(|domain| Alert::SiteCertificate { app: name.clone(), domain: domain.name.to_owned() }),
        );
    }
    alerts
}

/// Since when each alert has differed between the state and the present. Only the leader has this.
#[derive(Debug, Default)]
pub struct Debounce(BTreeMap<Alert, Timestamp>);

impl Debounce {
    /// The alerts that the state should have; `None` if it has them.
    pub fn next(
        &mut self,
        raised: &BTreeSet<Alert>,
        current: &BTreeSet<Alert>,
        now: Timestamp,
    ) -> Option<BTreeSet<Alert>> {
        let differing = raised.symmetric_difference(current);
        self.0 = differing.map(|alert| (alert.clone(), self.0.get(alert).copied().unwrap_or(now))).collect();
        let is_due = |(alert, since): &(&Alert, &Timestamp)| {
            now.duration_since(**since) >= if raised.contains(alert) { CLEAR_AFTER } else { RAISE_AFTER }
        };
        let due: BTreeSet<Alert> = self.0.iter().filter(is_due).map(|(alert, _)| alert.clone()).collect();
        (!due.is_empty()).then(|| raised ^ &due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, node};
    use crate::state::rollout::{Phase, Step};
    use std::sync::Arc;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_brief_problem_is_not_raised_and_a_flapping_one_only_once() {
        let (mut debounce, none, lost) =
            (Debounce::default(), BTreeSet::new(), [Alert::HostLost { node: node(1) }].into());
        for (second, current) in [(0, &lost), (10, &none), (20, &lost), (34, &lost)] {
            assert_eq!(debounce.next(&none, current, at(second)), None);
        }
        assert_eq!(debounce.next(&none, &lost, at(35)), Some(lost.clone()));
        for (second, current) in [(36, &lost), (40, &none), (150, &lost), (160, &none), (279, &none)] {
            assert_eq!(debounce.next(&lost, current, at(second)), None);
        }
        assert_eq!(debounce.next(&lost, &none, at(280)), Some(none.clone()));
    }

    #[test]
    fn an_instance_on_a_lost_host_is_not_reported_as_down() {
        let mut state = samples::cluster_with(samples::rollout(Phase::Completed, [Step::Committed]));
        let (app, node) = (state.apps.get_mut(&samples::app()).unwrap(), node(1));
        (app.running, app.rollout) = (true, None);
        let instance = Arc::make_mut(app.instances.entry(node).or_default());
        (instance.settled, instance.healthy) = (Some(samples::revision("0.1.0")), Some(false));
        let expiry = state.present(node).unwrap().certificates[0].not_after;
        let early = expiry - NODE_NOTICE;
        let report = HostReport {
            is_low_on_space: true,
            crash_loops: [samples::app()].into(),
            ..HostReport::default()
        };
        let down = Alert::InstanceDown { app: samples::app(), node };
        assert_eq!(
            current(&state, &[(node, report)].into(), early),
            [down, Alert::CrashLoop { app: samples::app(), node }, Alert::DiskLow { node }].into()
        );
        assert_eq!(
            current(&state, &BTreeMap::new(), expiry),
            [Alert::HostLost { node }, Alert::NodeCertificate { node }].into()
        );
    }
}
