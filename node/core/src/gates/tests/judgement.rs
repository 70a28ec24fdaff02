//! Rates, queries, and what is reported when a signal is missing.

use super::*;

#[test]
fn requests_that_ended_during_the_installation_are_no_evidence() {
    let mut node = settled().loaded(&quiet(), |subject| subject.gates.min_requests = 21);
    assert!(node.play(1, &quiet()).judged().is_pending);
    assert_eq!(node.judged().observed.unwrap().requests.unwrap().count, 20);
}

#[test]
fn what_cannot_be_seen_is_unknown_and_not_zero() {
    let mut node = settled().upgraded();
    let observed = node.play(2, &bug()).play(1, &errors(3)).judged().observed.unwrap();
    assert_eq!(
        (observed.crashes, observed.requests.map(|all| (all.count, all.failed))),
        (Some(2), Some((60, 3)))
    );
    let observed = node.play_both(1, Err("it is gone"), &quiet()).judged().observed.unwrap();
    assert_eq!((observed.crashes, observed.requests), (None, None));
}

#[test]
fn a_gap_is_reported_for_the_rest_of_the_trial() {
    let mut node = settled().upgraded();
    assert!(
        node.play(1, &Sample { follows_gap: true, ..quiet() })
            .play(9, &quiet())
            .warnings()
            .contains("collector exited")
    );
    assert!(node.play(8, &bug()).failure().is_some());
}

#[test]
fn without_a_baseline_or_a_collector_it_warns_and_holds_nothing_up() {
    let mut node = Node::after(5, &quiet()).upgraded();
    assert!(node.play(30, &bug()).warnings().contains("no baseline") && !node.judged().is_undecided);
    let mut node = settled().upgraded_with(Gates { min_requests: 1000, ..Gates::default() });
    assert!(node.play(4, &bug()).judged().is_pending);
    node.play_both(2, Err("it is gone"), &quiet());
    assert!(node.warnings().starts_with("crashes and rates are unknown: it is gone"));
    assert!(!node.judged().is_pending);
}

#[test]
fn a_bake_waits_for_requests_only_if_they_can_be_counted() {
    let demanding = || settled().upgraded_with(Gates { min_requests: 700, ..Gates::default() });
    let mut node = demanding();
    assert!(
        node.play(34, &quiet()).judged().is_pending && node.warnings().contains("waits for 700 requests")
    );
    assert!(!node.play(1, &quiet()).judged().is_pending);
    let mut node = demanding();
    node.play(1, &Sample { sees_requests: false, ..quiet() });
    assert!(!node.judged().is_pending && node.warnings().contains("no telemetry"));
}

#[test]
fn a_worse_rate_warns_or_fails_unless_untouched_nodes_have_it_too() {
    for (signal, sample, text) in [
        (Signal::Errors, with(|rates| rates.errors = 2), "more errors logged"),
        (Signal::ServerErrors, with(|rates| rates.server_errors = 2), "more 5xx responses"),
        (Signal::Latency, with(|rates| rates.latencies[9] = 2), "more requests slower than 256ms"),
        (Signal::Memory, with(|rates| rates.memory_growth = 3_000_000), "memory is growing"),
    ] {
        assert_eq!(settled().upgraded().play(2, &sample).warnings(), "", "too few to judge");
        assert!(settled().upgraded().play(30, &sample).warnings().starts_with(text));
        let with_peer = || settled().beside(running(600, &quiet())).upgraded_with(failing(signal));
        assert!(with_peer().play(30, &sample).failure().unwrap().starts_with(text));
        assert_eq!(with_peer().play_both(30, Ok(&sample), &sample).warnings(), "");
        assert_eq!(Node::after(600, &sample).upgraded().play(30, &sample).warnings(), "");
        let ignored = Gates { actions: [(signal, GateAction::Ignore)].into(), ..Gates::default() };
        assert_eq!(settled().upgraded_with(ignored).play(30, &sample).warnings(), "");
    }
}

#[test]
fn a_shared_problem_stays_shared_after_the_last_peer_is_upgraded() {
    let outage = with(|rates| rates.server_errors = 10);
    let mut node = settled().beside(running(600, &quiet())).upgraded_with(failing(Signal::ServerErrors));
    node.play_both(30, Ok(&outage), &outage);
    node.peer.as_mut().unwrap().switch(Activity::Changing(version("2")), node.now);
    assert_eq!(node.play(30, &quiet()).warnings(), "");
}

#[test]
fn more_traffic_is_not_a_worse_rate() {
    let times = |load: u64| {
        with(|rates| (rates.requests, rates.errors, rates.server_errors) = (20 * load, load, load))
    };
    assert_eq!(Node::after(600, &times(1)).upgraded().play(60, &times(10)).warnings(), "");
}

#[test]
fn a_prometheus_check_fails_on_consecutive_values_and_never_without_one() {
    let (name, max) = ("orders".to_owned(), Threshold(1.0));
    let (url, query) = Default::default();
    let check = PrometheusCheck { name, url, query, min: None, max: Some(max), action: GateAction::Fail };
    let mut node = settled().upgraded_with(Gates { prometheus: vec![check], ..Gates::default() });
    let mut query = |results: &[&QueryResult]| {
        results.iter().for_each(|result| node.monitor.queried("orders", (*result).clone()));
        (node.play(1, &quiet()).judged().is_pending, node.failure())
    };
    let (above, unknown) =
        (QueryResult::Above { value: Threshold(2.5), max }, QueryResult::Unknown { reason: String::new() });
    assert_eq!(query(&[&unknown; 9]), (true, None));
    assert_eq!(query(&[&above, &above, &QueryResult::Passed]), (false, None));
    assert_eq!(query(&[&above, &above]), (true, None));
    assert_eq!(query(&[&above]).1.unwrap(), "Prometheus check orders returned 2.5, but `max` is 1");
}

#[test]
fn a_bake_waits_briefly_for_a_vm_that_has_not_reported_since_the_load() {
    let mut node = settled();
    let subject = Subject::new(RolloutId(1), [release("1"), release("2")], &spec());
    node.monitor.switch(
        Activity::Trial(Arc::new(Subject { longest_wait: Duration::from_secs(150), ..subject })),
        node.now,
    );
    assert!(node.play_both(7, Err("it is busy"), &quiet()).judged().is_pending);
    assert!(!node.play_both(1, Err("it is busy"), &quiet()).judged().is_pending);
}

#[test]
fn a_verdict_at_the_load_does_not_claim_that_there_was_no_traffic() {
    let mut node = settled().loaded(&sessions("cart", Cause::Code, 50), |_| ());
    node.monitor.hear(Vec::new(), node.now);
    let observed = node.monitor.judge(node.now).unwrap().observed.unwrap();
    assert_eq!((observed.span, observed.requests, observed.crashes), (Duration::ZERO, None, Some(50)));
}
