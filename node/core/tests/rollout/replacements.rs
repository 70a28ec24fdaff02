//! When an unhealthy instance is replaced, and when it is spared.

use super::world::{World, app, node, spec};
use relupd_core::clock::Monotonic;
use relupd_core::instance::InstanceState;
use relupd_core::replacement::{Replacement, ReplacementFacts, Replacer, Workload};
use relupd_core::spec::AppSpec;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Copy)]
struct Outage {
    has_healthy_peer: bool,
    is_unanswered: bool,
    is_stuck: bool,
    restart_stuck: bool,
    /// The requests in each second, and those of them that succeed.
    traffic: fn(u64) -> (u64, u64),
}

const TIMEOUTS: Outage = Outage {
    has_healthy_peer: true,
    is_unanswered: true,
    is_stuck: false,
    restart_stuck: true,
    traffic: |_| (0, 0),
};

/// The first decision to replace the instance within ten minutes, with its second.
fn first_replacement(outage: Outage) -> Option<(u64, Replacement)> {
    let restart_after = Some(Duration::from_secs(60));
    let world = World::settled(2, AppSpec { restart_after, restart_stuck: outage.restart_stuck, ..spec() });
    let healthy_peers = BTreeSet::from_iter(outage.has_healthy_peer.then_some(node(2)));
    let mut replacer = Replacer::default();
    let mut workload = Workload::default();
    (0..600).find_map(|second| {
        let (requests, succeeded) = (outage.traffic)(second);
        workload.requests += requests;
        workload.succeeded += succeeded;
        let decision = replacer.decide(&ReplacementFacts {
            app: &world.state.apps[&app()],
            node: node(1),
            state: InstanceState::Unhealthy,
            healthy_peers: &healthy_peers,
            is_unanswered: outage.is_unanswered,
            workload: Some(workload),
            is_stuck: outage.is_stuck,
            now: Monotonic::from_start(Duration::from_secs(second)),
        });
        (decision != Replacement::NotDue).then_some((second, decision))
    })
}

#[test]
fn an_instance_whose_checks_only_time_out_is_spared_while_most_requests_succeed() {
    let on_time = Some((60, Replacement::Unhealthy));
    assert_eq!(first_replacement(Outage { traffic: |_| (10, 6), ..TIMEOUTS }), None);
    assert_eq!(first_replacement(Outage { traffic: |_| (10, 4), ..TIMEOUTS }), on_time);
    assert_eq!(
        first_replacement(Outage { traffic: |_| (10, 10), is_unanswered: false, ..TIMEOUTS }),
        on_time
    );
    assert_eq!(first_replacement(TIMEOUTS), on_time);

    let until_peers_take_over = |second| if second < 3 { (10, 10) } else { (0, 0) };
    assert_eq!(first_replacement(Outage { traffic: until_peers_take_over, ..TIMEOUTS }), on_time);
    let until_it_breaks = |second| if second < 70 { (10, 10) } else { (10, 0) };
    assert_eq!(
        first_replacement(Outage { traffic: until_it_breaks, ..TIMEOUTS }),
        Some((120, Replacement::Unhealthy))
    );
}

#[test]
fn without_a_healthy_peer_it_takes_the_key_and_the_evidence() {
    let stuck = Outage { has_healthy_peer: false, is_stuck: true, ..TIMEOUTS };
    assert_eq!(first_replacement(stuck), Some((60, Replacement::Stuck)));
    assert_eq!(first_replacement(Outage { is_stuck: false, ..stuck }), None);
    assert_eq!(first_replacement(Outage { restart_stuck: false, ..stuck }), None);
    assert_eq!(first_replacement(Outage { traffic: |_| (10, 9), is_unanswered: false, ..stuck }), None);
}
