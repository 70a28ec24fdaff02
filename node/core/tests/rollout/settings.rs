//! Settings are planned, verified and rolled back like versions: a rollout moves from one revision to another.

use super::applying::instance;
use super::world::{
    AppSpec, FORMAT_1, MethodPolicy, Misbehaviour, World, app, methods, node, observation, revision, spec,
    version,
};
use relupd_core::driver::Method;
use relupd_core::format::{FactOrText, Format};
use relupd_core::ids::{NodeId, RolloutId, SettingsId};
use relupd_core::rollout::plan::{self, Draft, Goal};
use relupd_core::rollout::secrets::Undo;
use relupd_core::spec::{Listen, ListenBy, Overlap};
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::{AbortMode, Because, Phase};
use std::sync::Arc;
use std::time::Duration;

/// After all daemons were upgraded.
pub fn raise_format(world: &mut World, to: Format) {
    world.state.nodes.values_mut().for_each(|node| Arc::make_mut(node).reads = to);
    world.apply(Command::RaiseFormat { to }).unwrap();
}

pub fn draft(world: &World, goal: &Goal) -> Result<Draft, Rejection> {
    plan::draft(&world.state, &app(), goal)
}

pub fn start(world: &mut World, goal: &Goal) -> RolloutId {
    let command = draft(world, goal).unwrap().into_command();
    let Applied::Plan(plan) = world.apply(command).unwrap() else { panic!("no plan") };
    world.start_plan(plan).unwrap()
}

pub fn complete(world: &mut World, goal: &Goal) {
    let rollout = start(world, goal);
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
}

fn to(text: &str) -> Goal {
    Goal::Version(version(text))
}

fn with_port(port: &str) -> AppSpec {
    let mut spec = spec();
    spec.environment.insert("PORT".to_owned(), port.to_owned());
    spec
}

fn apply_port(world: &mut World, port: &str) {
    world.apply(Command::ApplyApp { spec: with_port(port) }).unwrap();
}

fn show(world: &World, revision: &RevisionId) -> String {
    let spec = world.state.apps[&app()].spec_with(revision.settings);
    format!("{} at port {}", revision.version, spec.environment["PORT"])
}

fn history(world: &World) -> Vec<String> {
    world.state.apps[&app()].history.iter().map(|past| show(world, &past.revision)).collect()
}

fn settled_revisions(world: &World) -> Vec<RevisionId> {
    world.state.apps[&app()].instances.values().map(|instance| instance.settled.clone().unwrap()).collect()
}

fn settled(world: &World) -> Vec<String> {
    settled_revisions(world).iter().map(|revision| show(world, revision)).collect()
}

fn nothing_to_do(text: &str) -> Result<Draft, Rejection> {
    Err(Rejection::NothingToDo { app: app(), version: version(text) })
}

fn nodes_and_reasons(draft: &Draft) -> Vec<(NodeId, Method, FactOrText<Because>)> {
    draft.steps.iter().map(|step| (step.node, step.method, step.because.clone())).collect()
}

fn changed(name: &str) -> FactOrText<Because> {
    FactOrText::Fact(Because::Settings { names: vec![name.to_owned()] })
}

#[test]
fn new_settings_restart_every_node_with_the_version_that_it_has() {
    let mut world = World::settled(3, with_port("80"));
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
    apply_port(&mut world, "81");
    assert_eq!(world.catch_up(), None, "settings wait for their plan");
    let planned = draft(&world, &Goal::Settings).unwrap();
    let restart = |number| (node(number), Method::Restart, changed("PORT"));
    assert_eq!(nodes_and_reasons(&planned), [restart(1), restart(2), restart(3)]);
    complete(&mut world, &Goal::Settings);
    assert_eq!(settled(&world), ["0.1.0 at port 81"; 3]);
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
}

