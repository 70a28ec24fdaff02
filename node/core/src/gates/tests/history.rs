//! What is remembered and reported outside of trials.

use super::*;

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
fn the_history_is_bounded_and_keeps_frequent_crashes() {
    let mut node = Node::after(600, &bug());
    for number in 0..2000 {
        node.play(1, &crashing("stock", &format!("f{number}"), Cause::Code, 1));
    }
    assert!(node.monitor.history().encode().len() < 150_000);
    assert_eq!(node.upgraded().play(30, &bug()).warnings(), "");
}

#[test]
fn the_history_says_for_a_day_that_counts_were_lost() {
    let mut node = settled();
    assert!(!node.monitor.history().has_gap(Timestamp::UNIX_EPOCH));
    let history = node.play(1, &Sample { follows_gap: true, ..quiet() }).play(9, &quiet()).monitor.history();
    let after = |hours: u64| history.has_gap(Timestamp::UNIX_EPOCH + Duration::from_secs(hours * 3600));
    assert!(after(23) && !after(25));
}
