//! What a raise of the format does to the five keys whose defaults changed with format 13.

use super::proposals::propose;
use super::settings::raise_format;
use super::world::{AppSpec, World, app, version};
use relupd_core::format::Format;
use relupd_core::spec::{ExplicitRefusals, parse, to_toml};
use relupd_core::state::command::Command;
use relupd_core::state::rollout::Phase;

const OLD_DEFAULTS: &str = "already_unhealthy = 'refuse'\nunreachable = 'refuse'\nold_code = 'wait'\n\
                            gates = { http_5xx = 'warn', latency = 'warn' }";

/// What a daemon stores for this text from format 13 on.
pub fn stored(text: &str) -> AppSpec {
    let mut spec = parse(text).unwrap();
    spec.upgrade.explicit = ExplicitRefusals::in_text(text);
    spec
}

fn with(upgrade: &str) -> AppSpec {
    stored(&format!("name = 'shop'\nroot = '/opt/shop'\n[upgrade]\n{upgrade}"))
}

fn world(format: Format, upgrade: &str) -> World {
    World::with_releases(format, with(upgrade), &[Some(version("0.1.0")), Some(version("0.1.0"))])
}

#[test]
fn a_raise_past_format_13_keeps_the_old_defaults_until_the_spec_is_applied() {
    for format in [Format(1), Format(11), Format(12)] {
        let mut world = world(format, "");
        raise_format(&mut world, Format::OLDEST_LIVE);
        let kept = &world.state.apps[&app()].spec;
        assert_eq!(*kept, with(OLD_DEFAULTS), "from format {format}");
        assert_eq!(stored(&to_toml(kept)), *kept);

        world.apply(Command::ApplyApp { spec: with("") }).unwrap();
        assert_eq!(world.state.apps[&app()].spec, with(""));
    }
}

#[test]
fn a_raise_keeps_other_values_of_those_keys() {
    let others = "already_unhealthy = 'skip'\nunreachable = 'skip'\nold_code = 'kill'\n\
                  gates = { http_5xx = 'fail', latency = 'ignore', min_requests = 7 }";
    let mut world = world(Format(12), others);
    raise_format(&mut world, Format::OLDEST_LIVE);
    assert_eq!(world.state.apps[&app()].spec, with(others));
}

#[test]
fn a_raise_to_or_from_format_13_changes_no_spec() {
    let mut world = world(Format(12), "");
    for format in [Format(13), Format(14)] {
        raise_format(&mut world, format);
        assert_eq!(world.state.apps[&app()].spec, with(""));
    }
}

#[test]
fn a_running_rollout_keeps_the_old_defaults() {
    let mut world = world(Format(12), "");
    let rollout = world.start("0.2.0");
    raise_format(&mut world, Format::OLDEST_LIVE);
    assert_eq!(world.rollout(rollout).spec, with(OLD_DEFAULTS));
    world.run(rollout);
    assert_eq!(world.rollout(rollout).phase, Phase::Completed);
}

#[test]
fn a_deploy_that_was_planned_before_the_raise_keeps_the_old_defaults() {
    let mut world = world(Format(12), "");
    let plan = propose(&mut world, &with(""), None).unwrap();
    raise_format(&mut world, Format::OLDEST_LIVE);
    world.start_plan(plan).unwrap();
    assert_eq!(world.state.apps[&app()].spec, with(OLD_DEFAULTS));
}
