//! What happens to the nodes that a rollout has not changed.

use super::*;
use crate::gates::{Part, RejoinWatch, Stability};
use crate::instance::Exit;
use crate::samples::{boot, cluster_with, node, rollout};
use crate::state::rollout::finding::{Caveat, Finding};
use crate::state::rollout::harm::{Excuse, Harm, Symptom};
use crate::state::rollout::{Phase, Step};
use crate::words::Names as _;
use std::collections::BTreeSet;

fn exposed(part: Part) -> Activity {
    let subject = Subject::new(RolloutId(1), [release("1"), release("2")], &spec());
    Activity::Exposed(Arc::new(subject), part)
}

fn unchanged_peer() -> Monitor {
    let mut monitor = running(600, &quiet());
    monitor.switch(exposed(Part::Unchanged), Monotonic::default());
    monitor
}

fn unchanged(mut node: Node) -> Node {
    node.switch(exposed(Part::Preparing), &quiet()).switch(exposed(Part::Unchanged), &quiet());
    node
}

fn harms(node: &mut Node) -> Vec<Harm> {
    let responses = node.peer.iter().map(|peer| ("web-2".to_owned(), peer.baseline().unwrap()));
    node.monitor.hear(responses.collect(), node.now);
    node.monitor.harms().unwrap()
}

fn caveats(node: &mut Node) -> Vec<Option<Caveat>> {
    let caveat = |harm: Harm| match harm.symptom {
        Symptom::Crash(crash) => crash.caveat,
        other => panic!("{other:?}"),
    };
    harms(node).into_iter().map(caveat).collect()
}

#[test]
fn a_release_fails_although_its_crash_spreads_to_the_old_nodes() {
    let mut node = settled().beside(unchanged_peer()).upgraded();
    assert_eq!(
        node.play_both(8, Ok(&bug()), &bug()).failure().unwrap(),
        "new crash, 8 times in 8s (0 before): badkey in cart:total/1 (changed in this release)"
    );
}

#[test]
fn a_shared_outage_fails_a_release_only_if_it_consists_of_new_crashes_in_code() {
    for (cause, fails) in [(Cause::Code, true), (Cause::Outage, false)] {
        let mut down = crashing("cart", "total", cause, 20);
        down.rates.server_errors = 20;
        // The gate for crashes excuses those of a single client.
        down.signatures[0].client = (cause == Cause::Code).then_some(7);
        let mut node = settled().beside(unchanged_peer()).upgraded();
        assert_eq!(node.play_both(60, Ok(&down), &down).failure().is_some(), fails, "{cause:?}");
    }
}

#[test]
fn a_crash_that_a_rollout_caused_is_still_new_in_the_next_attempt_unless_it_went_on() {
    for (goes_on_for, fails) in [(0, true), (1, false)] {
        let mut node = unchanged(settled());
        node.play(20, &bug()).switch(Activity::Running(version("1")), &bug()).play(goes_on_for, &bug());
        assert_eq!(node.upgraded().play(8, &bug()).failure().is_some(), fails);
    }
}

#[test]
fn a_crash_is_reported_after_its_rollout_only_if_it_goes_on() {
    let mut node = unchanged(settled());
    node.play(20, &bug()).switch(Activity::Running(version("1")), &bug());
    assert_eq!(node.play(9, &quiet()).late_crashes(), [""; 0]);
    assert_eq!(node.play(3, &bug()).late_crashes(), ["3 x badkey in cart:total/1 in 1"]);
    let (_, known) = node.monitor.history().current(Timestamp::UNIX_EPOCH).next().unwrap();
    assert_eq!(known.first.1, version("2"));
}

#[test]
fn the_crashes_of_broken_old_code_do_not_fail_its_upgrade() {
    let mut node = unchanged(settled());
    let broken = sessions("cart", Cause::Code, 50);
    node.play(5, &broken);
    assert_eq!(node.loaded(&broken, |_| ()).play(30, &quiet()).warnings(), "");
}

#[test]
fn an_unchanged_node_blames_a_rollout_for_a_new_crash_that_repeats_or_ends_many_processes() {
    let mut node = unchanged(settled());
    assert_eq!(caveats(node.play(2, &bug())), []);
    assert_eq!(caveats(node.play(2, &bug())), [Some(Caveat::TooRare)]);
    assert_eq!(caveats(node.play(4, &bug())), [None]);
    assert!(harms(&mut node)[0].is_ongoing && !harms(node.play(4, &quiet()))[0].is_ongoing);
    assert_eq!(caveats(unchanged(settled()).play(1, &sessions("room", Cause::Code, 6))), [None]);
}

#[test]
fn an_unchanged_node_blames_no_rollout_for_known_crashes_an_outage_or_a_restart() {
    assert_eq!(caveats(unchanged(Node::after(600, &bug())).play(30, &bug())), []);
    let mut beside_crashing = unchanged(settled().beside(running(600, &bug())));
    assert_eq!(beside_crashing.play(30, &bug()).monitor.harms(), None);
    assert_eq!(caveats(&mut beside_crashing), []);
    assert_eq!(
        caveats(unchanged(settled()).play(30, &sessions("pool", Cause::Outage, 9))),
        [Some(Caveat::Outage)]
    );
    assert_eq!(caveats(unchanged(settled()).play(30, &sessions("call", Cause::Shutdown, 9))), []);
}

fn at(seconds: u64) -> Monotonic {
    Monotonic::from_start(Duration::from_secs(seconds))
}

