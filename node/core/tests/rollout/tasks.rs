//! Tasks run during an upgrade to another release, and secrets are kept as long as their revisions.

use super::settings::{complete, draft, raise_format, start};
use super::world::{AppSpec, FORMAT_1, World, app, node, spec, version};
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_core::rollout::Waiting;
use relupd_core::rollout::plan::Goal;
use relupd_core::spec::{IfUnknown, Task};
use relupd_core::state::command::{Command, Report};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::task::{Printed, TaskEnd, TaskReport};
use relupd_core::state::rollout::{AbortMode, Phase, Step};
use relupd_core::state::secret::SealedFor;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

fn to(text: &str) -> Goal {
    Goal::Version(version(text))
}

fn with_task() -> AppSpec {
    let run = vec!["bin/shop".to_owned(), "migrate".to_owned()];
    let mut spec = spec();
    spec.programs.tasks = vec![Task { name: "migrate".to_owned(), run, if_unknown: IfUnknown::Ask }];
    spec
}

fn runs_tasks(world: &World, version: &str) -> bool {
    draft(world, &to(version)).unwrap().runs_tasks
}

#[test]
fn tasks_run_only_when_moving_forward_to_another_release() {
    let mut world = World::empty(2, with_task());
    assert!(runs_tasks(&world, "0.1.0"), "its first version needs a database, too");
    for version in ["0.1.0", "0.2.0"] {
        let rollout = start(&mut world, &to(version));
        world.run(rollout);
        let rollout = world.rollout(rollout);
        assert_eq!((&rollout.phase, rollout.tasks.len()), (&Phase::Completed, 1));
    }
    world.push("0.3.0", &[]);
    assert!(!runs_tasks(&world, "0.1.0"), "that is a downgrade");
    assert!(runs_tasks(&world, "0.3.0"));
    // Earlier releases are remembered for longer than the revisions in the history.
    for port in 0..25 {
        let mut spec = with_task();
        spec.environment.insert("PORT".to_owned(), port.to_string());
        world.apply(Command::ApplyApp { spec }).unwrap();
        assert!(!draft(&world, &Goal::Settings).unwrap().runs_tasks);
        complete(&mut world, &Goal::Settings);
    }
    assert!(!runs_tasks(&world, "0.1.0"));
    complete(&mut world, &to("0.1.0"));
    assert!(runs_tasks(&world, "0.2.0"), "forward again");
}

#[test]
fn returning_to_a_release_from_before_the_format_was_raised_runs_no_tasks() {
    let running = Some(version("0.2.0"));
    let mut world = World::with_releases(FORMAT_1, spec(), &[running.clone(), running]);
    world.push("0.3.0", &[]);
    let releases = Arc::make_mut(&mut world.state.releases).values_mut().flat_map(BTreeMap::values_mut);
    for (release, seconds) in releases.zip(1..) {
        Arc::make_mut(release).pushed_at += Duration::from_secs(seconds);
    }
    raise_format(&mut world, Format::NEWEST);
    world.apply(Command::ApplyApp { spec: with_task() }).unwrap();
    assert!(!runs_tasks(&world, "0.1.0"));
    assert!(runs_tasks(&world, "0.3.0"), "it was pushed and has never run");
}

fn set_secret(world: &mut World, value: u8, nodes: &[u64]) {
    let keys = nodes.iter().map(|number| (node(*number), vec![value])).collect();
    let (app, name) = (app(), "PASSWORD".to_owned());
    world.apply(Command::SetSecret { app, name, value: vec![value], keys }).unwrap();
}

/// The values of the secret that the cluster still has.
fn kept(world: &World) -> Vec<u8> {
    let versions = world.state.apps[&app()].secrets.get("PASSWORD").into_iter().flatten();
    versions.map(|(_, secret)| secret.value[0]).collect()
}

