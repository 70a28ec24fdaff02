//! Secrets only move forward: a rollback keeps those that run, and a restart applies those that are pending.

use super::settings::{complete, draft};
use super::world::{AppSpec, Misbehaviour, World, app, node, spec, version};
use relupd_core::format::Format;
use relupd_core::rollout::plan::Goal;
use relupd_core::rollout::secrets::{self, Undo};
use relupd_core::state::command::{Applied, Command};
use std::collections::BTreeMap;

/// Returns the version of the new value.
fn set_key(world: &mut World) -> u64 {
    let keys = BTreeMap::from_iter(world.state.nodes.keys().map(|node| (*node, vec![1])));
    world.apply(Command::SetSecret { app: app(), name: "KEY".to_owned(), value: vec![1], keys }).unwrap();
    world.state.apps[&app()].spec.secrets["KEY"]
}

fn apply(world: &mut World, variables: &[(&str, &str)]) {
    let environment =
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    world.apply(Command::ApplyApp { spec: AppSpec { environment, ..spec() } }).unwrap();
}

const KEY: (&str, &str) = ("KEY", "{{secret.KEY}}");

/// Runs 0.1.0 with the first value of the secret, whose version it returns.
fn with_key(format: Format) -> (World, u64) {
    let mut world = World::in_format(format, 2, spec());
    let first = set_key(&mut world);
    apply(&mut world, &[KEY]);
    complete(&mut world, &Goal::Version(version("0.1.0")));
    (world, first)
}

/// The release, the version of the secret, and the value of `MODE`.
fn running(world: &World) -> (String, u64, Option<String>) {
    let app = &world.state.apps[&app()];
    let current = app.current.as_ref().unwrap();
    let spec = app.spec_with(current.settings);
    (current.version.to_string(), spec.secrets["KEY"], spec.environment.get("MODE").cloned())
}

#[test]
fn a_rollback_keeps_the_running_secret_and_a_second_step_restores_the_earlier_one() {
    let (mut world, leaked) = with_key(Format::NEWEST);
    let replaced = set_key(&mut world);
    apply(&mut world, &[KEY, ("MODE", "new")]);
    complete(&mut world, &Goal::Version(version("0.2.0")));
    set_key(&mut world);
    let earlier = world.state.apps[&app()].history[0].revision.clone();
    let command = draft(&world, &Goal::PREVIOUS).unwrap().into_command();
    let Ok(Applied::Plan(plan)) = world.apply(command) else { panic!("no plan") };
    let kept = secrets::kept_from(&world.state.apps[&app()], &world.state.plans[&plan].to);
    assert_eq!(kept, Some((&earlier, vec!["KEY".to_owned()])));

    complete(&mut world, &Goal::PREVIOUS);
    assert_eq!(running(&world), ("0.1.0".to_owned(), replaced, None));
    assert!(draft(&world, &Goal::PREVIOUS).is_err(), "nothing is left but the leaked value");
    complete(&mut world, &Goal::Earlier { to: Some(earlier), undo: Undo::Revision });
    assert_eq!(running(&world), ("0.1.0".to_owned(), leaked, None));
}

#[test]
fn a_rollback_keeps_the_secret_in_the_previous_format_if_no_other_setting_changed() {
    let (mut world, _) = with_key(Format::OLDEST_LIVE);
    let replaced = set_key(&mut world);
    complete(&mut world, &Goal::Version(version("0.2.0")));
    complete(&mut world, &Goal::PREVIOUS);
    assert_eq!(running(&world), ("0.1.0".to_owned(), replaced, None));
}

#[test]
fn a_rollback_gets_the_last_value_of_a_secret_that_was_removed() {
    let (mut world, _) = with_key(Format::NEWEST);
    let earlier = world.state.apps[&app()].current.clone();
    let replaced = set_key(&mut world);
    complete(&mut world, &Goal::Settings);
    apply(&mut world, &[]);
    complete(&mut world, &Goal::Version(version("0.2.0")));
    world.apply(Command::RemoveSecret { app: app(), name: "KEY".to_owned() }).unwrap();
    complete(&mut world, &Goal::Earlier { to: earlier, undo: Undo::Revision });
    assert_eq!(running(&world), ("0.1.0".to_owned(), replaced, None));
}

#[test]
fn a_rollback_restores_secrets_if_asked_to_or_if_nothing_else_changed() {
    let with_secrets = Goal::Earlier { to: None, undo: Undo::RevisionAndSecrets };
    for (deploy, rollback) in
        [(Goal::Version(version("0.2.0")), with_secrets), (Goal::Settings, Goal::PREVIOUS)]
    {
        let (mut world, first) = with_key(Format::NEWEST);
        set_key(&mut world);
        complete(&mut world, &deploy);
        complete(&mut world, &rollback);
        assert_eq!(running(&world), ("0.1.0".to_owned(), first, None));
    }
}

#[test]
fn only_a_restart_with_secrets_applies_them_and_it_applies_nothing_else() {
    let (mut world, first) = with_key(Format::NEWEST);
    let replaced = set_key(&mut world);
    apply(&mut world, &[KEY, ("MODE", "new")]);
    for only in [None, Some(node(1))] {
        complete(&mut world, &Goal::Restart { only });
        assert_eq!(running(&world).1, first);
    }
    complete(&mut world, &Goal::RestartWithSecrets);
    assert_eq!(running(&world), ("0.1.0".to_owned(), replaced, None));
}

#[test]
fn a_restart_that_fails_with_a_new_secret_returns_to_the_old_one() {
    let (mut world, first) = with_key(Format::NEWEST);
    set_key(&mut world);
    let command = draft(&world, &Goal::RestartWithSecrets).unwrap().into_command();
    let Ok(Applied::Plan(plan)) = world.apply(command) else { panic!("no plan") };
    let rollout = world.start_plan(plan).unwrap();
    world.misbehave.insert((node(1), "upgrade"), Misbehaviour::Fails);
    world.run(rollout);
    assert_eq!(running(&world).1, first);
    assert!(world.state.quarantine.is_empty());
    assert_eq!(secrets::pending(&world.state.apps[&app()]).len(), 1);
}
