//! The domains and ports that apps claim, and maintenance.

use super::settings::{complete, draft};
use super::world::{AppSpec, World, app, parse, spec, version};
use relupd_core::ids::PlanId;
use relupd_core::rollout::plan::{self, Draft, Goal};
use relupd_core::state::Outcome;
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Proposal;
use relupd_core::words;

const SHOP: &str = "proxy = { domains = ['shop.example'], ports = [4001, 4002] }";
const SAME_DOMAIN: &str = "proxy = { domains = ['a.example', 'Shop.example.'], ports = [5001, 5002] }";

fn spec_of(name: &str, keys: &str) -> AppSpec {
    let text = format!("name = '{name}'\nroot = '/opt/{name}'\nrelease = 'shop'\n{keys}");
    parse(&(text + "\nenvironment.PORT = '{{app.port}}'")).unwrap()
}

fn direct() -> AppSpec {
    parse("name = 'shop'\nroot = '/opt/shop'").unwrap()
}

fn apply(world: &mut World, name: &str, keys: &str) -> Outcome {
    world.apply(Command::ApplyApp { spec: spec_of(name, keys) })
}

fn taken(by: &str) -> Rejection {
    Rejection::DomainTaken { app: by.parse().unwrap(), domain: Some("shop.example".to_owned()) }
}

fn save(world: &mut World, command: Command) -> PlanId {
    let Applied::Plan(plan) = world.apply(command).unwrap() else { panic!("no plan") };
    plan
}

fn running_spec(world: &World) -> AppSpec {
    let app = &world.state.apps[&app()];
    let spec = app.spec_with(app.current.as_ref().unwrap().settings);
    assert_eq!(spec.proxy.is_some(), spec.is_behind_proxy());
    spec
}

fn maintenance(on: bool) -> Command {
    Command::SetMaintenance { app: app(), on }
}

#[test]
fn a_domain_a_pair_of_ports_and_the_unclaimed_requests_belong_to_one_app() {
    let mut world = World::settled(1, spec_of("shop", SHOP));
    assert_eq!(apply(&mut world, "blog", SAME_DOMAIN), Err(taken("shop")));
    let listen = "listen = { address = '0.0.0.0:8080', by = 'socket', ports = [4002, 4003] }";
    for keys in ["proxy.ports = [4002, 4003]", listen] {
        assert_eq!(apply(&mut world, "blog", keys), Err(Rejection::SlotPortTaken { app: app(), port: 4002 }));
    }
    apply(&mut world, "blog", "proxy.ports = [5001, 5002]").unwrap();
    let rest = Rejection::DomainTaken { app: "blog".parse().unwrap(), domain: None };
    assert_eq!(apply(&mut world, "wiki", "proxy.ports = [6001, 6002]"), Err(rest));
    apply(&mut world, "shop", SHOP).unwrap();
}

#[test]
fn fixed_ports_and_those_of_two_direct_apps_may_be_equal() {
    let listen = "listen = { address = '0.0.0.0:8080', by = 'socket', ports = [4001, 4002] }";
    let mut world = World::settled(1, spec_of("shop", listen));
    apply(&mut world, "blog", listen).unwrap();
    for name in ["wiki", "docs"] {
        let keys = format!("proxy = {{ domains = ['{name}.example'], ports = [4000] }}");
        let spec = parse(&format!("name = '{name}'\nroot = '/opt/{name}'\n{keys}")).unwrap();
        world.apply(Command::ApplyApp { spec }).unwrap();
    }
}

#[test]
fn a_proposal_is_refused_when_it_is_saved_and_when_it_starts() {
    let mut world = World::settled(1, direct());
    let proposal = Proposal::of(spec_of("shop", SHOP));
    let supposed = world.state.supposing(&proposal).unwrap();
    let draft = plan::draft(&supposed, &app(), &Goal::Version(version("0.2.0"))).unwrap();
    let command = Draft { proposal: Some(proposal.into()), ..draft }.into_command();
    let plan = save(&mut world, command.clone());
    apply(&mut world, "blog", SAME_DOMAIN).unwrap();
    assert_eq!(world.apply(command), Err(taken("blog")));
    assert_eq!(world.start_plan(plan), Err(taken("blog")));
}

#[test]
fn a_domain_is_free_once_no_node_serves_it_and_then_no_rollback_takes_it_back() {
    let mut world = World::settled(2, spec_of("shop", SHOP));
    world.apply(Command::ApplyApp { spec: direct() }).unwrap();
    assert_eq!(apply(&mut world, "blog", SAME_DOMAIN), Err(taken("shop")));
    complete(&mut world, &Goal::Settings);
    let rollback = draft(&world, &Goal::PREVIOUS).unwrap().into_command();
    let plan = save(&mut world, rollback.clone());
    apply(&mut world, "blog", SAME_DOMAIN).unwrap();
    assert_eq!(world.apply(rollback), Err(taken("blog")));
    assert_eq!(world.start_plan(plan), Err(taken("blog")));
}

#[test]
fn new_domains_apply_immediately_and_stay_when_the_section_is_removed() {
    let mut world = World::settled(1, spec_of("shop", SHOP));
    let renamed = spec_of("shop", &SHOP.replace("shop.", "store."));
    world.apply(Command::ApplyApp { spec: renamed.clone() }).unwrap();
    assert_eq!(running_spec(&world).proxy, renamed.proxy);
    world.apply(Command::ApplyApp { spec: direct() }).unwrap();
    assert_eq!(running_spec(&world).proxy, renamed.proxy);
    apply(&mut world, "blog", SAME_DOMAIN).unwrap();
}

#[test]
fn a_rollback_undoes_adding_and_removing_the_proxy() {
    for (before, after) in [(direct(), spec_of("shop", SHOP)), (spec_of("shop", SHOP), direct())] {
        let mut world = World::settled(2, before.clone());
        world.apply(Command::ApplyApp { spec: after.clone() }).unwrap();
        complete(&mut world, &Goal::Settings);
        assert_eq!(running_spec(&world).proxy, after.proxy);
        complete(&mut world, &Goal::PREVIOUS);
        assert_eq!(running_spec(&world).proxy, before.proxy);
    }
}

#[test]
fn maintenance_is_recorded_once_and_stops_no_rollout() {
    let mut world = World::settled(2, spec_of("shop", SHOP));
    let plan = world.plan("0.2.0").unwrap();
    world.apply(maintenance(true)).unwrap();
    let (apps, events) = (world.state.apps.clone(), world.state.events.clone());
    assert_eq!(words::event(events.back().unwrap(), &world.state), "maintenance of app shop turned on");
    world.apply(maintenance(true)).unwrap();
    assert_eq!((&world.state.apps, &world.state.events), (&apps, &events));
    let rollout = world.start_plan(plan).unwrap();
    world.run(rollout);
    assert!(world.state.apps[&app()].maintenance.is_some());
    world.apply(maintenance(false)).unwrap();
    assert_eq!(world.state.apps[&app()].maintenance, None);
}

#[test]
fn maintenance_needs_the_proxy() {
    let mut world = World::settled(1, spec());
    assert_eq!(world.apply(maintenance(true)), Err(Rejection::NotBehindProxy(app())));
    world.apply(maintenance(false)).unwrap();
}
