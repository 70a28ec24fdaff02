//! The report of a run: figures with their bounds, and coverage. It also includes the deliberate bugs in
//! `node/sim/bugs`, and one rollout over a thousand nodes.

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
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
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
    let (caught, total) = (names.iter().filter(is_caught).count() as u64, names.len() as u64);
    vec![
        Figure::at_least("deliberate_bugs_caught", caught, total),
        Figure::at_least("deliberate_bugs_total", total, 30),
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
        Figure::exactly("thousand_node_completed", u64::from(phase == Some(Phase::Completed)), 1),
        Figure::exactly("thousand_node_violations", u64::from(broken.is_some()), 0),
        Figure::measured("thousand_node_virtual_s", world.now.as_secs_f64(), "s"),
        Figure::measured("thousand_node_raft_bytes_per_node", bytes / hosts as f64, "bytes"),
        Figure::measured("thousand_node_leader_cpu_s", world.leader_time.as_secs_f64(), "s"),
        Figure::measured("state_bytes_at_1000_nodes", state.encode().len() as f64, "bytes"),
        Figure::measured("apply_us_p99_at_1000_nodes", micros(applies.quantile(990)), "us"),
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

    /// The bugs that were caught, all bugs, and whether that passes.
    fn counts(figures: Vec<Figure>) -> (f64, f64, bool) {
        let mut report = RunReport::default();
        report.extend(figures);
        let value = |name| report.value(name).unwrap();
        (value("deliberate_bugs_caught"), value("deliberate_bugs_total"), report.observed())
    }

    #[test]
    fn a_bug_that_survives_or_was_never_run_counts_as_not_caught() {
        let names = ["bake-is-skipped", "hidden", "new"].map(str::to_owned).into();
        let results = "bake-is-skipped\tS6\tseed 1\nhidden\t-\tsurvives 300 seeds\ndeleted\tS1\tseed 1\n";
        assert_eq!(counts(count_bugs(&names, results)), (1.0, 3.0, false));
    }

    #[test]
    fn without_results_nothing_is_caught() {
        let figures =
            bug_figures(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/bugs")), Path::new("nowhere"));
        let (caught, total, passes) = counts(figures);
        assert!(total >= 30.0, "only {total} patches were found");
        assert_eq!((caught, passes), (0.0, false));
    }
}
