//! The report of a run: figures with their bounds, and coverage. It also includes the deliberate bugs in
//! `node/sim/bugs`, and one rollout over a thousand nodes.

use crate::coverage::Named as _;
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
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

#[derive(Debug, Serialize)]
pub struct SimReport {
    pub figures: Vec<Figure>,
    /// Group, name, and how often it was reached.
    pub reached: BTreeMap<&'static str, BTreeMap<&'static str, u64>>,
    pub never_reached: Vec<String>,
    pub unknown_changes: Vec<String>,
    /// For each seed that broke a promise, the command that replays it.
    pub broken: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Figure {
    pub name: &'static str,
    pub value: f64,
    pub unit: &'static str,
    /// `None` if the figure is only reported.
    pub bound: Option<String>,
    pub ok: bool,
}

impl Figure {
    pub fn at_least(name: &'static str, value: f64, unit: &'static str, least: f64) -> Self {
        Self { name, value, unit, bound: Some(format!(">= {least}")), ok: value >= least }
    }

    pub fn at_most(name: &'static str, value: f64, unit: &'static str, most: f64) -> Self {
        Self { name, value, unit, bound: Some(format!("<= {most}")), ok: value <= most }
    }

    pub fn reported(name: &'static str, value: f64, unit: &'static str) -> Self {
        Self { name, value, unit, bound: None, ok: true }
    }

    /// Whether it depends on the machine.
    pub fn is_speed(&self) -> bool {
        matches!(self.unit, "s" | "us" | "1/s")
    }
}

impl SimReport {
    pub fn new(summary: &RunSummary, figures: Vec<Figure>) -> Self {
        Self {
            figures,
            reached: summary.coverage.figures(),
            never_reached: summary.coverage.never_reached(),
            unknown_changes: summary.coverage.unknown_changes().iter().cloned().collect(),
            broken: summary.broken.keys().map(|seed| format!("relupd-sim --seed {seed}")).collect(),
        }
    }
}

/// Counts the deliberate bugs that were caught. `results` comes from `bugs/run.sh`: name, promise and seed of
/// one bug per line, with `-` as promise if the bug was not caught. Bugs without a result count as not
/// caught; results without a patch are ignored.
#[must_use]
pub fn bug_figures(patches: &Path, results: &Path) -> Vec<Figure> {
    let names = std::fs::read_dir(patches).into_iter().flatten().filter_map(|entry| {
        let path = entry.ok()?.path();
        let is_patch = path.extension().is_some_and(|extension| extension == "patch");
        is_patch.then(|| path.file_stem().map(|name| name.to_string_lossy().into_owned()))?
    });
    count_bugs(&names.collect(), &std::fs::read_to_string(results).unwrap_or_default())
}

fn count_bugs(names: &BTreeSet<String>, results: &str) -> Vec<Figure> {
    let lines = results.lines().filter_map(|line| {
        let mut fields = line.split('\t');
        Some((fields.next()?, fields.next()?))
    });
    let promises: BTreeMap<&str, &str> = lines.collect();
    let is_caught = |name: &&String| promises.get(name.as_str()).is_some_and(|promise| *promise != "-");
    let (caught, total) = (names.iter().filter(is_caught).count() as f64, names.len() as f64);
    vec![
        Figure::at_least("deliberate_bugs_caught", caught, "bugs", total),
        Figure::at_least("deliberate_bugs_total", total, "bugs", 30.0),
    ]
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
        Figure::at_most("thousand_node_rollout_s", wall.as_secs_f64(), "s", 60.0),
        Figure::at_least("thousand_node_completed", f64::from(phase == Some(Phase::Completed)), "", 1.0),
        Figure::at_most("thousand_node_violations", f64::from(u8::from(broken.is_some())), "", 0.0),
        Figure::reported("thousand_node_virtual_s", world.now.as_secs_f64(), "s"),
        Figure::reported("thousand_node_raft_bytes_per_node", bytes / hosts as f64, "bytes"),
        Figure::reported("thousand_node_leader_cpu_s", world.leader_time.as_secs_f64(), "s"),
        Figure::reported("state_bytes_at_1000_nodes", state.encode().len() as f64, "bytes"),
        Figure::reported("apply_us_p99_at_1000_nodes", micros(applies.quantile(990)), "us"),
        Figure::at_most("step_us_p99_at_1000_nodes", micros(world.wall_times.quantile(990)), "us", 5000.0),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_that_survives_or_was_never_run_counts_as_not_caught() {
        let names = ["bake-is-skipped", "hidden", "new"].map(str::to_owned).into();
        let results = "bake-is-skipped\tS6\tseed 1\nhidden\t-\tsurvives 300 seeds\ndeleted\tS1\tseed 1\n";
        let figures = count_bugs(&names, results);
        assert_eq!(figures.iter().map(|figure| figure.value).collect::<Vec<_>>(), [1.0, 3.0]);
        assert!(!figures[0].ok);
    }

    #[test]
    fn without_results_nothing_is_caught() {
        let figures =
            bug_figures(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/bugs")), Path::new("nowhere"));
        assert!(figures[1].ok, "{:?}", figures[1]);
        assert!(!figures[0].ok, "{:?}", figures[0]);
    }
}
