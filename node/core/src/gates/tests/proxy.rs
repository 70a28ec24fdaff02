//! Apps without telemetry, whose requests the proxy counts.

use super::{Node, failing, quiet, with};
use crate::clock::Monotonic;
use crate::gates::{Activity, Monitor, ProxyTotals, Rates, Sample};
use crate::samples::version;
use crate::slots::Slot;
use crate::spec::{Gates, Signal};
use crate::state::rollout::finding::{Finding, Requests};
use std::time::Duration;

/// One second without telemetry.
fn silent() -> Sample {
    Sample { rates: Rates { span: Duration::from_secs(1), ..Rates::default() }, ..Sample::default() }
}

/// The requests and 5xx responses that a sample ends up with, if they are known.
fn filled(monitor: &mut Monitor, mut sample: Sample, totals: Option<(Slot, u64, u64)>) -> Option<(u64, u64)> {
    let totals =
        totals.map(|(slot, responses, server_errors)| ProxyTotals { slot, responses, server_errors });
    monitor.fill_requests(&mut sample, totals);
    assert_eq!(sample.rates.started, sample.rates.requests);
    sample.sees_requests.then_some((sample.rates.requests, sample.rates.server_errors))
}

/// Plays seconds in each of which the proxy counts this many more responses and errors.
fn serve(node: &mut Node, totals: &mut ProxyTotals, seconds: u64, (responses, errors): (u64, u64)) {
    for _ in 0..seconds {
        totals.responses += responses;
        totals.server_errors += errors;
        let mut sample = silent();
        node.monitor.fill_requests(&mut sample, Some(*totals));
        node.play(1, &sample);
    }
}

/// A node that has served the previous release well for ten minutes, and has just been upgraded.
fn upgraded(gates: Gates) -> (Node, ProxyTotals) {
    let mut totals = ProxyTotals { slot: Slot::A, responses: 0, server_errors: 0 };
    let mut node = Node::after(0, &silent());
    serve(&mut node, &mut totals, 600, (20, 0));
    let mut node = node.upgraded_with(gates);
    serve(&mut node, &mut totals, 1, (500, 500));
    (node, totals)
}

#[test]
fn only_what_the_current_instance_answered_since_the_last_sample_counts() {
    let monitor = &mut Monitor::default();
    assert_eq!(filled(monitor, silent(), Some((Slot::A, 100, 50))), Some((0, 0)));
    assert_eq!(filled(monitor, silent(), Some((Slot::A, 110, 53))), Some((10, 3)));
    assert_eq!(filled(monitor, silent(), Some((Slot::B, 900, 90))), Some((0, 0)));
    assert_eq!(filled(monitor, silent(), Some((Slot::B, 905, 91))), Some((5, 1)));
    monitor.switch(Activity::Changing(version("2")), Monotonic::default());
    assert_eq!(filled(monitor, silent(), Some((Slot::B, 950, 99))), Some((0, 0)));
}

#[test]
fn requests_that_the_proxy_reports_late_are_counted_afterwards() {
    let monitor = &mut Monitor::default();
    assert_eq!(filled(monitor, silent(), None), None);
    assert_eq!(filled(monitor, silent(), Some((Slot::A, 100, 0))), Some((0, 0)));
    assert_eq!(filled(monitor, silent(), None), Some((0, 0)));
    assert_eq!(filled(monitor, silent(), Some((Slot::A, 140, 2))), Some((40, 2)));
}

#[test]
fn no_request_counts_twice_when_telemetry_comes_and_goes() {
    let monitor = &mut Monitor::default();
    assert_eq!(filled(monitor, silent(), Some((Slot::A, 100, 0))), Some((0, 0)));
    assert_eq!(filled(monitor, quiet(), Some((Slot::A, 125, 5))), Some((20, 0)));
    let detached = Sample { sees_requests: false, ..quiet() };
    assert_eq!(filled(monitor, detached, Some((Slot::A, 150, 5))), Some((20, 0)));
    assert_eq!(filled(monitor, silent(), Some((Slot::A, 157, 6))), Some((7, 1)));
}

#[test]
fn an_outage_that_only_the_proxy_sees_fails_the_node() {
    let (mut node, mut totals) = upgraded(Gates::default());
    serve(&mut node, &mut totals, 10, (20, 20));
    assert!(node.failure().unwrap().starts_with("outage: "));
}

#[test]
fn maintenance_in_a_bake_is_no_traffic() {
    let (mut node, mut totals) = upgraded(failing(Signal::ServerErrors));
    serve(&mut node, &mut totals, 30, (0, 0));
    assert_eq!(node.warnings(), "");
    assert!(!node.judged().is_pending);
    let requests = node.judged().observed.as_ref().unwrap().requests;
    assert_eq!(requests, Some(Requests { count: 0, failed: 0, health_checks: 0 }));
}

#[test]
fn a_latency_gate_warns_that_it_needs_telemetry_and_the_bake_still_waits_for_requests() {
    let (mut node, mut totals) = upgraded(Gates { min_requests: 100, ..failing(Signal::Latency) });
    serve(&mut node, &mut totals, 4, (20, 0));
    assert_eq!(node.judged().warnings, [Finding::NoTelemetry]);
    assert!(node.judged().is_pending);
    serve(&mut node, &mut totals, 1, (20, 0));
    assert!(!node.judged().is_pending);
}

#[test]
fn a_release_that_adds_telemetry_is_not_slower_than_requests_without_a_duration() {
    let (mut node, _) = upgraded(failing(Signal::Latency));
    let mut slow = with(|rates| rates.latencies.swap(3, 10));
    node.monitor.fill_requests(&mut slow, None);
    assert_eq!(node.play(30, &slow).warnings(), "");
}