#[test]
fn new_writable_paths_restart_the_app_until_a_rollout_has_deployed_them() {
    let mut spec = with_port("{{app.port}}");
    let address = "0.0.0.0:80".to_owned();
    spec.listen = Some(Box::new(Listen { address, by: ListenBy::Socket, ports: [4001, 4002] }));
    spec.upgrade.overlap = Some(Box::new(Overlap { drain: Duration::from_secs(5) }));
    let mut world = World::settled(1, spec.clone());
    spec.paths.writable.insert("data".to_owned());
    world.apply(Command::ApplyApp { spec }).unwrap();
    // Two instances of one release would share the directory whose links change.
    for (goal, method) in [(Goal::Settings, Method::Restart), (to("0.2.0"), Method::Overlap)] {
        let planned = draft(&world, &goal).unwrap();
        assert_eq!(nodes_and_reasons(&planned), [(node(1), method, changed("paths.writable"))]);
    }
    complete(&mut world, &Goal::Settings);
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
    assert_eq!(draft(&world, &to("0.2.0")).unwrap().steps[0].method, Method::Hot);
}

#[test]
fn a_restart_keeps_the_writable_paths_that_were_deployed() {
    let mut spec = spec();
    spec.paths.writable.insert("uploads".to_owned());
    let mut world = World::settled(1, spec.clone());
    let deployed = std::mem::take(&mut spec.paths);
    world.apply(Command::ApplyApp { spec }).unwrap();
    complete(&mut world, &Goal::Restart { only: None });
    let app = &world.state.apps[&app()];
    assert_eq!(app.settings[&app.current.as_ref().unwrap().settings].paths, deployed);
}

#[test]
fn writable_paths_that_were_applied_in_format_12_need_no_restart() {
    let (mut world, mut spec) = (World::in_format(Format(12), 1, spec()), spec());
    complete(&mut world, &to("0.1.0"));
    spec.paths.writable.insert("uploads".to_owned());
    world.apply(Command::ApplyApp { spec }).unwrap();
    raise_format(&mut world, Format::OLDEST_LIVE);
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
    assert_eq!(draft(&world, &to("0.2.0")).unwrap().steps[0].method, Method::Hot);
}

#[test]
fn version_and_settings_are_deployed_and_rolled_back_together() {
    let mut world = World::settled(3, with_port("80"));
    apply_port(&mut world, "81");
    world.misbehave.insert((node(2), "upgrade"), Misbehaviour::Fails);
    let rollout = world.start("0.2.0");
    let planned: Vec<Method> = world.rollout(rollout).plan.steps.iter().map(|step| step.method).collect();
    assert_eq!(planned, [Method::Restart; 3]);
    world.run(rollout);
    assert!(matches!(world.rollout(rollout).phase, Phase::Reverted { .. }));
    assert_eq!(settled(&world), ["0.1.0 at port 80"; 3]);
    assert_eq!(history(&world), ["0.1.0 at port 80"]);
    assert!(world.state.quarantine.is_empty(), "the port may be the cause");
    assert_eq!(world.state.apps[&app()].settings.len(), 1, "nothing refers to the others");
    world.misbehave.clear();
    complete(&mut world, &to("0.2.0"));
    assert_eq!(settled(&world), ["0.2.0 at port 81"; 3]);
}

#[test]
fn health_checks_keep_an_upgrade_hot_and_roll_back_with_their_revision() {
    let bake = Duration::from_secs(5);
    let mut world = World::settled(2, spec());
    let mut stricter = spec();
    stricter.health.healthy_after = 3;
    stricter.upgrade.bake = bake;
    world.apply(Command::ApplyApp { spec: stricter }).unwrap();
    for (goal, healthy_after) in [(to("0.2.0"), 3), (Goal::PREVIOUS, 1)] {
        let rollout = start(&mut world, &goal);
        let started = world.rollout(rollout);
        assert!(started.plan.steps.iter().all(|step| step.method == Method::Hot), "{goal:?}");
        assert_eq!((started.spec.health.healthy_after, started.spec.upgrade.bake), (healthy_after, bake));
        world.run(rollout);
    }
}

#[test]
fn a_policy_of_hot_upgrades_only_takes_new_settings_in_a_plan_of_their_own() {
    let hot = |port| {
        let mut spec = with_port(port);
        spec.upgrade.method = MethodPolicy::Hot;
        spec
    };
    let mut world = World::settled(2, hot("80"));
    world.apply(Command::ApplyApp { spec: hot("81") }).unwrap();
    let refused = draft(&world, &to("0.2.0")).unwrap_err();
    let names = vec!["PORT".to_owned()];
    assert_eq!(refused, Rejection::SettingsNeedRestart { app: app(), version: version("0.2.0"), names });
    assert!(relupd_core::chain(&refused).contains("roll out the settings of shop first"), "{refused}");
    complete(&mut world, &Goal::Settings);
    let plan = world.plan("0.2.0").unwrap();
    assert_eq!(methods(&world, plan), [Method::Hot; 2]);
}

