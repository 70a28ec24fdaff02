use super::*;

/// An SQL error, whose top frames are all the library's.
pub(super) fn query_error(source: Source, origin: Option<&str>, count: u64) -> Sample {
    let mut sample = crashing("sql", "raise", Cause::Code, count);
    let crashes = &mut sample.signatures[0];
    let origin = origin.map(|name| FunctionId::new("cart", name, 1));
    crashes.signature = crashes.signature.clone().with_origin(source, origin);
    Sample { sees_jobs: source != Source::OlderCollector, ..sample }
}

pub(super) fn calm() -> Sample {
    Sample { sees_jobs: true, ..quiet() }
}

/// Ten minutes with a new collector, and this sample once in each.
pub(super) fn rarely(sample: &Sample) -> Node {
    let mut node = Node::after(0, &calm());
    for _ in 0..10 {
        node.play(1, sample).play(59, &calm());
    }
    node
}

#[test]
fn an_earlier_error_of_a_library_does_not_excuse_another_caller() {
    let known = query_error(Source::Process, Some("list"), 1);
    let mut node = rarely(&known).upgraded();
    node.play(6, &calm()).play(1, &known).play(9, &query_error(Source::Process, Some("total"), 1));
    assert_eq!(
        node.failure().unwrap(),
        "new crash, 8 times in 8s (0 before): badkey in cart:total/1 (changed in this release)"
    );
}

#[test]
fn a_known_error_whose_origin_has_moved_does_not_fail_the_node() {
    let in_caller = |module| {
        let mut sample = query_error(Source::Process, None, 1);
        sample.signatures[0].signature.origin = Some(FunctionId::new(module, "list", 1));
        sample
    };
    let mut node = Node::after(0, &calm());
    for _ in 0..600 {
        node.play(1, &in_caller("page")).play(4, &calm());
    }
    let mut node = node.upgraded();
    for _ in 0..12 {
        node.play(1, &in_caller("cart")).play(4, &calm());
    }
    assert!(node.warnings().contains("possibly an old crash that has moved"));
}

#[test]
fn a_known_crash_whose_function_was_inlined_does_not_fail_the_node() {
    let raising = |kind, names: &[&str]| {
        let frames = names.iter().map(|name| FunctionId::new("cart", name, 1)).collect();
        let mut sample = bug();
        sample.signatures[0].signature = Signature::new(kind, Cause::Code, frames);
        sample
    };
    let mut node = Node::after(600, &raising("function_clause", &["tax", "total"])).upgraded();
    assert!(
        node.play(60, &raising("case_clause", &["total"])).warnings().contains("an old crash that has moved")
    );
}

#[test]
fn a_signature_from_an_older_collector_matches_every_origin() {
    let old = Node::after(600, &query_error(Source::OlderCollector, None, 1));
    let mut node = old.loaded(&calm(), |subject| subject.is_hot = false);
    let new = query_error(Source::Process, Some("list"), 1);
    assert_eq!(node.play(30, &new).warnings(), "");
    assert_eq!(node.switch(Activity::Running(version("2")), &new).play(30, &new).late_crashes(), [""; 0]);
}

#[test]
fn one_stored_crash_does_not_excuse_a_constant_one() {
    let mut stored = Node::after(1, &query_error(Source::OlderCollector, None, 1)).monitor.history().clone();
    stored.peaks = Default::default();
    let mut node =
        Node { monitor: Monitor::new(History::decode(&stored.encode()).unwrap()), ..Node::after(0, &calm()) };
    node.switch(Activity::Running(version("1")), &calm()).play(600, &calm());
    let failure = node.upgraded().play(30, &query_error(Source::Process, Some("total"), 4)).failure();
    assert!(failure.unwrap().ends_with("badkey in cart:total/1 (changed in this release)"));
}

