use super::origins::{calm, query_error, rarely};
use super::*;

fn open_ended(node: Node, change: impl FnOnce(&mut Subject)) -> Node {
    node.loaded(&calm(), |subject| {
        (subject.may_end_early, subject.has_format_16) = (true, true);
        change(subject);
    })
}

impl Node {
    /// The VM says that these of the changed functions have run.
    fn ran(&mut self, names: &[&str], at: Timestamp) -> &mut Self {
        self.now = self.now + Duration::from_secs(1);
        let mut unrun = self.monitor.functions_to_check(self.now).unwrap();
        unrun.retain(|function| !names.contains(&function.name.as_str()));
        self.monitor.record_unrun(unrun, at);
        self
    }

    fn ran_all(&mut self) -> &mut Self {
        self.ran(&["refund", "total"], Timestamp::UNIX_EPOCH)
    }
}

fn trial() -> Node {
    open_ended(Node::after(600, &calm()), |_| {})
}

#[test]
fn it_takes_every_changed_function_and_380_successes() {
    let mut node = trial();
    assert_eq!(node.ran_all().play(18, &calm()).judged().evidence, Evidence::Clean);
    assert_eq!(node.play(1, &calm()).judged().evidence, Evidence::Enough);

    let mut node = trial();
    assert_eq!(node.play(30, &calm()).judged().evidence, Evidence::Clean);
    assert_eq!(node.judged().exercise, None);
    let judged = node.ran(&["total"], Timestamp::UNIX_EPOCH).play(1, &calm()).judged();
    assert_eq!(judged.evidence, Evidence::Clean);
    assert_eq!(
        words::exercise(judged.exercise.as_ref().unwrap()),
        "ran 1 of 2 changed functions; not run: cart:refund/1"
    );
}

#[test]
fn events_and_jobs_are_evidence_and_health_checks_are_not() {
    let span = Duration::from_secs(1);
    let evidence = |rates| trial().ran_all().play(19, &Sample { rates, ..calm() }).judged().evidence;
    assert_eq!(evidence(Rates { span, events: 10, jobs: 10, ..Rates::default() }), Evidence::Enough);
    assert_eq!(evidence(Rates { health_checks: 20, ..quiet().rates }), Evidence::Clean);
}

#[test]
fn one_new_crash_keeps_the_whole_bake_and_a_known_one_takes_more_successes() {
    let known = query_error(Source::Process, Some("list"), 1);
    let after = |crash: &Sample| {
        let mut node = open_ended(rarely(&known), |_| {});
        node.ran_all().play(1, crash);
        [20, 5].map(|seconds| node.play(seconds, &calm()).judged().evidence)
    };
    assert_eq!(after(&known), [Evidence::Clean, Evidence::Enough]);
    assert_eq!(after(&query_error(Source::Process, Some("total"), 1)), [Evidence::Lacking; 2]);
}

#[test]
fn requests_that_fail_or_hang_are_no_evidence() {
    for sample in [errors(1), with(|rates| rates.started += 1)] {
        assert_eq!(trial().ran_all().play(30, &sample).judged().evidence, Evidence::Lacking);
    }
}

#[test]
fn a_restart_a_set_bake_and_a_warning_each_keep_the_whole_bake() {
    let changes: [fn(&mut Subject); 2] =
        [|subject| subject.is_hot = false, |subject| subject.may_end_early = false];
    let mut nodes = Vec::from(changes.map(|change| open_ended(Node::after(600, &calm()), change)));
    nodes.push(open_ended(Node::after(5, &calm()), |_| {}));
    for mut node in nodes {
        assert_eq!(node.ran_all().play(30, &calm()).judged().evidence, Evidence::Lacking);
    }
}

#[test]
fn format_15_stores_no_evidence() {
    let busy = Sample { rates: Rates { events: 5, jobs: 5, ..quiet().rates }, ..calm() };
    let mut node = Node::after(600, &calm()).upgraded();
    let judged = node.ran_all().play(30, &busy).judged();
    let observed = judged.observed.unwrap();
    assert_eq!(
        (&judged.exercise, observed.events, observed.jobs, observed.is_conclusive),
        (&None, None, None, false)
    );
}

#[test]
fn a_changed_function_that_crashes_in_its_first_run_is_reported_however_late() {
    let mut node = trial();
    node.ran(&["total"], Timestamp::UNIX_EPOCH).play(30, &calm());
    node.switch(Activity::Running(version("2")), &calm()).play(1, &calm());
    let next_day = Timestamp::UNIX_EPOCH + Duration::from_hours(24);
    node.monitor.record(Ok(&calm()), next_day);
    node.monitor.record(Ok(&query_error(Source::Process, Some("other"), 5)), next_day);
    assert_eq!(node.late_crashes(), [""; 0]);

    node.monitor = Monitor::new(History::decode(&node.monitor.history().encode()).unwrap());
    node.monitor.switch(Activity::Running(version("2")), node.now);
    // A tail call has left no frame of it.
    node.ran(&["refund"], next_day)
        .monitor
        .record(Ok(&query_error(Source::Process, Some("page"), 1)), next_day);
    assert_eq!(node.late_crashes(), ["1 x badkey in cart:page/1 in 2"]);
    assert_eq!(node.monitor.late_crashes()[0].first_run_of, Some(FunctionId::new("cart", "refund", 1)));
    assert_eq!(node.monitor.functions_to_check(node.now + Duration::from_secs(10)), None);
}

#[test]
fn a_crash_in_the_first_run_during_the_bake_is_reported_after_the_commit() {
    let after = |origin| {
        let mut node = trial();
        node.ran(&["total"], Timestamp::UNIX_EPOCH).play(20, &calm());
        node.play(1, &query_error(Source::Process, Some(origin), 1)).ran_all().play(9, &calm());
        node.switch(Activity::Running(version("2")), &calm()).late_crashes()
    };
    assert_eq!(after("refund"), ["1 x badkey in cart:refund/1 in 2"]);
    assert_eq!(after("other"), [""; 0]);
}

#[test]
fn an_outage_that_first_runs_a_changed_handler_is_not_blamed_on_the_deploy() {
    let mut node = trial();
    node.ran(&["total"], Timestamp::UNIX_EPOCH).play(30, &calm());
    node.switch(Activity::Running(version("2")), &calm()).play(1, &calm());
    let next_day = Timestamp::UNIX_EPOCH + Duration::from_hours(24);
    node.monitor.record(Ok(&calm()), next_day);
    node.ran_all().monitor.record(Ok(&crashing("cart", "refund", Cause::Outage, 50)), next_day);
    assert_eq!(node.late_crashes(), [""; 0]);
}