#[test]
fn a_refused_hot_upgrade_names_the_changed_settings_or_says_that_they_are_unknown() {
    let text =
        |names| Rejection::SettingsNeedRestart { app: app(), version: version("0.2.0"), names }.to_string();
    assert!(text(vec!["PORT".to_owned()]).starts_with("changing PORT requires a restart"));
    assert!(
        text(Vec::new())
            .starts_with("the running settings are unknown, so applying the spec requires a restart")
    );
}

#[test]
fn a_restart_of_one_node_leaves_the_others_alone() {
    let mut world = World::settled(3, with_port("80"));
    let before = settled_revisions(&world);
    let restart = Goal::Restart { only: Some(node(2)) };
    let planned = draft(&world, &restart).unwrap();
    let ordered = FactOrText::Fact(Because::Ordered);
    assert_eq!(nodes_and_reasons(&planned), [(node(2), Method::Restart, ordered)]);
    complete(&mut world, &restart);
    let after = settled_revisions(&world);
    let is_same: Vec<bool> = before.iter().zip(&after).map(|(before, after)| before == after).collect();
    assert_eq!(is_same, [true, false, true]);
    assert_eq!(world.catch_up(), None);
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
    assert_eq!(history(&world), ["0.1.0 at port 80"], "a restart adds no rollback target");
}

#[test]
fn a_restart_keeps_the_settings_and_the_version() {
    let mut world = World::settled(3, with_port("80"));
    apply_port(&mut world, "81");
    complete(&mut world, &Goal::Restart { only: Some(node(2)) });
    assert_eq!(settled(&world), ["0.1.0 at port 80"; 3], "the port waits for its plan");
    assert_eq!(world.catch_up(), None);
    instance(&mut world, 3).settled = Some(revision("0.2.0"));
    instance(&mut world, 3).observed = Some(observation(Some(&revision("0.2.0"))));
    let planned = draft(&world, &Goal::Restart { only: None }).unwrap();
    let nodes: Vec<NodeId> = planned.steps.iter().map(|step| step.node).collect();
    assert_eq!(nodes, [node(1), node(2)], "n3 would get another version");
}

#[test]
fn a_restart_elsewhere_does_not_repeat_a_failed_catch_up() {
    let mut world = World::settled(2, spec());
    world.join(3);
    world.observe_all();
    world.misbehave.insert((node(3), "upgrade"), Misbehaviour::Fails);
    let rollout = world.catch_up().unwrap();
    world.run(rollout);
    complete(&mut world, &Goal::Restart { only: Some(node(1)) });
    assert_eq!(world.catch_up(), None);
}

#[test]
fn each_rollback_goes_one_revision_further_back() {
    let mut world = World::settled(2, with_port("80"));
    apply_port(&mut world, "81");
    complete(&mut world, &Goal::Settings);
    complete(&mut world, &to("0.2.0"));
    assert_eq!(history(&world), ["0.1.0 at port 80", "0.1.0 at port 81", "0.2.0 at port 81"]);
    for (port, left) in [("81", 2), ("80", 1)] {
        complete(&mut world, &Goal::PREVIOUS);
        assert_eq!(settled(&world), [format!("0.1.0 at port {port}"), format!("0.1.0 at port {port}")]);
        assert_eq!(history(&world).len(), left);
    }
    assert_eq!(draft(&world, &Goal::PREVIOUS), Err(Rejection::NoEarlierRevision { app: app() }));
    assert_eq!(world.catch_up(), None);
    complete(&mut world, &Goal::Settings);
    assert_eq!(settled(&world), ["0.1.0 at port 81"; 2], "the spec was not rolled back");
}