#[test]
fn a_frequent_stored_crash_excuses_only_the_origin_that_has_shown_it_since() {
    let after_a_restart = |origin| {
        let mut node = Node::after(60, &query_error(Source::OlderCollector, None, 3));
        node.play(1, &query_error(Source::Process, Some("list"), 1)).play(60, &calm());
        node.upgraded().play(30, &query_error(Source::Process, Some(origin), 2)).failure()
    };
    assert_eq!(after_a_restart("list"), None);
    assert!(after_a_restart("total").is_some());
}

#[test]
fn responses_that_only_warn_do_not_hide_a_crash_that_fails() {
    let mut sample = query_error(Source::Process, Some("total"), 1);
    for action in ["index", "show", "edit"] {
        let mut response = query_error(Source::Response, Some(action), 5).signatures.remove(0);
        response.signature.cause = Cause::Outage;
        sample.signatures.push(response);
    }
    let gates = Gates { actions: [(Signal::ServerErrors, GateAction::Warn)].into(), ..Gates::default() };
    let failure = Node::after(600, &calm()).upgraded_with(gates).play(30, &sample).failure();
    assert!(failure.unwrap().contains("cart:total/1"));
}

#[test]
fn a_renamed_crash_is_reported_after_the_commit_only_if_it_is_more_frequent() {
    let mut node = rarely(&query_error(Source::Process, Some("list"), 1)).upgraded();
    node.play(30, &calm()).switch(Activity::Running(version("2")), &calm());
    let renamed = query_error(Source::Process, Some("find"), 1);
    for _ in 0..20 {
        node.play(1, &renamed).play(59, &calm());
    }
    assert_eq!(node.late_crashes(), [""; 0]);
    assert_eq!(node.play(60, &renamed).late_crashes(), ["80 x badkey in cart:find/1 in 2"]);
}

#[test]
fn a_job_that_crashes_fails_the_node_unless_the_older_collector_could_not_see_it() {
    let job = query_error(Source::Job, Some("perform"), 1);
    assert!(Node::after(600, &calm()).upgraded().play(10, &job).failure().unwrap().starts_with("new crash"));

    let mut node = settled().loaded(&calm(), |subject| subject.is_hot = false);
    assert!(node.play(30, &job).warnings().contains("with no baseline"));
    assert_eq!(node.switch(Activity::Running(version("2")), &job).play(30, &job).late_crashes(), [""; 0]);
}

fn in_outage(source: Source) -> Sample {
    let mut sample = query_error(source, Some("show"), 1);
    sample.signatures[0].signature.cause = Cause::Outage;
    sample
}

#[test]
fn a_job_that_meets_an_outage_never_fails_the_node() {
    let mut node = Node::after(600, &calm()).beside(running(600, &calm())).upgraded();
    assert!(node.play_both(60, Ok(&in_outage(Source::Job)), &calm()).warnings().contains("outage"));
}

#[test]
fn a_handler_that_begins_to_respond_with_500_fails_the_node_unless_others_do_too() {
    let response = in_outage(Source::Response);
    assert!(Node::after(600, &calm()).upgraded().play(15, &response).failure().is_some());

    let beside_peer = || Node::after(600, &calm()).beside(running(600, &calm())).upgraded();
    assert!(beside_peer().play_both(30, Ok(&response), &calm()).failure().is_some());
    assert_eq!(beside_peer().play_both(30, Ok(&response), &response).failure(), None);

    let gates = Gates { actions: [(Signal::ServerErrors, GateAction::Warn)].into(), ..Gates::default() };
    assert!(
        Node::after(600, &calm())
            .upgraded_with(gates)
            .play(30, &response)
            .warnings()
            .starts_with("new crash")
    );
}

#[test]
fn a_first_installation_reports_a_crash_that_repeats() {
    let first = || {
        Node { monitor: Monitor::default(), ..settled() }.loaded(&calm(), |subject| subject.is_first = true)
    };
    assert_eq!(first().play(2, &bug()).play(28, &calm()).warnings(), "");

    let mut node = first();
    assert!(node.play(30, &bug()).warnings().starts_with("crash, "));
    assert_eq!(
        node.switch(Activity::Running(version("2")), &calm()).late_crashes(),
        ["30 x badkey in cart:total/1 in 2"]
    );
}
