//! Runs one seed or a range of seeds. [`shrink`] minimizes the schedule of a seed that breaks a promise.

use crate::coverage::Coverage;
use crate::genesis::Shape;
use crate::outages;
use crate::promises::Violation;
use crate::rare_cases::RareCase;
use crate::schedule::Schedule;
use crate::trace::{EntryLog, Trace};
use crate::world::World;
use relupd_core::format::Format;
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// After the last fault, everything must settle within this time. It covers a rollout's deadline, its rollback, and any
/// catch-up rollouts for individual nodes.
const SETTLES_WITHIN: Duration = Duration::from_secs(3600);

/// The run continues for this long after everything has settled, to show that it stays settled.
const STAYS_SETTLED: Duration = Duration::from_secs(60);

/// Repairs may take this much longer. They back off for up to five minutes, and a host may need two: one for its files,
/// and one for its VM.
const REPAIRED_WITHIN: Duration = Duration::from_secs(600);

/// How often to check whether everything has settled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A typical run has about 20,000 events. One that reaches this limit is in an endless loop.
const MAX_EVENTS: u64 = 3_000_000;

#[derive(Clone, Debug)]
pub struct Case {
    pub seed: u64,
    /// Indexes of the schedule entries to run; `None` for all.
    pub keep: Option<Vec<usize>>,
    pub keep_lines: bool,
    /// Record the entries that a relupd of this format can read.
    pub entry_log_for: Option<Format>,
}

impl Case {
    pub fn of(seed: u64) -> Self {
        Self { seed, keep: None, keep_lines: false, entry_log_for: None }
    }

    /// The seed's cluster, with policies under which its rare case can happen.
    fn shape(&self) -> Shape {
        let case = RareCase::of(self.seed);
        let mut shape = Shape::draw(self.seed, case.as_ref().is_some_and(RareCase::is_clustered));
        if let Some(case) = case {
            case.adapt(&mut shape);
        }
        if Shape::has_scheduling(self.seed) {
            shape.add_scheduling(self.seed);
        }
        shape
    }

    pub fn schedule(&self) -> Schedule {
        let whole = Schedule::draw(self.seed, &self.shape());
        match &self.keep {
            Some(keep) => whole.only(keep),
            None => whole,
        }
    }
}

#[derive(Debug)]
pub struct RunResult {
    pub seed: u64,
    pub broken: Option<Violation>,
    pub coverage: Coverage,
    pub digest: u64,
    pub events: u64,
    pub virtual_time: Duration,
    pub lines: String,
    pub entry_log: Vec<u8>,
}

pub fn run(case: &Case) -> RunResult {
    let mut result = run_schedule(case, case.shape(), case.schedule());
    if result.broken.is_none() {
        result.broken = outages::play(case.seed, &mut result.coverage).err();
    }
    result
}

/// Runs an explicitly given cluster and schedule. The seed still determines delays and timeouts.
pub fn run_schedule(case: &Case, shape: Shape, schedule: Schedule) -> RunResult {
    let mut world = World::new(case.seed, shape, schedule, Trace::new(case.keep_lines));
    world.witness.entry_log = case.entry_log_for.map(|reads| EntryLog::new(world.witness.state(), reads));
    // A panic in a daemon counts as a broken promise. Catching it preserves the trace up to that point.
    let ran = catch_unwind(AssertUnwindSafe(|| play(&mut world)));
    if let Err(panic) = ran {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        world.witness.fail("panic", text.unwrap_or_default());
    }
    let broken = world.witness.broken.take();
    if let Some(broken) = &broken {
        world.trace.line(world.now, || format!("!!  {}: {}", broken.promise, broken.detail));
    }
    let entry_log = world.witness.entry_log.take().map(|entry_log| entry_log.end(world.witness.state()));
    RunResult {
        seed: case.seed,
        entry_log: entry_log.unwrap_or_default(),
        broken,
        digest: world.trace.digest(),
        events: world.events,
        virtual_time: world.now,
        lines: world.trace.lines().to_owned(),
        coverage: world.coverage,
    }
}

