//! Plays seconds of traffic through a monitor, and checks its judgement.

use super::{Activity, Cause, Crashes, History, Judgement, Monitor, Rates, Sample, Signature, Subject};
use crate::clock::Monotonic;
use crate::format::Format;
use crate::ids::RolloutId;
use crate::samples::{release, spec, version};
use crate::spec::{GateAction, Gates, PrometheusCheck, Signal, Threshold};
use crate::state::finding::QueryResult;
use crate::words;
use jiff::Timestamp;
use relupd_release::beam::FunctionId;
use std::sync::Arc;
use std::time::Duration;

/// One second with 20 fast requests.
fn quiet() -> Sample {
    let mut rates = Rates { span: Duration::from_secs(1), requests: 20, started: 20, ..Rates::default() };
    rates.latencies[3] = 20;
    Sample { rates, memory: 100_000_000, sees_requests: true, ..Sample::default() }
}

/// The module `cart` changes in every trial.
fn crashing(module: &str, function: &str, cause: Cause, count: u64) -> Sample {
    let signature = Signature::new("badkey", cause, vec![FunctionId::new(module, function, 1)]);
    Sample {
        signatures: vec![Crashes { signature, count, client: None, long_lived: 0 }],
        crashes: count,
        ..quiet()
    }
}

fn bug() -> Sample {
    crashing("cart", "total", Cause::Code, 1)
}

fn with(change: impl FnOnce(&mut Rates)) -> Sample {
    let mut sample = quiet();
    change(&mut sample.rates);
    sample
}

/// A node, and an untouched peer if it has one.
struct Node {
    monitor: Monitor,
    peer: Option<Monitor>,
    now: Monotonic,
    judgement: Option<Judgement>,
}

fn running(seconds: u64, sample: &Sample) -> Monitor {
    let mut monitor = Monitor::default();
    monitor.switch(Activity::Running(version("1")), Monotonic::default());
    (0..seconds).for_each(|_| monitor.record(Ok(sample), Timestamp::UNIX_EPOCH));
    monitor
}

impl Node {
    fn after(seconds: u64, sample: &Sample) -> Self {
        Self { monitor: running(seconds, sample), peer: None, now: Monotonic::default(), judgement: None }
    }

    fn beside(self, peer: Monitor) -> Self {
        Self { peer: Some(peer), ..self }
    }

    fn upgraded(self) -> Self {
        self.upgraded_with(Gates::default())
    }

    fn upgraded_with(self, gates: Gates) -> Self {
        self.loaded(&Sample { sees_requests: true, ..Sample::default() }, |subject| subject.gates = gates)
    }

    /// `load` is what happens in the VM during the installation.
    fn loaded(mut self, load: &Sample, change: impl FnOnce(&mut Subject)) -> Self {
        let subject = Subject::new(RolloutId(1), [release("1"), release("2")], &spec(), Format::NEWEST);
        let (bake, longest_wait) = (Duration::from_secs(30), Duration::from_secs(150));
        let mut subject = Subject { has_vm: true, bake, longest_wait, failed_after: 3, ..subject };
        change(&mut subject);
        self.monitor.switch(Activity::Changing(subject.to.version.clone()), self.now);
        let trial = Activity::Trial(Arc::new(subject));
        assert!(!self.monitor.samples_before(&trial));
        self.monitor.switch(trial, self.now);
        self.monitor.set_changed_modules(["cart".to_owned()].into());
        self.monitor.record(Ok(load), Timestamp::UNIX_EPOCH);
        Self { judgement: None, ..self }
    }

    /// Switches as the daemon does. `meanwhile` is what the VM has collected since the last sample.
    fn switch(&mut self, next: Activity, meanwhile: &Sample) -> &mut Self {
        let is_before = self.monitor.samples_before(&next);
        if is_before {
            self.monitor.record(Ok(meanwhile), Timestamp::UNIX_EPOCH);
        }
        self.monitor.switch(next, self.now);
        if is_before { self } else { self.play(1, meanwhile) }
    }

    /// `meanwhile` is what happens during the rollback.
    fn roll_back(&mut self, meanwhile: &Sample) -> &mut Self {
        self.switch(Activity::Changing(version("2")), &quiet())
            .switch(Activity::Running(version("1")), meanwhile)
    }