#[test]
fn a_rollback_to_a_selected_revision_undoes_all_later_ones() {
    let mut world = World::settled(2, with_port("80"));
    let first = world.state.apps[&app()].current.clone();
    apply_port(&mut world, "81");
    complete(&mut world, &Goal::Settings);
    complete(&mut world, &to("0.2.0"));
    complete(&mut world, &Goal::Earlier { to: first, undo: Undo::Revision });
    assert_eq!(settled(&world), ["0.1.0 at port 80"; 2]);
    assert_eq!(history(&world), ["0.1.0 at port 80"]);
}

#[test]
fn a_rollback_can_keep_the_running_settings() {
    let mut world = World::settled(2, with_port("80"));
    apply_port(&mut world, "81");
    complete(&mut world, &to("0.2.0"));
    apply_port(&mut world, "82");
    complete(&mut world, &Goal::Settings);
    apply_port(&mut world, "83");
    let goal = Goal::Earlier { to: None, undo: Undo::Release };

    complete(&mut world, &goal);
    assert_eq!(settled(&world), ["0.1.0 at port 82"; 2]);
    assert_eq!(history(&world), ["0.1.0 at port 80", "0.1.0 at port 82"]);
    assert_eq!(draft(&world, &goal), Err(Rejection::NoEarlierRevision { app: app() }));
    assert_eq!(world.catch_up(), None);
}

/// Fails on the first node.
fn quarantine(world: &mut World, text: &str) {
    world.misbehave.insert((node(1), "upgrade"), Misbehaviour::Fails);
    let rollout = world.start(text);
    world.run(rollout);
    world.misbehave.clear();
    assert!(matches!(world.plan(text), Err(Rejection::Quarantined { .. })));
}

#[test]
fn a_rollback_skips_quarantined_releases() {
    let mut world = World::settled(2, with_port("80"));
    world.push("0.3.0", &["0.2.0"]);
    complete(&mut world, &to("0.2.0"));
    complete(&mut world, &to("0.3.0"));
    quarantine(&mut world, "0.2.0");
    complete(&mut world, &Goal::PREVIOUS);
    assert_eq!(settled(&world), ["0.1.0 at port 80"; 2]);
    assert_eq!(history(&world), ["0.1.0 at port 80"]);
}

#[test]
fn a_rollback_skips_the_running_revision() {
    let mut world = World::settled(2, with_port("80"));
    apply_port(&mut world, "81");
    complete(&mut world, &to("0.2.0"));
    apply_port(&mut world, "80");
    complete(&mut world, &to("0.1.0"));
    quarantine(&mut world, "0.2.0");
    assert_eq!(draft(&world, &Goal::PREVIOUS), Err(Rejection::NoEarlierRevision { app: app() }));
}

#[test]
fn a_decided_revision_is_in_the_history_even_if_a_node_never_got_it() {
    let mut world = World::settled(2, with_port("80"));
    world.misbehave.insert((node(2), "commit"), Misbehaviour::Silent);
    let rollout = world.start("0.2.0");
    world.run_without(rollout, 2);
    assert!(matches!(world.rollout(rollout).phase, Phase::NeedsOperator { .. }));
    assert_eq!(history(&world), ["0.1.0 at port 80", "0.2.0 at port 80"]);
    let earlier = world.state.earlier_revisions(&world.state.apps[&app()]).next().unwrap();
    assert_eq!(show(&world, earlier), "0.1.0 at port 80");
}

#[test]
fn settings_that_have_changed_on_a_host_are_planned_for_that_host() {
    let mut world = World::settled(3, with_port("80"));
    let seen = Command::Observe {
        node: node(2),
        app: app(),
        observation: observation(Some(&settled_revisions(&world)[1])),
        healthy: Some(true),
        noted: None,
        differs: ["TOKEN".to_owned()].into(),
    };
    world.apply(seen).unwrap();
    assert_eq!(world.catch_up(), None);
    let planned = draft(&world, &Goal::Settings).unwrap();
    assert_eq!(nodes_and_reasons(&planned), [(node(2), Method::Restart, changed("TOKEN"))]);
    let plan = world.plan("0.2.0").unwrap();
    assert_eq!(methods(&world, plan), [Method::Hot, Method::Restart, Method::Hot]);
    complete(&mut world, &Goal::Settings);
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
    assert_eq!(world.catch_up(), None);
}

