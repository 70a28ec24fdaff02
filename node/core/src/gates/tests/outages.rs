//! Most requests fail or hang.

use super::*;

#[test]
fn a_vm_that_stops_reporting_during_an_outage_holds_the_bake_for_a_limited_time() {
    let mut node = settled().upgraded();
    assert!(node.play(4, &errors(20)).play_both(170, Err("it is busy"), &quiet()).judged().is_pending);
    assert!(!node.play_both(10, Err("it is busy"), &quiet()).judged().is_pending);
}

#[test]
fn an_outage_is_found_with_little_traffic_or_beside_slow_requests() {
    let one = |errors| {
        with(|rates| {
            *rates =
                Rates { span: rates.span, started: 1, requests: 1, server_errors: errors, ..Rates::default() }
        })
    };
    let mut node = Node::after(0, &quiet());
    (0..60).for_each(|_| _ = node.play(9, &hanging(0)).play(1, &one(0)));
    let mut node = node.upgraded();
    for request in 1..=6 {
        assert_eq!(node.play(9, &hanging(0)).judged().is_pending, request > 2);
        assert_eq!(node.play(1, &one(1)).failure().is_some(), request == 6);
    }
    let polled = with(|rates| (rates.latencies[3], rates.latencies[14]) = (15, 5));
    assert!(Node::after(600, &polled).upgraded().play(9, &errors(20)).failure().is_some());
}

#[test]
fn failing_health_checks_an_early_error_and_a_few_downloads_are_no_outage() {
    let warming =
        with(|rates| (rates.health_checks, rates.server_errors, rates.failed_checks) = (20, 20, 20));
    assert_eq!(settled().upgraded().play(30, &warming).failure(), None);
    let mut node = settled().upgraded();
    assert_eq!(node.play(1, &hanging(1)).play(6, &hanging(0)).play(3, &errors(20)).failure(), None);
    let mut calm = Node::after(3, &quiet());
    calm.play(600, &hanging(0));
    assert_eq!(calm.upgraded().play(1, &hanging(5)).play(60, &hanging(0)).failure(), None);
}

#[test]
fn an_outage_fails_a_node_however_many_health_checks_pass() {
    let probed = |mut sample: Sample| {
        let rates = &mut sample.rates;
        (rates.requests, rates.started, rates.health_checks) = (220, 220, 200);
        sample
    };
    for healthy_for in [0, 20] {
        let mut node = Node::after(600, &probed(errors(1))).upgraded();
        node.play(healthy_for, &probed(quiet()));
        assert!(node.play(8, &probed(errors(15))).judged().is_pending && node.failure().is_none());
        assert!(
            node.play(1, &probed(errors(15)))
                .failure()
                .unwrap()
                .starts_with("outage: 135 of 180 requests got a 5xx response (")
        );
    }
}

#[test]
fn requests_that_hang_fail_a_node_even_if_their_clients_wait() {
    assert!(settled().upgraded().play(15, &hanging(20)).failure().unwrap().contains("no response within 4s"));
    assert!(settled().upgraded().play(1, &hanging(10)).play(14, &hanging(0)).failure().is_some());
    let streams = with(|rates| rates.started = 2000);
    assert_eq!(settled().upgraded().play(1, &streams).play(60, &quiet()).failure(), None);
}

#[test]
fn a_dependency_may_be_down_for_five_seconds() {
    let mut crashes = crashing("cart", "total", Cause::Code, 20);
    crashes.rates.server_errors = 20;
    let late_responses = with(|rates| (rates.requests, rates.latencies[13]) = (120, 100));
    for (during, after) in [(errors(20), quiet()), (crashes, quiet()), (hanging(20), late_responses)] {
        for healthy_for in [0, 28] {
            let mut node = settled().upgraded();
            assert!(node.play(healthy_for, &quiet()).play(5, &during).judged().is_pending);
            assert_eq!(node.play(1, &after).play(10, &quiet()).failure(), None);
            assert!(!node.judged().is_pending);
        }
    }
}

#[test]
fn peers_decide_how_long_an_outage_may_last() {
    let with_peer = || settled().beside(running(600, &quiet())).upgraded();
    assert!(with_peer().play(9, &errors(20)).failure().unwrap().ends_with("on web-2)"));
    let mut shared = with_peer();
    assert!(!shared.play_both(20, Ok(&errors(20)), &errors(20)).judged().is_pending);
    shared.peer.as_mut().unwrap().switch(Activity::Changing(version("2")), shared.now);
    assert_eq!(shared.play(60, &errors(20)).failure(), None);
    let mut beside_idle = with_peer();
    assert!(beside_idle.play_both(30, Ok(&errors(20)), &hanging(0)).judged().is_pending);
    assert!(beside_idle.play_both(3, Ok(&errors(20)), &hanging(0)).failure().is_some());
}

#[test]
fn an_outage_does_not_fail_a_node_that_had_it_before_or_whose_spec_says_so() {
    let warn = Gates { actions: [(Signal::ServerErrors, GateAction::Warn)].into(), ..Gates::default() };
    for mut node in [Node::after(600, &errors(20)).upgraded(), settled().upgraded_with(warn)] {
        assert!(!node.play(6, &errors(20)).judged().is_pending);
        assert_eq!(node.play(60, &errors(20)).failure(), None);
    }
}

#[test]
fn an_earlier_outage_excuses_a_release_only_while_it_lasts() {
    for (recovered_for, fails) in [(0, false), (20, true)] {
        let mut node = settled();
        node.play(200, &errors(20)).play(recovered_for, &quiet());
        assert_eq!(node.upgraded().play(9, &errors(20)).failure().is_some(), fails, "{recovered_for}");
    }
}

#[test]
fn an_outage_says_that_it_holds_the_bake_until_it_is_over() {
    let mut node = settled().upgraded();
    let warnings = node.play(4, &errors(20)).warnings();
    assert!(warnings.starts_with("possible outage: ") && node.judged().is_pending, "{warnings}");
    assert!(!node.play(5, &quiet()).warnings().contains("outage") && !node.judged().is_pending);
}

#[test]
fn an_outage_is_decided_before_a_short_deadline_ends_the_wait() {
    let node = settled().beside(running(600, &quiet()));
    let mut node = node.loaded(&quiet(), |subject| subject.longest_wait = Duration::from_secs(20));
    assert!(node.play_both(15, Ok(&errors(20)), &hanging(0)).failure().is_some());
}