    fn late_crashes(&self) -> Vec<String> {
        let all = self.monitor.late_crashes().into_iter();
        all.map(|crash| format!("{} x {} in {}", crash.count, crash.signature, crash.version)).collect()
    }

    fn play_both(&mut self, seconds: u64, here: Result<&Sample, &str>, there: &Sample) -> &mut Self {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.monitor.record(here, Timestamp::UNIX_EPOCH);
            self.peer.iter_mut().for_each(|peer| peer.record(Ok(there), Timestamp::UNIX_EPOCH));
            if self.monitor.wants_peers(self.now) {
                let response = self.peer.iter().map(|peer| ("web-2".to_owned(), peer.baseline().unwrap()));
                self.monitor.hear(response.collect(), self.now);
            }
            self.judgement = self.monitor.judge(self.now).or(self.judgement.take());
        }
        self
    }

    fn play(&mut self, seconds: u64, sample: &Sample) -> &mut Self {
        self.play_both(seconds, Ok(sample), &quiet())
    }

    fn judged(&self) -> &Judgement {
        self.judgement.as_ref().unwrap()
    }

    fn failure(&self) -> Option<String> {
        self.judged().failure.as_ref().map(words::finding)
    }

    /// Asserts that the node has not failed.
    fn warnings(&self) -> String {
        assert_eq!(self.failure(), None);
        self.judged().warnings.iter().map(words::finding).collect::<Vec<_>>().join("; ")
    }
}

fn settled() -> Node {
    Node::after(600, &quiet())
}

fn failing(signal: Signal) -> Gates {
    Gates { actions: [(signal, GateAction::Fail)].into(), ..Gates::default() }
}

#[test]
fn a_new_crash_fails_sooner_in_changed_code() {
    let mut node = settled().beside(running(600, &quiet())).upgraded();
    assert!(node.play(5, &bug()).judged().is_undecided && node.warnings().contains("too rare to judge"));
    assert_eq!(
        node.play(3, &bug()).failure().unwrap(),
        "new crash, 8 times in 8s (0 before, 0 on web-2): badkey in cart:total/1 (changed in this release)"
    );
    let (mut node, elsewhere) = (settled().upgraded(), crashing("stock", "get", Cause::Code, 1));
    assert_eq!(node.play(9, &elsewhere).failure(), None);
    assert!(node.play(1, &elsewhere).failure().unwrap().ends_with("badkey in stock:get/1"));
}

#[test]
fn a_crash_of_the_previous_release_on_any_node_is_not_new() {
    let mut node = Node::after(1, &bug());
    assert_eq!(node.play(600, &quiet()).monitor.history().current(Timestamp::UNIX_EPOCH).count(), 1);
    assert_eq!(node.upgraded().play(30, &bug()).warnings(), "");
    // The peer crashes only after it was last asked.
    let mut node = settled().beside(running(600, &quiet())).upgraded();
    assert_eq!(node.play(5, &bug()).play_both(9, Ok(&bug()), &bug()).warnings(), "");
}

#[test]
fn a_crash_stays_new_after_its_release_was_rolled_back_or_the_daemon_restarted() {
    let mut node = settled().upgraded();
    node.play(8, &bug()).roll_back(&bug());
    node.monitor = Monitor::new(History::decode(&node.monitor.history().encode()).unwrap());
    assert!(node.upgraded().play(8, &bug()).failure().is_some());
}

#[test]
fn a_crash_that_was_only_renamed_is_not_new() {
    let before = crashing("cart", "sum", Cause::Code, 1);
    assert!(
        Node::after(600, &before)
            .upgraded()
            .play(60, &bug())
            .warnings()
            .contains("an old crash that has moved")
    );
    let mut node = Node::after(600, &before).loaded(&before, |_| ());
    assert_eq!(node.play(60, &bug()).failure(), None, "the old crash once more, just before the load");
    let mut both = bug();
    both.signatures.extend(before.signatures.clone());
    assert!(Node::after(600, &before).upgraded().play(8, &both).failure().is_some());
}

#[test]
fn a_fixed_crash_does_not_hide_a_worse_or_an_unrelated_one() {
    let fixed = crashing("cart", "sum", Cause::Code, 10);
    assert!(
        Node::after(600, &fixed)
            .upgraded()
            .play(8, &crashing("cart", "total", Cause::Code, 100))
            .failure()
            .is_some()
    );
    let mut unrelated = bug();
    unrelated.signatures[0].signature.kind = "badarith".to_owned();
    assert!(Node::after(600, &fixed).upgraded().play(8, &unrelated).failure().is_some());
    let outage = crashing("cart", "total", Cause::Outage, 10);
    assert!(Node::after(600, &outage).upgraded().play(8, &bug()).failure().is_some());
}