fn in_format_1() -> World {
    let versions = ["0.1.0"; 2].map(|text| Some(version(text)));
    let mut world = World::with_releases(FORMAT_1, with_port("80"), &versions);
    world.observe_all();
    world
}

#[test]
fn what_runs_when_the_format_is_raised_is_the_first_revision() {
    let mut world = in_format_1();
    raise_format(&mut world, Format::NEWEST);
    assert_eq!(history(&world), ["0.1.0 at port 80"]);
    assert_eq!(draft(&world, &Goal::Settings), nothing_to_do("0.1.0"));
    apply_port(&mut world, "81");
    complete(&mut world, &Goal::Settings);
    assert_eq!(settled(&world), ["0.1.0 at port 81"; 2]);
    complete(&mut world, &Goal::PREVIOUS);
    assert!(settled_revisions(&world).iter().all(|revision| revision.settings == SettingsId::UNNUMBERED));
    assert_eq!(settled(&world), ["0.1.0 at port 80"; 2]);
}

/// A new app on nodes that run 0.1.0 with these settings.
fn inheriting(settings: SettingsId) -> World {
    let mut world = World::empty(2, with_port("80"));
    report_leftovers(&mut world, settings);
    world
}

fn report_leftovers(world: &mut World, settings: SettingsId) {
    let left = revision("0.1.0").release().with(settings);
    for number in [1, 2] {
        let (observation, differs) = (observation(Some(&left)), Default::default());
        let (node, app, healthy) = (node(number), app(), Some(true));
        world.apply(Command::Observe { node, app, observation, healthy, noted: None, differs }).unwrap();
    }
}

#[test]
fn settings_that_an_earlier_app_left_on_the_nodes_are_replaced_by_a_restart() {
    let planned = |world: &World| -> Vec<Method> {
        draft(world, &to("0.2.0")).unwrap().steps.iter().map(|step| step.method).collect()
    };
    for left in [SettingsId::UNNUMBERED, SettingsId(40)] {
        let mut world = inheriting(left);
        assert_eq!(planned(&world), [Method::Restart; 2]);

        // A change of policy says nothing about what the VMs were started with.
        let mut spec = with_port("80");
        spec.upgrade.bake += Duration::from_secs(1);
        world.apply(Command::ApplyApp { spec }).unwrap();
        assert_eq!(planned(&world), [Method::Restart; 2]);
    }
}

#[test]
fn new_settings_do_not_get_a_number_that_an_earlier_cluster_left_on_the_nodes() {
    for left in [1, 2, u64::MAX].map(SettingsId) {
        let mut world = inheriting(left);
        apply_port(&mut world, "81");
        let rollout = start(&mut world, &to("0.1.0"));
        let target = world.rollout(rollout).plan.to.clone();
        assert_ne!(target.settings, left);
        assert_eq!(show(&world, &target), "0.1.0 at port 81");
    }
}

/// The methods of a second rollout, after the first one found its settings number on the nodes.
fn methods_after_a_refused_first_rollout(spec: AppSpec) -> Vec<Method> {
    let mut world = World::empty(2, spec);
    let rollout = start(&mut world, &to("0.2.0"));
    let number = world.rollout(rollout).plan.to.settings;
    report_leftovers(&mut world, number);
    world.apply(Command::Abort { rollout, mode: AbortMode::Revert }).unwrap();
    world.run(rollout);
    draft(&world, &to("0.2.0")).unwrap().steps.iter().map(|step| step.method).collect()
}

#[test]
fn a_first_rollout_that_finds_its_number_on_the_nodes_does_not_adopt_their_settings() {
    assert_eq!(methods_after_a_refused_first_rollout(with_port("81")), [Method::Restart; 2]);
}

#[test]
fn a_vm_with_the_settings_of_an_earlier_cluster_is_not_overlapped() {
    let mut spec = with_port("{{app.port}}");
    spec.listen = Some(Box::new(Listen {
        address: "0.0.0.0:80".to_owned(),
        by: ListenBy::Socket,
        ports: [4001, 4002],
    }));
    spec.upgrade.overlap = Some(Box::new(Overlap { drain: Duration::from_secs(5) }));
    assert_eq!(methods_after_a_refused_first_rollout(spec), [Method::Restart; 2]);
}
