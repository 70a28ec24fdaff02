//! The report of a run: figures with their bounds, and coverage. It also includes one rollout over a thousand nodes.

use crate::coverage::Named as _;
use crate::figures::{Figure, RunReport};
use crate::genesis::{self, Shape, VERSIONS};
use crate::host::ReleaseOdds;
use crate::intervention::{Intervention, OperatorOrder};
use crate::random::Random;
use crate::run::RunSummary;
use crate::schedule::{Schedule, ScheduleEntry};
use crate::trace::{Trace, WallTimes};
use crate::world::World;
use relupd_core::format::Format;
use relupd_core::rollout::plan::Goal;
use relupd_core::spec::{AlreadyUnhealthy, Permanent, Promote};
use relupd_core::state::rollout::Phase;
use relupd_raft::Options;
use relupd_sys::clock::monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// Notes how often each name was reached, what was not, and the command that replays each seed that broke a promise.
pub fn note_coverage(report: &mut RunReport, summary: &RunSummary) {
    for (group, counts) in summary.coverage.figures() {
        let counts = Vec::from_iter(counts.iter().map(|(name, count)| format!("{name} {count}")));
        report.note(format!("reached {group}: {}", counts.join(", ")));
    }
    report.failures("never reached", &summary.coverage.never_reached());
    report
        .failures("unlisted transition", &Vec::from_iter(summary.coverage.unknown_changes().iter().cloned()));
    let replays = Vec::from_iter(summary.broken.keys().map(|seed| format!("relupd-sim --seed {seed}")));
    report.failures("broken", &replays);
}

/// Measures one rollout over this many nodes, seven of which vote, without faults. The promises are checked
/// as usual, but replicas are not compared, because they share their states.
pub fn thousand_node_figures(hosts: usize) -> Vec<Figure> {
    let began = monotonic();
    let mut world = World::new(1, thousand_node_shape(hosts), one_rollout(), Trace::default());
    world.wall_times = WallTimes { times: Some(Vec::new()) };
    world.raft_bytes = Some(0);
    let deadline = Duration::from_secs(4 * 3600);
    let ended = |world: &World| {
        let state = world.newest_state();
        state.rollouts.values().next().map(|rollout| rollout.phase.clone()).filter(Phase::is_terminal)
    };
    let mut phase = None;
    let mut printed = began;
    while phase.is_none() && world.witness.broken.is_none() && world.now < deadline && world.step() {
        if world.events.is_multiple_of(1024) {
            phase = ended(&world);
            if monotonic().since(printed) > Duration::from_secs(5) {
                printed = monotonic();
                print_progress(&world);
            }
        }
    }
    let wall = monotonic().since(began);
    let broken = world.witness.broken.take();
    if let Some(broken) = &broken {
        eprintln!("a thousand nodes: {}: {}", broken.promise, broken.detail);
    }
    let state = world.newest_state();
    let applies = world.settings.shared.as_ref().map(|shared| shared.apply_times());
    let applies = WallTimes { times: applies };
    let micros = |duration: Duration| duration.as_secs_f64() * 1e6;
    let bytes = world.raft_bytes.unwrap_or_default() as f64;
    vec![
        Figure::measured("thousand_node_rollout_s", wall.as_secs_f64(), "s"),
        Figure::exactly("thousand_node_completed", u64::from(phase == Some(Phase::Completed)), 1),
        Figure::exactly("thousand_node_violations", u64::from(broken.is_some()), 0),
        Figure::measured("thousand_node_virtual_s", world.now.as_secs_f64(), "s"),
        Figure::measured("thousand_node_raft_bytes_per_node", bytes / hosts as f64, "bytes"),
        Figure::measured("thousand_node_leader_cpu_s", world.leader_time.as_secs_f64(), "s"),
        Figure::measured("state_bytes_at_1000_nodes", state.encode().len() as f64, "bytes"),
        Figure::measured("apply_us_p99_at_1000_nodes", micros(applies.quantile(990)), "us"),
        Figure::measured("step_us_p99_at_1000_nodes", micros(world.wall_times.quantile(990)), "us"),
    ]
}

/// The thousand-node run is slow enough to need progress output.
fn print_progress(world: &World) {
    let state = world.newest_state();
    let Some(rollout) = state.rollouts.values().next() else { return };
    let mut steps: BTreeMap<&str, usize> = BTreeMap::new();
    for node in rollout.nodes.values() {
        *steps.entry(node.step.name()).or_default() += 1;
    }
    eprintln!("{:?} simulated, {} events, {}: {steps:?}", world.now, world.events, rollout.phase.name());
}

fn thousand_node_shape(hosts: usize) -> Shape {
    let mut app = genesis::spec("shop", &mut Random::new(1, "a thousand"));
    app.health.interval = Duration::from_secs(5);
    app.health.start_grace = Duration::ZERO;
    let upgrade = &mut app.upgrade;
    upgrade.canary = 1;
    upgrade.promote = Promote::Auto;
    upgrade.max_in_flight = 10;
    // A hundred bakes run in sequence, and nothing but heartbeats happens during them.
    upgrade.bake = Duration::from_secs(1);
    upgrade.permanent = Permanent::AtEnd;
    upgrade.already_unhealthy = AlreadyUnhealthy::Count;
    upgrade.max_unavailable = 10;
    upgrade.progress_deadline = Duration::from_secs(300);
    upgrade.rollout_deadline = Duration::from_secs(24 * 3600);
    Shape {
        format: Format::NEWEST,
        hosts,
        voters: 7,
        apps: vec![app],
        odds: ReleaseOdds::NONE,
        harmful: 0,
        options: Options {
            tick: Duration::from_millis(500),
            election_ticks: 10,
            heartbeat_ticks: 2,
            ..Options::default()
        },
        shares_states: true,
    }
}

fn one_rollout() -> Schedule {
    let roll = OperatorOrder::Roll {
        app: "shop".parse().expect("an app"),
        goal: Goal::Version(genesis::version(VERSIONS[1])),
        start_after: Duration::from_millis(20),
    };
    let entries =
        vec![ScheduleEntry { at: Duration::from_secs(30), intervention: Intervention::Order(roll) }];
    Schedule { entries, faults_end_at: Duration::from_secs(100_000) }
}