/// Runs until everything has settled and stayed settled, or a promise is broken.
fn play(world: &mut World) {
    let deadline = world.schedule.faults_end_at + SETTLES_WITHIN;
    let mut settled_at = None;
    let mut work_pending_at = Duration::ZERO;
    let mut next_poll = Duration::ZERO;
    while world.step() && world.witness.broken.is_none() {
        if world.events > MAX_EVENTS {
            world.witness.fail("S11", format!("still running after {MAX_EVENTS} events"));
        }
        if !world.faults_ended || world.now < next_poll {
            continue;
        }
        next_poll = world.now + POLL_INTERVAL;
        if world.witness.has_pending_work(world.now, &world.nodes) {
            work_pending_at = world.now;
        }
        match (is_settled(world), settled_at) {
            (true, Some(since)) if world.now >= ends_at(since, work_pending_at) => break,
            (true, None) => settled_at = Some(world.now),
            (true, Some(_)) => {}
            (false, _) => settled_at = None,
        }
        if world.now >= deadline {
            break;
        }
    }
    world.witness.check_at_the_end(world.now, &world.nodes);
}

/// One effect leads to the next, so the run continues after the last one that was seen.
fn ends_at(settled_at: Duration, work_pending_at: Duration) -> Duration {
    work_pending_at.clamp(settled_at, settled_at + REPAIRED_WITHIN) + STAYS_SETTLED
}

fn is_settled(world: &World) -> bool {
    world.newest_state().rollouts.values().all(|rollout| rollout.phase.is_terminal())
        && world.witness.is_idle(world.now, &world.nodes)
}

#[derive(Debug, Default)]
pub struct RunSummary {
    pub seeds: u64,
    pub events: u64,
    pub coverage: Coverage,
    /// By seed.
    pub broken: BTreeMap<u64, Violation>,
}

impl RunSummary {
    fn add(&mut self, ended: RunResult) {
        self.seeds += 1;
        self.events += ended.events;
        self.coverage.merge(&ended.coverage);
        if let Some(violation) = ended.broken {
            self.broken.insert(ended.seed, violation);
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.coverage.merge(&other.coverage);
        self.broken.extend(other.broken);
    }
}

/// Distributes the seeds over the threads. With `until_broken`, stops at the first broken promise.
pub fn run_seeds(seeds: Range<u64>, threads: usize, until_broken: bool) -> RunSummary {
    let next = AtomicU64::new(seeds.start);
    let stop = AtomicBool::new(false);
    let work = || {
        let mut summary = RunSummary::default();
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            summary.add(run(&Case::of(seed)));
            if until_broken && !summary.broken.is_empty() {
                stop.store(true, Ordering::Relaxed);
            }
        }
        summary
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        let mut whole = RunSummary::default();
        for worker in workers {
            whole.merge(worker.join().expect("a run catches its panics"));
        }
        whole
    })
}

/// The maximum number of runs for shrinking. By then the schedule is short enough to read.
const RUNS: u32 = 400;

/// Returns the shortest schedule found that breaks the same promise. Uses delta debugging: it removes progressively
/// smaller parts of the schedule.
pub fn shrink(seed: u64) -> Vec<usize> {
    let whole = Case::of(seed);
    let promise = run(&whole).broken.map(|broken| broken.promise);
    let mut keep: Vec<usize> = (0..whole.schedule().entries.len()).collect();
    let Some(promise) = promise else { return keep };
    let mut runs = 0;
    let mut still_breaks = |keep: &[usize]| {
        runs += 1;
        let case = Case { keep: Some(keep.to_vec()), ..Case::of(seed) };
        (runs <= RUNS).then(|| run(&case).broken.is_some_and(|broken| broken.promise == promise))
    };
    let mut piece = keep.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        let mut shortened = false;
        while at < keep.len() {
            let without: Vec<usize> = keep
                .iter()
                .enumerate()
                .filter(|(i, _)| *i < at || *i >= at + piece)
                .map(|(_, d)| *d)
                .collect();
            match still_breaks(&without) {
                None => return keep,
                Some(true) => {
                    keep = without;
                    shortened = true;
                }
                Some(false) => at += piece,
            }
        }
        if piece == 1 && !shortened {
            return keep;
        }
        piece = (piece / 2).max(1);
    }
}
