//! Which crashes are new, and when they fail a node.

use super::*;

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
fn a_node_that_becomes_the_canary_keeps_the_crashes_that_it_has_counted() {
    let mut node = settled().upgraded();
    assert_eq!(node.play(7, &bug()).failure(), None);
    let Activity::Trial(subject) = node.monitor.activity() else { panic!("there is no trial") };
    let longer = Subject { bake: 2 * subject.bake, ..Subject::clone(subject) };
    node.monitor.switch(Activity::Trial(Arc::new(longer)), node.now);
    assert!(node.play(1, &bug()).failure().is_some());
}

#[test]
fn a_crash_of_the_previous_release_on_any_node_is_not_new() {
    let mut node = Node::after(30, &bug());
    assert_eq!(node.play(600, &quiet()).monitor.history().current(Timestamp::UNIX_EPOCH).count(), 1);
    assert_eq!(node.upgraded().play(30, &bug()).warnings(), "");
    // Before format 15, a peer's baseline keeps growing in a rollout. This peer crashes only after its last response.
    let mut node = settled().beside(running(600, &quiet())).upgraded();
    assert_eq!(node.play(5, &bug()).play_both(9, Ok(&bug()), &bug()).failure(), None);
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
        node.switch(Activity::Running(version("0")), &quiet()).play(30, &bug());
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
fn a_crash_that_the_previous_collector_could_not_see_is_not_called_new() {
    let blind = || Node::after(600, &Sample { misses_crashes: true, ..quiet() });
    assert!(blind().upgraded().play(30, &bug()).warnings().contains("with no baseline"));
    assert!(blind().beside(running(600, &quiet())).upgraded().play(30, &bug()).failure().is_none());
    assert!(blind().upgraded_with(failing(Signal::ServerErrors)).play(30, &errors(6)).failure().is_some());
    let mut restarted = blind();
    restarted.play(600, &quiet());
    assert!(restarted.upgraded().play(8, &bug()).failure().is_some());
}
