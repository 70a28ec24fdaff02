//! When an alert starts and ends, and what a webhook gets for it.

use super::availability::report_health;
use super::freezes::webhook;
use super::world::{World, app, node, spec};
use jiff::{SignedDuration, Timestamp};
use relupd_core::format::Format;
use relupd_core::notify::alerts::{self, HostReport, InstanceReport};
use relupd_core::notify::debounce::Debounce;
use relupd_core::serving::ProxyState;
use relupd_core::state::webhook::alert::{Alert, Topic};
use relupd_core::words;
use std::collections::BTreeMap;

/// The leader of two nodes, of which the second one has the problems.
struct Leader {
    world: World,
    debounce: Debounce,
    now: Timestamp,
}

impl Leader {
    fn new() -> Self {
        let mut world = World::settled(2, spec());
        world.apply(webhook("all", &[], &[])).unwrap();
        Self { world, debounce: Debounce::default(), now: Timestamp::UNIX_EPOCH }
    }

    /// Without a report, the node is unreachable.
    fn pass(&mut self, seconds: u64, report: Option<InstanceReport>) {
        let mut reachable = BTreeMap::from([(node(1), HostReport::default())]);
        reachable.extend(
            report.map(|report| (node(2), HostReport { apps: [(app(), report)].into(), full_disk: None })),
        );
        for _ in 0..seconds {
            let problems = alerts::current(&self.world.state, &reachable, self.now);
            if let Some(command) = self.debounce.next(&self.world.state, &problems, self.now) {
                self.world.apply_at(self.now, command).unwrap();
            }
            self.now += SignedDuration::from_secs(1);
        }
    }

    fn sent(&self, webhook: &str) -> Vec<String> {
        let state = &self.world.state;
        state.webhooks[webhook].pending.iter().map(|event| words::event(event, state)).collect()
    }
}

fn fine() -> Option<InstanceReport> {
    Some(InstanceReport::default())
}

fn without_proxy() -> Option<InstanceReport> {
    let proxy = Some(ProxyState::Down("nginx has its port\nand more".to_owned()));
    Some(InstanceReport { proxy, ..InstanceReport::default() })
}

#[test]
fn each_lasting_incident_has_its_own_start_a_cause_and_an_end() {
    let mut leader = Leader::new();
    for (down, up) in [(10, 10), (20, 100), (20, 140), (20, 130)] {
        leader.pass(down, without_proxy());
        leader.pass(up, fine());
    }
    let expected = [
        "the proxy on n2 is down, since 00:00:20 UTC: nginx has its port",
        "resolved: the proxy on n2 is down",
        "the proxy on n2 is down, since 00:05:00 UTC: nginx has its port",
        "resolved: the proxy on n2 is down",
    ];
    assert_eq!(leader.sent("all"), expected);
}

#[test]
fn an_alert_is_not_proposed_until_the_cluster_has_its_format() {
    let mut leader = Leader::new();
    let needs = Alert::ProxyDown { node: node(2) }.since();
    leader.world.state.format = Format(needs.0 - 1);
    leader.pass(20, without_proxy());
    assert_eq!(leader.sent("all"), [""; 0]);
    leader.world.state.format = needs;
    leader.pass(20, without_proxy());
    assert_eq!(leader.sent("all"), ["the proxy on n2 is down, since 00:00:20 UTC: nginx has its port"]);
}

#[test]
fn unconnected_vms_are_one_alert_for_the_app() {
    let world = World::settled(2, spec());
    let report = || {
        let instance = InstanceReport { is_unconnected: true, ..InstanceReport::default() };
        HostReport { apps: [(app(), instance)].into(), full_disk: None }
    };
    let reachable = BTreeMap::from([(node(1), report()), (node(2), report())]);
    let problems = alerts::current(&world.state, &reachable, Timestamp::UNIX_EPOCH);
    let found: Vec<Alert> =
        problems.into_keys().filter(|alert| alert.topic() == Topic::UnconnectedVms).collect();
    assert_eq!(found, [Alert::UnconnectedVms { app: app() }]);
}

#[test]
fn an_instance_that_starts_alerts_nobody_until_its_time_is_up() {
    let mut leader = Leader::new();
    report_health(&mut leader.world, 2, false);
    let starting = || Some(InstanceReport { is_starting: true, ..InstanceReport::default() });
    leader.pass(spec().health.start_grace.as_secs() + 60, starting());
    assert_eq!(leader.sent("all"), [""; 0]);
    leader.pass(1, starting());
    assert!(leader.sent("all")[0].ends_with("it has not started within `health.start_grace`"));
}

#[test]
fn an_alert_does_not_end_because_its_host_is_lost() {
    let mut leader = Leader::new();
    report_health(&mut leader.world, 2, false);
    leader.pass(20, fine());
    leader.pass(600, None);
    assert_eq!(leader.sent("all").len(), 2, "{:?}", leader.sent("all"));
    report_health(&mut leader.world, 2, true);
    leader.pass(130, fine());
    assert_eq!(leader.sent("all").iter().filter(|text| text.starts_with("resolved")).count(), 2);
}

#[test]
fn a_webhook_that_selects_events_gets_only_the_ends_that_it_has_asked_for() {
    let mut leader = Leader::new();
    let cases: [(&str, &[Topic], usize); 4] = [
        ("starts", &[Topic::ProxyDown], 1),
        ("both", &[Topic::ProxyDown, Topic::Resolved], 2),
        ("disks", &[Topic::DiskLow, Topic::Resolved], 0),
        ("ends", &[Topic::Resolved], 1),
    ];
    for (name, topics, _) in cases {
        leader.world.apply(webhook(name, &[], topics)).unwrap();
    }
    leader.pass(20, without_proxy());
    leader.pass(130, fine());
    for (name, _, count) in cases {
        assert_eq!(leader.sent(name).len(), count, "{name}");
    }
}