#[test]
fn a_crash_of_an_older_release_on_any_node_is_not_new() {
    let with_old_bug = || {
        let mut node = Node::after(0, &quiet());
        node.switch(Activity::Running(version("0")), &quiet()).play(1, &bug());
        node.switch(Activity::Running(version("1")), &quiet()).play(600, &quiet());
        node
    };
    for node in [with_old_bug(), settled().beside(with_old_bug().monitor)] {
        assert!(node.upgraded().play(30, &bug()).warnings().contains("which is not new"));
    }
}

#[test]
fn new_settings_are_judged_although_the_version_stays() {
    let mut node = settled();
    for _attempt in 0..2 {
        node = node.loaded(&quiet(), |subject| subject.to = release("1"));
        assert!(node.play(8, &bug()).failure().is_some());
        node.switch(Activity::Changing(version("1")), &bug()).switch(Activity::Running(version("1")), &bug());
    }
}

/// Each crash ends another long-lived process.
fn sessions(module: &str, cause: Cause, count: u64) -> Sample {
    let mut sample = crashing(module, "handle_info", cause, count);
    sample.signatures[0].long_lived = count;
    sample
}

#[test]
fn sessions_that_crash_at_the_load_fail_the_node_even_without_a_baseline() {
    for (seconds, module, count) in [(600, "cart", 200), (0, "cart", 6), (600, "stock", 10)] {
        let mut node = Node::after(seconds, &quiet()).loaded(&sessions(module, Cause::Code, count), |_| ());
        assert!(
            node.play(1, &quiet())
                .failure()
                .unwrap()
                .contains(&format!("ending {count} long-lived processes"))
        );
        assert_eq!(node.monitor.history().current(Timestamp::UNIX_EPOCH).next().unwrap().1.count, count);
    }
    let mut known = Node::after(1, &sessions("cart", Cause::Code, 1));
    known.play(600, &quiet());
    assert!(known.loaded(&sessions("cart", Cause::Code, 200), |_| ()).play(1, &quiet()).failure().is_some());
}

#[test]
fn a_known_crash_of_long_lived_processes_at_each_boot_or_at_a_steady_rate_is_no_burst() {
    let (at_boot, steady) = (sessions("cart", Cause::Code, 8), sessions("cart", Cause::Code, 1));
    let mut node = Node::after(1, &at_boot);
    node.play(6000, &quiet());
    assert_eq!(node.loaded(&at_boot, |_| ()).play(30, &quiet()).warnings(), "");
    assert_eq!(Node::after(20, &steady).upgraded().play(300, &steady).warnings(), "");
}

#[test]
fn sessions_that_crash_later_fail_the_node_unless_a_dependency_may_be_the_cause() {
    let successors = crashing("cart", "handle_info", Cause::Code, 200);
    for (burst, then, fails) in [
        (sessions("cart", Cause::Code, 6), quiet(), true),
        (sessions("stock", Cause::Code, 200), quiet(), true),
        (sessions("stock", Cause::Code, 20), quiet(), false),
        (sessions("cart", Cause::Outage, 200), quiet(), false),
        (sessions("cart", Cause::Code, 200), successors, false),
    ] {
        let mut node = settled().upgraded();
        node.play(20, &quiet()).play(1, &burst).play(2, &then).play(20, &quiet());
        assert_eq!(node.failure().is_some(), fails, "{burst:?}");
    }
}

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
fn one_long_lived_process_that_crashes_in_changed_code_is_a_warning() {
    let mut node = settled().loaded(&sessions("cart", Cause::Code, 1), |_| ());
    assert!(node.play(2, &quiet()).warnings().starts_with("new crash, once, ending a long-lived process"));
    assert!(!node.judged().is_undecided);
    assert_eq!(settled().loaded(&bug(), |_| ()).play(2, &quiet()).warnings(), "");
}

/// One second in which this many of the 20 requests get a 5xx response.
fn errors(count: u64) -> Sample {
    with(|rates| rates.server_errors = count)
}

