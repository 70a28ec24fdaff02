//! S16, for apps behind the proxy.

use super::*;
use crate::genesis::behind_proxy;
use relupd_core::route::Action::{self, Forward, Hold, Refuse};

fn breaks_s16(event: ProxyEvent) -> bool {
    let mut auditor = Auditor::new(1);
    auditor.routed(node(1), &app(), event);
    broken_by(auditor).contains("S16")
}

#[test]
fn s16_stopping_the_instance_that_gets_requests_is_found() {
    assert!(breaks_s16(ProxyEvent::Stop { action: Forward, is_routed: true }));
    assert!(!breaks_s16(ProxyEvent::Stop { action: Forward, is_routed: false }));
    assert!(!breaks_s16(ProxyEvent::Stop { action: Hold, is_routed: true }));
}

#[test]
fn s16_forwarding_to_an_unchecked_vm_is_found() {
    assert!(breaks_s16(ProxyEvent::Forward { has_been_healthy: false }));
    assert!(!breaks_s16(ProxyEvent::Forward { has_been_healthy: true }));
}

#[test]
fn s16_a_hold_past_its_limit_or_its_lease_is_found() {
    let seconds = Duration::from_secs;
    let held = |lasted| ProxyEvent::Held { lasted: seconds(lasted), limit: seconds(30), then: Refuse };
    assert!(breaks_s16(held(32)));
    assert!(!breaks_s16(held(31)));
    assert!(breaks_s16(ProxyEvent::Abandoned { lease: seconds(16) }));
    assert!(!breaks_s16(ProxyEvent::Abandoned { lease: seconds(15) }));
}

#[test]
fn s16_two_vms_of_an_app_that_holds_are_found() {
    assert!(breaks_s16(ProxyEvent::Overlap { is_allowed: false }));
    assert!(!breaks_s16(ProxyEvent::Overlap { is_allowed: true }));
}

#[test]
fn s16_a_wrong_route_at_the_end_is_found() {
    let is_wrong = |running: bool, is_up: bool, route: Option<(Action, bool)>| {
        let mut end = state(Phase::Completed, &Step::Committed);
        let known = end.apps.get_mut(&app()).expect("the app");
        (known.spec, known.running) = (behind_proxy(known.spec.clone()), running);
        let fleet = Fleet::on("2.0.0", "2.0.0").change(1, |truth| {
            truth.route = route;
            if !is_up {
                truth.process = ProcessTruth::None;
            }
        });
        let (mut auditor, survivors) = (Auditor::new(1), [Survivor { node: node(1), applied: Some(0) }]);
        auditor.at_the_end(&[(node(1), 0, Arc::new(end))], &survivors, 0, &fleet);
        broken_by(auditor).contains("S16")
    };
    assert!(!is_wrong(true, true, Some((Forward, true))));
    for route in [Some((Forward, false)), Some((Hold, true)), Some((Refuse, true)), None] {
        assert!(is_wrong(true, true, route), "{route:?}");
    }
    assert!(!is_wrong(false, false, Some((Refuse, true))));
    assert!(is_wrong(false, false, Some((Hold, true))));
    assert!(!is_wrong(true, false, Some((Hold, true))));
    assert!(is_wrong(true, false, Some((Forward, true))));
}