#[test]
fn a_secret_stays_for_as_long_as_a_revision_needs_it() {
    let mut spec = spec();
    spec.environment.insert("DB".to_owned(), "db://{{secret.PASSWORD}}@db".to_owned());
    let mut world = World::empty(2, spec.clone());
    let unset = Rejection::SecretsNotSet { app: app(), names: vec!["PASSWORD".to_owned()] };
    assert_eq!(draft(&world, &to("0.1.0")).unwrap_err(), unset);
    for value in [1, 2, 3] {
        set_secret(&mut world, value, &[1, 2]);
    }
    assert_eq!(kept(&world), [3], "nothing has run with the others");
    complete(&mut world, &to("0.1.0"));
    set_secret(&mut world, 4, &[1, 2]);
    complete(&mut world, &Goal::Settings);
    assert_eq!(kept(&world), [3, 4]);
    complete(&mut world, &Goal::PREVIOUS);
    assert_eq!(world.state.apps[&app()].history.len(), 1);
    assert_eq!(kept(&world), [3, 4], "the spec still has the new one");

    let remove = || Command::RemoveSecret { app: app(), name: "PASSWORD".to_owned() };
    assert!(matches!(world.apply(remove()), Err(Rejection::SecretInUse { .. })));
    spec.environment.clear();
    world.apply(Command::ApplyApp { spec }).unwrap();
    world.apply(remove()).unwrap();
    assert_eq!(kept(&world), [3], "the running revision uses it");
    assert!(matches!(world.apply(remove()), Err(Rejection::NoSuchSecret { .. })));
}

#[test]
fn a_node_that_joins_waits_for_the_secrets() {
    let mut spec = spec();
    spec.environment.insert("DB".to_owned(), "{{secret.PASSWORD}}".to_owned());
    let mut world = World::empty(1, spec);
    set_secret(&mut world, 1, &[1]);
    complete(&mut world, &to("0.1.0"));
    world.join(2);
    world.observe_all();
    let rollout = world.catch_up().expect("the new node lacks the app");
    world.run_until(rollout, |_| false);
    assert_eq!(world.assess(rollout).waiting, [Waiting::Secrets { node: node(2) }]);
    let seal = |to: NodeId, version| {
        let sealed = vec![SealedFor { node: to, name: "PASSWORD".to_owned(), version, key: vec![1] }];
        Command::SealSecrets { app: app(), sealed }
    };
    let versions = world.state.apps[&app()].secrets["PASSWORD"].keys().copied().collect::<Vec<_>>();
    world.apply(seal(node(2), versions[0])).unwrap();
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
}

#[test]
fn an_operator_repeats_or_accepts_a_task_whose_result_is_unknown() {
    let mut world = World::empty(1, with_task());
    let rollout = start(&mut world, &to("0.1.0"));
    for again in [true, false] {
        world.run_until(rollout, |rollout| rollout.tasks.iter().any(|run| run.end.is_none()));
        let task = world.rollout(rollout).tasks[0].id;
        let settle = Command::SettleTask { rollout, task, again };
        assert_eq!(world.apply(settle.clone()), Err(Rejection::NoOpenTask { rollout }), "it still runs");
        let (printed, end) = (Printed::default(), Some(TaskEnd::Unknown));
        world
            .apply(Command::ReportTask(TaskReport { node: node(1), app: app(), id: task, printed, end }))
            .unwrap();
        world.apply(settle).unwrap();
    }
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
}

#[test]
fn a_task_waits_until_that_of_an_aborted_rollout_has_ended() {
    let mut world = World::empty(1, with_task());
    let aborted = start(&mut world, &to("0.1.0"));
    world.run_until(aborted, |rollout| !rollout.tasks.is_empty());
    let id = world.rollout(aborted).tasks[0].id;
    world.apply(Command::Abort { rollout: aborted, mode: AbortMode::Revert }).unwrap();
    world.run_until(aborted, |rollout| rollout.phase.is_terminal());

    let next = start(&mut world, &to("0.1.0"));
    world.run_until(next, |rollout| matches!(rollout.nodes[&node(1)].step, Step::Preparing { .. }));
    // Report directly, because the node of `World` would also end the task.
    let order = world.state.apps[&app()].instances[&node(1)].assignment.clone().unwrap();
    let report = Report::Prepared { method: order.method, checks: Vec::new() };
    world.apply(Command::Report { node: node(1), app: app(), generation: order.generation, report }).unwrap();
    let assessment = world.assess(next);
    assert_eq!(assessment.waiting, [Waiting::EarlierTask { node: node(1), rollout: aborted }]);
    assert!(assessment.decisions.is_empty());

    let end = Some(TaskEnd::Failed { reason: "it was killed".to_owned() });
    let report = TaskReport { node: node(1), app: app(), id, printed: Printed::default(), end };
    world.apply(Command::ReportTask(report)).unwrap();
    world.run_until(next, |rollout| !rollout.tasks.is_empty());
}