/// One second in which this many requests begin, and none ends.
fn hanging(started: u64) -> Sample {
    with(|rates| *rates = Rates { span: rates.span, started, ..Rates::default() })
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
                .starts_with("more 5xx responses, 135 of 180 (")
        );
    }
}

#[test]
fn requests_that_hang_fail_a_node_even_if_their_clients_wait() {
    assert!(settled().upgraded().play(15, &hanging(20)).failure().unwrap().contains("slower than 4s"));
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
fn an_outage_does_not_fail_a_node_that_had_it_before_or_whose_spec_or_format_says_so() {
    let warn = Gates { actions: [(Signal::ServerErrors, GateAction::Warn)].into(), ..Gates::default() };
    let old_format = settled().loaded(&quiet(), |subject| subject.format = Format::OF_0_3);
    for mut node in [Node::after(600, &errors(20)).upgraded(), settled().upgraded_with(warn), old_format] {
        assert!(!node.play(6, &errors(20)).judged().is_pending);
        assert_eq!(node.play(60, &errors(20)).failure(), None);
    }
}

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
fn a_new_crash_that_repeats_is_reported_for_an_hour_after_a_deploy() {
    let (old, job) = (crashing("stock", "get", Cause::Code, 9), crashing("job", "run", Cause::Code, 1));
    let on_peer = crashing("stock", "put", Cause::Code, 9);
    let node = Node::after(600, &old).beside(running(600, &on_peer));
    assert_eq!(node.late_crashes(), [""; 0]);
    let mut node = node.upgraded();
    node.play(30, &quiet()).switch(Activity::Running(version("2")), &quiet());
    assert_eq!(node.play(1, &old).play(1, &on_peer).play(2, &job).late_crashes(), [""; 0]);
    assert_eq!(node.play(1, &job).late_crashes(), ["3 x badkey in job:run/1 in 2"]);
    let later = Timestamp::UNIX_EPOCH + Duration::from_secs(3601);
    node.monitor.record(Ok(&crashing("job", "stop", Cause::Code, 9)), later);
    assert_eq!(node.late_crashes(), [""; 0]);
}

#[test]
fn crashes_during_a_rollback_are_reported_unless_the_failed_release_had_them() {
    let mut during = sessions("session", Cause::Code, 50);
    during.signatures.extend(crashing("cart", "total", Cause::Code, 9).signatures);
    let mut node = settled().upgraded();
    assert_eq!(
        node.play(8, &bug()).roll_back(&during).late_crashes(),
        ["50 x badkey in session:handle_info/1 in 1"]
    );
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
fn a_burst_one_client_and_a_shutdown_do_not_fail_a_node() {
    let burst = |count| crashing("cart", "total", Cause::Code, count);
    assert_eq!(settled().upgraded().play(1, &burst(31)).play(60, &quiet()).failure(), None);
    assert!(settled().upgraded().play(1, &burst(32)).failure().is_some());
    let from = |client| {
        let mut sample = bug();
        sample.signatures[0].client = Some(client);
        sample
    };
    let mut node = settled().upgraded();
    assert!(node.play(30, &from(1)).warnings().contains("all from one client"));
    assert!(node.play(1, &from(2)).failure().is_some());
    assert_eq!(settled().upgraded().play(30, &crashing("cart", "total", Cause::Shutdown, 9)).warnings(), "");
}

#[test]
fn only_a_busy_untouched_node_rules_out_an_outage() {
    let outage = crashing("cart", "total", Cause::Outage, 9);
    assert!(settled().upgraded().play(60, &outage).warnings().contains("possibly from an outage"));
    let with_peer = || settled().beside(running(600, &quiet())).upgraded();
    assert!(with_peer().play(10, &outage).failure().is_some());
    let idle = with(|rates| rates.requests = 0);
    assert_eq!(with_peer().play(21, &quiet()).play_both(30, Ok(&outage), &idle).failure(), None);
    let mut node = with_peer();
    node.peer.as_mut().unwrap().switch(Activity::Changing(version("2")), node.now);
    assert_eq!(node.play(30, &outage).failure(), None);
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
fn the_history_is_bounded_and_keeps_frequent_crashes() {
    let mut node = Node::after(600, &bug());
    for number in 0..2000 {
        node.play(1, &crashing("stock", &format!("f{number}"), Cause::Code, 1));
    }
    assert!(node.monitor.history().encode().len() < 100_000);
    assert_eq!(node.upgraded().play(30, &bug()).warnings(), "");
}
