//! Names, ports and certificates in an app's Erlang cluster, and how TLS affects a plan.

use super::world::{World, app, methods, node, spec, version};
use jiff::{SignedDuration, Timestamp};
use relupd_core::driver::Method;
use relupd_core::samples;
use relupd_core::spec::{AppSpec, DistributionMode, MethodPolicy};
use relupd_core::state::app::cluster::{AppCluster, AppCredentials};
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::Phase;

fn tls() -> AppSpec {
    let mut spec = spec();
    spec.distribution.mode = DistributionMode::Tls;
    spec
}

fn cluster(world: &World) -> &AppCluster {
    world.state.apps[&app()].cluster.as_ref().unwrap()
}

fn push(world: &mut World, text: &str, from: &str, ssl: &str) {
    let mut release = samples::pushed(text, &[from]);
    release.applications.push(format!("ssl-{ssl}"));
    world.apply(Command::RegisterRelease { release, replaces: false }).unwrap();
}

fn day(number: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * number)
}

fn under_tls() -> World {
    let mut world = World::settled(2, spec());
    world.apply(Command::ApplyApp { spec: tls() }).unwrap();
    assert_eq!(world.plan("0.2.0"), Err(Rejection::NoSsl { version: version("0.2.0") }));
    push(&mut world, "1.0", "0.1.0", "11");
    let rollout = world.start("1.0");
    assert_eq!(world.assess(rollout).decisions, [], "no node starts without its certificate");
    let credentials = AppCredentials { certificate: vec![1], sealed: vec![2], until: day(30) };
    let (number, credentials) =
        (cluster(&world).number, [1, 2].map(|one| (node(one), credentials.clone())).into());
    world.apply(Command::Certify { app: app(), number, authority: vec![3], credentials }).unwrap();
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
    world
}

#[test]
fn another_ssl_version_requires_a_restart() {
    let mut world = under_tls();
    for (text, ssl, method) in [("1.1", "11", Method::Hot), ("1.2", "12", Method::Restart)] {
        push(&mut world, text, "1.0", ssl);
        let plan = world.plan(text).unwrap();
        assert_eq!(methods(&world, plan), [method; 2]);
    }
    let mut spec = tls();
    spec.upgrade.method = MethodPolicy::Hot;
    world.apply(Command::ApplyApp { spec }).unwrap();
    assert_eq!(world.plan("1.2"), Err(Rejection::TlsNeedsRestart { library: "ssl".to_owned() }));
}

#[test]
fn a_new_node_is_certified_immediately_and_the_others_at_half_validity() {
    let mut world = under_tls();
    world.join(3);
    let due = |now| world.state.apps[&app()].to_certify(now).count();
    assert_eq!([due(day(14)), due(day(16))], [1, 3]);
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_replaced() {
    let world = under_tls();
    let due = |now| world.state.apps[&app()].to_certify(now).count();
    let before = |minutes| day(0) - SignedDuration::from_mins(minutes);
    assert_eq!([due(before(59)), due(before(61)), due(day(-20))], [0, 2, 2]);
}

#[test]
fn names_and_ports_are_unique_and_stay_while_they_are_used() {
    let mut named = tls();
    named.distribution.name = Some("db@localhost".to_owned());
    let refused = under_tls().apply(Command::ApplyApp { spec: named.clone() });
    assert!(matches!(refused, Err(Rejection::IdentitiesInUse { .. })));

    let mut world = World::settled(2, spec());
    let mut of_environment = tls();
    of_environment.environment.insert("ERL_FLAGS".to_owned(), "+S 2 -name own@{{node.address}}".to_owned());
    world.apply(Command::ApplyApp { spec: of_environment }).unwrap();
    let address = world.state.nodes[&node(1)].address.ip();
    assert_eq!(cluster(&world).identities[&node(1)].name, format!("own@{address}"));
    world.apply(Command::ApplyApp { spec: named }).unwrap();
    let names: Vec<_> = cluster(&world).identities.values().map(|identity| identity.name.as_str()).collect();
    assert_eq!(names, ["db@localhost", "db-2@localhost"]);

    let mut other = AppSpec { name: "blog".parse().unwrap(), root: "/opt/blog".to_owned(), ..tls() };
    world.apply(Command::ApplyApp { spec: other.clone() }).unwrap();
    assert_eq!(world.state.apps[&other.name].cluster.as_ref().unwrap().port, 7412);
    other.distribution.port = Some(7411);
    assert_eq!(
        world.apply(Command::ApplyApp { spec: other }),
        Err(Rejection::PortTaken { port: 7411, app: app() })
    );
}