/// The excuse for an exit in a rollout that starts after `seconds`.
fn excuse_of_exit(stability: &mut Stability, seconds: u64) -> Option<Excuse> {
    stability.switch(exposed(Part::Unchanged), at(seconds));
    stability.exited(Exit::Code(1), at(seconds));
    let (_, harms) = stability.report(&[], at(seconds)).unwrap();
    stability.switch(Activity::Running(version("1")), at(seconds));
    harms[0].excuse
}

#[test]
fn only_an_instance_that_was_stable_before_blames_a_rollout() {
    let mut stability = Stability::default();
    assert_eq!(excuse_of_exit(&mut stability, 0), Some(Excuse::Unstable), "the daemon has just started");
    assert_eq!(excuse_of_exit(&mut stability, 10), None, "the first exit was in a rollout");
    stability.exited(Exit::OutOfMemory, at(20));
    assert_eq!(excuse_of_exit(&mut stability, 600), Some(Excuse::Unstable));
    assert_eq!(excuse_of_exit(&mut stability, 620), None);
    stability.observe(false, Some("500"), at(700));
    stability.observe(true, None, at(2000));
    assert_eq!(excuse_of_exit(&mut stability, 2100), Some(Excuse::Unstable));
}

#[test]
fn a_failure_stays_in_the_report_after_the_instance_has_recovered() {
    let mut stability = Stability::default();
    stability.switch(exposed(Part::Preparing), at(0));
    stability.switch(exposed(Part::Unchanged), at(1));
    stability.observe(false, Some("500"), at(2));
    stability.observe(true, None, at(3));
    let symptom = Symptom::Unhealthy { reason: "500".to_owned() };
    assert_eq!(stability.report(&[], at(4)).unwrap().1, [Harm { symptom, is_ongoing: false, excuse: None }]);
}

#[test]
fn a_vm_must_connect_to_the_running_peers_that_its_predecessor_had() {
    let nodes = |numbers: &[u64]| BTreeSet::from_iter(numbers.iter().copied().map(node));
    let mut rolling = rollout(Phase::Rolling, [Step::Planned, Step::Planned, Step::Planned]);
    rolling.spec.upgrade.progress_deadline = Duration::from_secs(300);
    let state = cluster_with(rolling.clone());
    let unconnected = Some(Finding::Unconnected { peers: vec![state.of(node(3))] });
    for (before, running, now, expected) in [
        (Some(nodes(&[2, 3])), nodes(&[2, 3]), nodes(&[2, 3]), [Some(None), Some(None)]),
        (Some(nodes(&[2, 3])), nodes(&[2, 3]), nodes(&[2]), [None, Some(unconnected.clone())]),
        (Some(nodes(&[2, 3])), nodes(&[2]), nodes(&[2]), [Some(None), Some(None)]),
        (Some(nodes(&[2])), nodes(&[2, 3]), nodes(&[2]), [Some(None), Some(None)]),
        (None, nodes(&[2, 3]), nodes(&[2]), [None, Some(unconnected)]),
    ] {
        let mut watch = RejoinWatch::default();
        watch.remember(rolling.id, before);
        let found = [0, 30].map(|seconds| {
            let result = watch.judge((&state, &rolling), &boot("b"), Some(&now), &running, at(seconds));
            result.map(|result| result.finding)
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn the_time_of_a_rollout_does_not_make_a_constant_crash_new() {
    let mut peer = running(1, &quiet());
    peer.switch(exposed(Part::Unchanged), Monotonic::default());
    let mut node = unchanged(Node::after(1, &quiet()).beside(peer));
    node.play_both(60, Ok(&bug()), &bug());
    assert_eq!(caveats(&mut node), [Some(Caveat::NoBaseline)]);
    assert_eq!(node.upgraded().play_both(20, Ok(&bug()), &bug()).failure(), None);
}

#[test]
fn a_failure_that_outlasts_its_rollout_does_not_excuse_the_next_one() {
    let mut stability = Stability::default();
    stability.switch(exposed(Part::Preparing), at(0));
    stability.switch(exposed(Part::Unchanged), at(1));
    stability.observe(false, Some("500"), at(2));
    stability.switch(Activity::Running(version("1")), at(30));
    stability.observe(false, Some("500"), at(60));
    stability.observe(true, None, at(90));
    assert_eq!(excuse_of_exit(&mut stability, 100), None);
}

#[test]
fn a_lost_host_does_not_excuse_the_exits_after_it() {
    let exits = |times| Symptom::Exited { times, cause: "killed".to_owned() };
    let mut rolling = rollout(Phase::Rolling, [Step::Planned, Step::Planned, Step::Planned]);
    let progress = Arc::make_mut(rolling.nodes.get_mut(&node(2)).unwrap());
    let lost = Some(Excuse::HostLost(node(3)));
    progress.add_harm(Harm { symptom: exits(1), is_ongoing: true, excuse: lost });
    for (times, expected) in [(1, lost), (2, None)] {
        progress.add_harm(Harm { symptom: exits(times), is_ongoing: false, excuse: None });
        assert_eq!(progress.harms[0].excuse, expected);
    }
}

#[test]
fn the_time_of_an_earlier_rollout_does_not_make_a_constant_crash_new() {
    let mut node = unchanged(Node::after(1, &quiet()));
    node.play(60, &bug()).switch(Activity::Running(version("1")), &quiet());
    assert_eq!(node.upgraded().play(20, &bug()).failure(), None);
}
