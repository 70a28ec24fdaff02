//! Plans that bring their own spec, and secrets that are set before their app.

use super::world::{Misbehaviour, World, node, release, spec, version};
use relupd_core::ids::PlanId;
use relupd_core::rollout::plan::{self, Draft, Goal};
use relupd_core::spec::{AppSpec, MethodPolicy};
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Proposal;
use std::collections::BTreeMap;

pub fn propose(world: &mut World, spec: &AppSpec, method: Option<MethodPolicy>) -> Result<PlanId, Rejection> {
    save(world, Proposal { method, ..Proposal::of(spec.clone()) })
}

fn save(world: &mut World, proposal: Proposal) -> Result<PlanId, Rejection> {
    let supposed = world.state.supposing(&proposal)?;
    let draft = plan::draft(&supposed, &proposal.spec.name, &Goal::Version(version("0.2.0")))?;
    match world.apply(Draft { proposal: Some(proposal.into()), ..draft }.into_command())? {
        Applied::Plan(id) => Ok(id),
        other => panic!("{other:?}"),
    }
}

/// An app that does not exist yet, and needs a secret.
fn second() -> AppSpec {
    let environment = [("KEY".to_owned(), "{{secret.KEY}}".to_owned())].into();
    AppSpec { name: "second".parse().unwrap(), root: "/opt/second".to_owned(), environment, ..spec() }
}

fn set_secret() -> Command {
    Command::SetSecret { app: second().name, name: "KEY".to_owned(), value: vec![1], keys: BTreeMap::new() }
}

#[test]
fn a_proposed_spec_is_applied_when_its_plan_starts_and_its_method_never() {
    let (mut world, proposed) = (World::settled(2, spec()), AppSpec { keep: Some(1), ..spec() });
    let before = world.state.apps.clone();
    let plan = propose(&mut world, &proposed, Some(MethodPolicy::Restart)).unwrap();
    assert_eq!(world.state.apps, before);
    let rollout = world.start_plan(plan).unwrap();
    assert_eq!(world.state.apps[&proposed.name].spec, proposed);
    assert_eq!(world.rollout(rollout).spec.upgrade.method, MethodPolicy::Restart);
    world.run(rollout);
    assert_eq!(world.state.apps[&proposed.name].current.as_ref().unwrap().version, version("0.2.0"));
}

#[test]
fn a_stale_proposal_changes_nothing() {
    let mut world = World::settled(2, spec());
    let plan = propose(&mut world, &AppSpec { keep: Some(3), ..spec() }, None).unwrap();
    world.apply(Command::ApplyApp { spec: AppSpec { keep: Some(4), ..spec() } }).unwrap();
    world.apply(set_secret()).unwrap();
    let of_new_app = propose(&mut world, &second(), None).unwrap();
    world.apply(Command::RemoveSecret { app: second().name, name: "KEY".to_owned() }).unwrap();
    let before = world.state.apps.clone();
    for plan in [plan, of_new_app] {
        assert!(matches!(world.start_plan(plan), Err(Rejection::StalePlan { .. })));
    }
    assert!(world.state.apps == before && world.state.early_secrets.is_empty());
}

#[test]
fn a_new_app_takes_over_the_secrets_that_were_set_before_it() {
    let mut world = World::settled(1, spec());
    assert!(matches!(propose(&mut world, &second(), None), Err(Rejection::SecretsNotSet { .. })));
    world.apply(set_secret()).unwrap();
    let plan = propose(&mut world, &second(), None).unwrap();
    world.start_plan(plan).unwrap();
    let app = &world.state.apps[&second().name];
    assert!(
        app.unset_secrets().is_empty()
            && app.secrets.contains_key("KEY")
            && world.state.early_secrets.is_empty()
    );
}

#[test]
fn a_quarantine_is_lifted_when_the_plan_starts() {
    let mut world = World::empty(1, spec());
    let first = world.start("0.1.0");
    world.run(first);
    world.misbehave.insert((node(1), "upgrade"), Misbehaviour::Fails);
    let failing = world.start("0.2.0");
    world.run(failing);
    assert!(matches!(propose(&mut world, &spec(), None), Err(Rejection::Quarantined { .. })));
    let lifts = Some(release("0.2.0").manifest);
    let plan = save(&mut world, Proposal { lifts, ..Proposal::of(spec()) });
    assert_eq!(world.state.quarantine.len(), 1);
    world.start_plan(plan.unwrap()).unwrap();
    assert!(world.state.quarantine.is_empty());
}
