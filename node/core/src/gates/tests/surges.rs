use super::origins::{calm, query_error, rarely};
use super::*;

fn known(count: u64) -> Sample {
    query_error(Source::Process, Some("total"), count)
}

fn on_trial(node: Node) -> Node {
    node.loaded(&calm(), |subject| subject.has_format_16 = true)
}

#[test]
fn a_known_crash_that_becomes_constant_fails_the_node() {
    assert_eq!(
        on_trial(rarely(&known(1))).play(30, &known(1)).failure().unwrap(),
        "known crash, 17 times in 18s (at most 1 a minute before): badkey in cart:total/1 (changed in this release)"
    );
}

#[test]
fn format_15_stores_the_same_verdict_without_the_earlier_rate() {
    let failure = rarely(&known(1)).upgraded().play(30, &known(1)).failure().unwrap();
    assert!(failure.starts_with("crash, 17 times in 17s, which is not new"), "{failure}");
}

#[test]
fn a_crash_of_an_earlier_release_is_compared_with_its_busiest_minute() {
    let after_a_calm_release = |mut node: Node| {
        node.switch(Activity::Running(version("0")), &calm())
            .switch(Activity::Running(version("1")), &calm());
        node.play(600, &calm());
        on_trial(node).play(60, &known(1)).failure()
    };
    assert!(after_a_calm_release(rarely(&known(1))).is_some());
    assert_eq!(after_a_calm_release(Node::after(60, &known(1))), None);
}

#[test]
fn a_crash_that_was_constant_just_before_the_deploy_does_not_fail_it() {
    let mut node = Node::after(36_000, &calm());
    node.play(60, &known(5));
    assert_eq!(on_trial(node).play(60, &known(5)).warnings(), "");
}

#[test]
fn a_burst_like_an_earlier_one_does_not_fail_the_node() {
    let mut node = Node::after(50, &calm());
    node.play(20, &known(7)).play(600, &calm());
    assert_eq!(on_trial(node).play(20, &known(7)).play(40, &calm()).failure(), None);
}

#[test]
fn a_peak_is_kept_for_8_to_16_days() {
    let fails_after = |periods: u64| {
        let mut node = Node::after(60, &known(5));
        for period in 1..=periods {
            let span = Duration::from_hours(8 * 24);
            let days = Sample { rates: Rates { span, requests: 10_000_000, ..quiet().rates }, ..calm() };
            node.monitor.record(Ok(&days), Timestamp::UNIX_EPOCH + Duration::from_hours(8 * 24 * period));
        }
        node.play(600, &calm());
        on_trial(node).play(30, &known(5)).failure().is_some()
    };
    assert_eq!([1, 2].map(fails_after), [false, true]);
}

#[test]
fn a_brief_outage_does_not_fail_the_node_wherever_the_rare_crashes_fall() {
    let mut node = on_trial(rarely(&known(1)));
    node.play(1, &known(1)).play(15, &calm()).play(5, &known(15)).play(10, &calm()).play(1, &known(1));
    assert!(node.warnings().starts_with("known crash"));
    assert!(node.judged().is_undecided);
    assert_eq!(node.play(30, &calm()).failure(), None);
}

#[test]
fn a_surge_that_other_nodes_share_or_that_one_client_causes_does_not_fail_the_node() {
    let mut shared = on_trial(rarely(&known(1)).beside(rarely(&known(1)).monitor));
    assert_eq!(shared.play_both(60, Ok(&known(2)), &known(2)).failure(), None);

    let mut alone = on_trial(rarely(&known(1)).beside(rarely(&known(1)).monitor));
    assert!(alone.play_both(30, Ok(&known(2)), &calm()).failure().is_some());

    let mut scanner = known(2);
    scanner.signatures[0].client = Some(7);
    let warnings = on_trial(rarely(&known(1))).play(1, &known(1)).play(60, &scanner).warnings();
    assert!(warnings.contains("all from one client"), "{warnings}");
}

#[test]
fn a_backlog_of_jobs_has_more_crashes_at_the_same_share() {
    let jobs = |jobs, failed_jobs| {
        let crashed =
            if failed_jobs > 0 { query_error(Source::Job, Some("perform"), failed_jobs) } else { calm() };
        Sample { rates: Rates { jobs, failed_jobs, ..quiet().rates }, ..crashed }
    };
    let before = || {
        let mut node = Node::after(0, &calm());
        for _ in 0..30 {
            node.play(1, &jobs(1, 1)).play(19, &jobs(1, 0));
        }
        on_trial(node)
    };
    assert_eq!(before().play(60, &jobs(40, 2)).warnings(), "");
    assert!(before().play(30, &jobs(2, 2)).failure().is_some());
}
