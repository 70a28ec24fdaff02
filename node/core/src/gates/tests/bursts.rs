//! Crashes of long-lived processes.

use super::*;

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
fn one_long_lived_process_that_crashes_in_changed_code_is_a_warning() {
    let mut node = settled().loaded(&sessions("cart", Cause::Code, 1), |_| ());
    assert!(node.play(2, &quiet()).warnings().starts_with("new crash, once, ending a long-lived process"));
    assert!(!node.judged().is_undecided);
    assert_eq!(settled().loaded(&bug(), |_| ()).play(2, &quiet()).warnings(), "");
}

#[test]
fn a_few_workers_that_crash_once_after_a_boot_are_a_warning() {
    let booted =
        |count| settled().loaded(&sessions("cart", Cause::Code, count), |subject| subject.is_hot = false);
    assert!(booted(10).play(30, &quiet()).warnings().contains("ending 10 long-lived processes"));
    assert!(booted(10).play(8, &crashing("cart", "handle_info", Cause::Code, 10)).failure().is_some());
    assert!(booted(32).play(1, &quiet()).failure().is_some());
}
