//! A restored cluster has lost its hosts and the files of its releases, and one rollout brings an app back.

use super::settings::{complete, draft, start};
use super::world::{AppSpec, Misbehaviour, World, app, node, spec, version};
use jiff::Timestamp;
use relupd_core::clock::Monotonic;
use relupd_core::driver::Method;
use relupd_core::format::Format;
use relupd_core::ids::{CommandId, Digest};
use relupd_core::rollout::plan::Goal;
use relupd_core::rollout::reconciler::{Next, Reconciler};
use relupd_core::samples;
use relupd_core::spec::{IfUnknown, Task};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::{Commit, Origin, ReleaseRecord};
use relupd_core::state::rollout::{AbortMode, Phase};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

fn to(text: &str) -> Goal {
    Goal::Version(version(text))
}

fn with_task() -> AppSpec {
    let mut spec = spec();
    let run = vec!["bin/migrate".to_owned()];
    spec.programs.tasks = vec![Task { name: "migrate".to_owned(), run, if_unknown: IfUnknown::Ask }];
    spec
}

/// Restores the state on node 1, which has not reported yet.
fn restore(world: &mut World) {
    let (id, actor) = (CommandId::from_parts(9, 9), Actor::Operator("test".to_owned()));
    world.state.restore(node(1), id, &actor, Timestamp::UNIX_EPOCH).unwrap();
    assert_eq!(world.state.violations(), vec![]);
    assert_eq!(ClusterState::decode(&world.state.encode(), world.state.format).unwrap(), world.state);
    let others: Vec<_> = world.state.present_nodes().map(|one| one.id).filter(|id| *id != node(1)).collect();
    for node in others {
        world.apply(Command::RemoveNode { node, unavailable: None }).unwrap();
    }
    world.misbehave.clear();
}

#[test]
fn a_restored_app_keeps_its_history_and_is_installed_nowhere() {
    for format in [Format(12), Format::NEWEST] {
        let mut world = World::in_format(format, 3, spec());
        complete(&mut world, &to("0.1.0"));
        let before = world.state.apps[&app()].clone();
        restore(&mut world);
        let after = &world.state.apps[&app()];
        assert_eq!((&after.current, &after.history), (&before.current, &before.history));
        assert_eq!(after.instances, BTreeMap::from([(node(1), Arc::default())]));
        assert_eq!(draft(&world, &to("0.2.0")).unwrap().steps[0].method, Method::First);
    }
}

#[test]
fn a_backup_from_any_moment_of_a_rollout_lets_the_next_one_run() {
    for failing in [None, Some("upgrade"), Some("commit")] {
        for ticks in 0.. {
            let mut world = World::settled(3, with_task());
            world.push("0.3.0", &[]);
            world.misbehave.extend(failing.map(|order| ((node(2), order), Misbehaviour::Fails)));
            let rollout = start(&mut world, &to("0.2.0"));
            let is_over = !(0..ticks).all(|_| world.tick(rollout));
            restore(&mut world);
            assert!(!world.rollout(rollout).needs_leader(), "{failing:?} after {ticks}");
            world.observe_all();
            complete(&mut world, &to("0.3.0"));
            if is_over {
                break;
            }
        }
    }
}

#[test]
fn a_rollout_that_was_rolling_back_does_not_stay_committed() {
    let mut world = World::settled(2, spec());
    let rollout = start(&mut world, &to("0.2.0"));
    world.run_until(rollout, |rollout| matches!(rollout.phase, Phase::Committing { decided: true }));
    let abort = Command::Abort { rollout, mode: AbortMode::Revert };
    world.apply(abort).unwrap();
    restore(&mut world);
    assert_eq!(world.state.apps[&app()].current.as_ref().unwrap().version, version("0.1.0"));
}

#[test]
fn a_secret_that_the_restored_node_cannot_decrypt_is_reported_as_not_set() {
    let mut spec = spec();
    spec.environment.insert("DB".to_owned(), "{{secret.KEPT}}{{secret.GONE}}".to_owned());
    let mut world = World::empty(2, spec);
    for (name, reader) in [("KEPT", 1), ("GONE", 2)] {
        let keys = [(node(reader), vec![1])].into();
        world.apply(Command::SetSecret { app: app(), name: name.to_owned(), value: vec![1], keys }).unwrap();
    }
    restore(&mut world);
    let unset = Rejection::SecretsNotSet { app: app(), names: vec!["GONE".to_owned()] };
    assert_eq!(draft(&world, &to("0.1.0")).unwrap_err(), unset);
}

/// Pushes a build of `source` from `commit`, and deploys it. Returns whether that ran the tasks.
fn deploy(world: &mut World, text: &str, source: &str, commit: &str) -> bool {
    let commit =
        Commit { id: commit.to_owned(), subject: String::new(), author: String::new(), is_dirty: false };
    let origin =
        Origin { built_as: version("1.0"), content: Digest::of(source.as_bytes()), commit: Some(commit) };
    let release = ReleaseRecord { origin: Some(Box::new(origin)), ..samples::pushed(text, &[]) };
    world.apply(Command::RegisterRelease { release, replaces: false }).unwrap();
    let runs_tasks = draft(world, &to(text)).unwrap().runs_tasks;
    complete(world, &to(text));
    runs_tasks
}

#[test]
fn a_rebuild_runs_the_tasks_only_if_the_lost_release_would() {
    let mut world = World::empty(1, with_task());
    assert!(deploy(&mut world, "1.0+a", "first", "a"));
    assert!(deploy(&mut world, "1.0+b", "second", "b"));
    restore(&mut world);
    world.observe_all();
    assert!(!deploy(&mut world, "1.0+b.2", "second", "b"), "it is the committed release");
    assert!(!deploy(&mut world, "1.0+a.2", "first", "a"), "that is a downgrade");
    assert!(deploy(&mut world, "1.0+b.2", "second", "b"), "forward again");
    assert!(deploy(&mut world, "1.0+c", "first", "c"), "a commit that reverts another is a new release");
    restore(&mut world);
    world.observe_all();
    assert!(!deploy(&mut world, "1.0+d", "first", "d"), "the commit changes no file");
}

#[test]
fn a_postponed_catch_up_is_proposed_again_and_holds_up_no_other_app() {
    let mut world = World::settled(1, spec());
    restore(&mut world);
    world.observe_all();
    let mut other = world.state.apps[&app()].clone();
    other.spec.name = "stock".parse().unwrap();
    world.state.apps.insert(other.spec.name.clone(), other);
    let (state, mut reconciler) = (Arc::new(world.state), Reconciler::default());
    let postpone_next = |seconds| {
        let now = Monotonic::default() + Duration::from_secs(seconds);
        let Next::Propose(Command::SavePlan { app, .. }) = reconciler.turn(&state, &world.silence, now)
        else {
            return None;
        };
        reconciler.postpone_catch_up(app.clone(), now);
        Some(app.to_string())
    };
    let proposed = [0, 0, 0, 10].map(postpone_next);
    assert_eq!(proposed.each_ref().map(Option::as_deref), [Some("shop"), Some("stock"), None, Some("shop")]);
}
