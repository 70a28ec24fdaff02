//! New crashes after a deploy, and what else the gates store since format 13.

use super::world::{World, app, node, observation, spec, version};
use jiff::{SignedDuration, Timestamp};
use relupd_core::ids::{Digest, RolloutId};
use relupd_core::state::app::late_crash::RepeatedCrash;
use relupd_core::state::command::{Command, RolloutNotes};
use relupd_core::state::release::{Commit, Origin};
use relupd_core::state::rollout::Notes;
use relupd_core::state::rollout::finding::Observed;
use relupd_core::state::webhook::{Topic, WebhookSettings};
use relupd_core::{samples, words};
use std::collections::BTreeSet;
use std::time::Duration;

fn crash(of: &str, signature: &str) -> RepeatedCrash {
    RepeatedCrash::new(version(of), signature, 3)
}

fn report(number: u64, of: &str, signature: &str) -> Command {
    Command::ReportLateCrash { node: node(number), app: app(), crash: crash(of, signature) }
}

fn webhook() -> Command {
    let (apps, topics) = (BTreeSet::new(), [Topic::NewCrash].into());
    let settings = Some(WebhookSettings { sealed: Vec::new(), is_chat: false, apps, topics });
    Command::SetWebhook { name: "ops".to_owned(), settings }
}

fn note(rollout: RolloutId, notes: Notes) -> Command {
    Command::Observe {
        node: node(1),
        app: app(),
        observation: observation(None),
        healthy: None,
        noted: Some(Box::new(RolloutNotes { rollout, notes })),
        differs: BTreeSet::new(),
    }
}

fn shown(world: &World, hours: i64) -> Vec<&str> {
    let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);
    world.state.apps[&app()].recent_crashes(now).map(|report| report.crash.signature.as_str()).collect()
}

#[test]
fn a_crash_on_several_nodes_is_one_notification_with_the_commit_and_no_rollback() {
    let mut world = World::settled(2, spec());
    let commit = Commit {
        id: "9f2c1ab00".into(),
        subject: "Show stock".into(),
        author: "Ada".into(),
        is_dirty: false,
    };
    let mut release = world.state.release(&"shop".parse().unwrap(), &version("0.2.0")).unwrap().clone();
    release.id = samples::release("0.3.0");
    release.origin =
        Some(Box::new(Origin { built_as: version("0.3.0"), content: Digest::of(b""), commit: Some(commit) }));
    world.apply(Command::RegisterRelease { release, replaces: false }).unwrap();
    let rollout = world.start("0.3.0");
    world.run(rollout);
    world.apply(webhook()).unwrap();
    let mut before = world.state.apps[&app()].clone();
    for number in [2, 1, 2] {
        world.apply(report(number, "0.3.0", "KeyError")).unwrap();
    }
    let sent = world.state.webhooks["ops"].pending.iter().map(|event| words::event(event, &world.state));
    assert_eq!(
        Vec::from_iter(sent),
        [
            "app shop has a new crash since the deploy of 0.3.0 (9f2c1ab \"Show stock\" by Ada): KeyError, 3 times on n2"
        ]
    );
    assert_eq!((shown(&world, 23), shown(&world, 24)), (vec!["KeyError"], vec![]));
    before.late_crashes.clone_from(&world.state.apps[&app()].late_crashes);
    assert_eq!(world.state.apps[&app()], before);
}

#[test]
fn nodes_propose_only_what_the_state_records_and_that_is_bounded() {
    let mut world = World::settled(1, spec());
    for (number, of, signature, is_news) in [
        (1, "0.2.0", "a", false),
        (9, "0.1.0", "a", false),
        (1, "0.1.0", "a", true),
        (1, "0.1.0", "a", false),
        (1, "0.1.0", "b", true),
        (1, "0.1.0", "c", true),
        (1, "0.1.0", "d", true),
        (1, "0.1.0", "e", true),
        (1, "0.1.0", "f", false),
    ] {
        assert_eq!(world.state.lacks_late_crash(node(number), &app(), &crash(of, signature)), is_news);
        let events = world.state.next.event;
        world.apply(report(number, of, signature)).unwrap();
        assert_eq!(world.state.next.event - events, u64::from(is_news), "{signature} in {of}");
    }
    assert_eq!(shown(&world, 0), ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_long_signature_is_cut_and_the_next_release_forgets_it() {
    let mut world = World::settled(1, spec());
    world.apply(report(1, "0.1.0", &format!("a{}", "ü".repeat(500)))).unwrap();
    assert_eq!(shown(&world, 0), [format!("a{}", "ü".repeat(149))]);
    let rollout = world.start("0.2.0");
    world.run(rollout);
    assert!(world.state.apps[&app()].late_crashes.is_empty());
}

#[test]
fn a_rollout_keeps_what_a_node_was_judged_by() {
    let mut world = World::settled(1, spec());
    let rollout = world.start("0.2.0");
    world.run(rollout);
    let observed = Some(Observed { span: Duration::from_secs(30), crashes: Some(2), ..Observed::default() });
    world.apply(note(rollout, Notes { observed, ..Notes::default() })).unwrap();
    assert_eq!(world.rollout(rollout).nodes[&node(1)].notes.observed, observed);
}
