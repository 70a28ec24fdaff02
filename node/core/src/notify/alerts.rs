//! Finds lasting problems in the state and in gossip.

use crate::driver::Running;
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::state::ClusterState;
use crate::state::alert::Alert;
use crate::state::event::EventDetail;
use crate::state::incident::Incident;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Longer than the restart of a daemon or an app.
const RAISE_AFTER: SignedDuration = SignedDuration::from_secs(15);

/// A problem that returns sooner is not reported again.
const CLEAR_AFTER: SignedDuration = SignedDuration::from_mins(2);

const LOOP_FAILURES: usize = 3;
const LOOP_PERIOD: SignedDuration = SignedDuration::from_mins(15);

/// A node renews its certificate 15 days before it expires.
const NODE_NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);
const OPERATOR_NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The problems at this moment. `reachable` tells for each such node whether it is low on disk space.
#[must_use]
pub fn current(state: &ClusterState, reachable: &BTreeMap<NodeId, bool>, now: Timestamp) -> BTreeSet<Alert> {
    let mut alerts = crash_loops(state, now);
    for record in state.present_nodes() {
        let node = record.id;
        match reachable.get(&node) {
            None if record.drain.is_none() => drop(alerts.insert(Alert::HostLost { node })),
            Some(true) => drop(alerts.insert(Alert::DiskLow { node })),
            None | Some(false) => {}
        }
        if record
            .certificates
            .iter()
            .all(|certificate| certificate.not_after.duration_since(now) < NODE_NOTICE)
        {
            alerts.insert(Alert::NodeCertificate { node });
        }
        // A rollout reports its own failures, and an instance on a lost host is unknown.
        let apps =
            state.apps.values().filter(|app| app.running && app.rollout.is_none() && !app.ends_on(node));
        for app in apps.filter(|_| reachable.contains_key(&node) && !record.stops_apps()) {
            let Some(instance) = app.instances.get(&node).filter(|instance| instance.settled.is_some())
            else {
                continue;
            };
            let is_down =
                instance.observed.as_ref().is_some_and(|observed| observed.running == Running::Down);
            if is_down || instance.healthy == Some(false) {
                alerts.insert(Alert::InstanceDown { app: app.name().clone(), node });
            }
        }
    }
    let operators = state.authority.operators.values();
    let expiring =
        operators.filter(|operator| operator.certificate.not_after.duration_since(now) < OPERATOR_NOTICE);
    alerts.extend(expiring.map(|operator| Alert::OperatorCertificate { name: operator.name.clone() }));
    alerts
}

/// Nodes report a lasting crash loop only every ten minutes, so one failure keeps a raised alert.
fn crash_loops(state: &ClusterState, now: Timestamp) -> BTreeSet<Alert> {
    let mut failures: BTreeMap<Alert, usize> = BTreeMap::new();
    for event in state.events.iter().rev().take_while(|event| now.duration_since(event.at) < LOOP_PERIOD) {
        if let (FactOrText::Fact(EventDetail::Incident(Incident::Unhealthy { .. })), Some(app), Some(node)) =
            (&event.what, &event.app, event.node)
        {
            *failures.entry(Alert::CrashLoop { app: app.clone(), node }).or_default() += 1;
        }
    }
    let loops =
        failures.into_iter().filter(|(alert, count)| *count >= LOOP_FAILURES || state.alerts.contains(alert));
    loops.map(|(alert, _)| alert).collect()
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
        let down = Alert::InstanceDown { app: samples::app(), node };
        assert_eq!(current(&state, &[(node, true)].into(), early), [down, Alert::DiskLow { node }].into());
        assert_eq!(
            current(&state, &BTreeMap::new(), expiry),
            [Alert::HostLost { node }, Alert::NodeCertificate { node }].into()
        );
    }
}
