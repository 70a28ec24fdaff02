//! `relupd-sim`: runs seeds, reports figures and coverage, and replays or shrinks a single seed.
#![expect(clippy::print_stdout, reason = "the simulator reports on stdout")]

use anyhow::Context as _;
use clap::Parser;
use relupd_core::format::Format;
use relupd_sim::figures::{Figure, RunReport};
use relupd_sim::report::{note_coverage, thousand_node_figures};
use relupd_sim::run::{Case, RunSummary, run, run_seeds, shrink};
use relupd_sys::clock::monotonic;
use std::fmt::{self, Display, Formatter};
use std::num::ParseIntError;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

/// The indexes of the schedule entries to run.
#[derive(Clone, Debug)]
struct Keep(Vec<usize>);

impl FromStr for Keep {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "nothing" => Ok(Self(Vec::new())),
            list => list.split(',').map(str::parse).collect::<Result<_, _>>().map(Self),
        }
    }
}

impl Display for Keep {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("nothing");
        }
        let indexes: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&indexes.join(","))
    }
}

/// The simulator allocates many small values, and spends a fifth of its time in the system allocator otherwise.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A run of at least this many seeds must reach every name in the coverage table.
const FULL_COVERAGE_SEEDS: u64 = 10_000;

/// Simulate clusters that run the daemon's own code, one per seed, and check the promises S1 to S24
#[derive(Debug, Parser)]
struct Arguments {
    /// Run only this seed, and print its trace
    #[arg(long)]
    seed: Option<u64>,
    /// Run only these entries of the seed's schedule
    #[arg(long, value_name = "INDEX,INDEX,...|nothing", requires = "seed")]
    keep: Option<Keep>,
    /// First reduce the seed's schedule to the entries needed to break the same promise
    #[arg(long, requires = "seed")]
    shrink: bool,
    /// Number of seeds to run
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Stop at the first broken promise, with exit code 3
    #[arg(long)]
    until_violation: bool,
    /// Maximum number of seeds to run with `--until-violation`
    #[arg(long, default_value_t = 1000)]
    max_seeds: u64,
    /// Number of simulations to run in parallel
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Only write the clusters' logs to this directory, for a released relupd to replay
    #[arg(long, value_name = "FOLDER")]
    logs: Option<PathBuf>,
    /// Newest format that the released relupd can read
    #[arg(long, default_value_t = 1, requires = "logs")]
    reads: u16,
    /// Write the report to this file, as JSON
    #[arg(long)]
    report: Option<PathBuf>,
    /// Print how often each phase, step, decision and fault was reached
    #[arg(long)]
    table: bool,
    /// Also measure a rollout over this many nodes; 0 to skip it
    #[arg(long, default_value_t = 1000)]
    nodes: usize,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(folder) = &arguments.logs {
        let seeds = arguments.from..arguments.from + arguments.seeds;
        return write_entry_logs(folder, seeds, Format(arguments.reads));
    }
    if let Some(seed) = arguments.seed {
        return Ok(one(seed, &arguments));
    }
    if arguments.until_violation {
        let seeds = arguments.from..arguments.from + arguments.max_seeds;
        let summary = run_seeds(seeds, arguments.threads, true);
        print_broken(&summary);
        println!("{} seeds", summary.seeds);
        return Ok(ExitCode::from(if summary.broken.is_empty() { 0 } else { 3 }));
    }
    many(&arguments)
}

fn one(seed: u64, arguments: &Arguments) -> ExitCode {
    let keep = if arguments.shrink { Some(Keep(shrink(seed))) } else { arguments.keep.clone() };
    let ended = run(&Case {
        seed,
        keep: keep.as_ref().map(|keep| keep.0.clone()),
        keep_lines: true,
        entry_log_for: None,
    });
    print!("{}", ended.lines);
    println!("digest {:016x}, {} events, {:?}", ended.digest, ended.events, ended.virtual_time);
    if let (true, Some(keep)) = (arguments.shrink, keep) {
        println!("shortened: {} --seed {seed} --keep {keep}", program());
    }
    match ended.broken {
        None => ExitCode::SUCCESS,
        Some(broken) => {
            println!("broken: {}: {}", broken.promise, broken.detail);
            ExitCode::from(3)
        }
    }
}

fn write_entry_logs(folder: &Path, seeds: Range<u64>, reads: Format) -> anyhow::Result<ExitCode> {
    std::fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    for seed in seeds {
        let entry_log = run(&Case { entry_log_for: Some(reads), ..Case::of(seed) }).entry_log;
        if !entry_log.is_empty() {
            std::fs::write(folder.join(format!("{seed}.log")), entry_log).context("cannot write a log")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The rarest transitions occur a few times in 10,000 seeds, so a run may miss one by chance. Then it continues with
/// the next seeds, up to a limit.
fn complete_coverage(summary: &mut RunSummary, arguments: &Arguments) {
    const BATCH: u64 = 1_000;
    let limit = arguments.seeds + 2 * FULL_COVERAGE_SEEDS;
    while summary.seeds < limit && summary.broken.is_empty() && !summary.coverage.never_reached().is_empty() {
        let next = arguments.from + summary.seeds;
        summary.merge(run_seeds(next..next + BATCH, arguments.threads, false));
    }
}

fn many(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let began = monotonic();
    let seeds = arguments.from..arguments.from + arguments.seeds;
    let mut summary = run_seeds(seeds, arguments.threads, false);
    if arguments.seeds >= FULL_COVERAGE_SEEDS {
        complete_coverage(&mut summary, arguments);
    }
    let took = monotonic().since(began);
    print_broken(&summary);
    if let Some(seed) = summary.broken.keys().next() {
        println!("shortened: {} --seed {seed} --keep {}", program(), Keep(shrink(*seed)));
    }
    if arguments.table {
        println!("{}", summary.coverage.table());
    }
    let mut report = RunReport::default();
    report.extend(figures(&summary, took));
    if arguments.nodes > 0 {
        report.extend(thousand_node_figures(arguments.nodes));
    }
    println!("{}", report.table());
    for name in summary.coverage.never_reached() {
        println!("never reached: {name}");
    }
    for name in summary.coverage.unknown_changes() {
        println!("unlisted transition: {name}");
    }
    if let Some(path) = &arguments.report {
        note_coverage(&mut report, &summary);
        report.write(path)?;
    }
    Ok(if report.within_bounds() { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

fn figures(summary: &RunSummary, took: Duration) -> Vec<Figure> {
    let seeds = summary.seeds as f64;
    let rate = seeds / took.as_secs_f64();
    let never_reached = summary.coverage.never_reached().len() as u64;
    let coverage = if summary.seeds >= FULL_COVERAGE_SEEDS {
        Figure::exactly("never_reached", never_reached, 0)
    } else {
        Figure::counted("never_reached", never_reached)
    };
    vec![
        Figure::counted("seeds_run", summary.seeds),
        Figure::exactly("invariant_violations", summary.broken.len() as u64, 0),
        coverage,
        Figure::exactly("unlisted_transitions", summary.coverage.unknown_changes().len() as u64, 0),
        Figure::measured("seeds_per_second", rate, "1/s"),
        Figure::measured("events_per_seed", summary.events as f64 / seeds.max(1.0), "events"),
    ]
}

fn print_broken(summary: &RunSummary) {
    for (seed, broken) in &summary.broken {
        println!("{}: {}\n  replay: {} --seed {seed}", broken.promise, broken.detail, program());
    }
}

/// The program name as invoked, so that printed commands can be pasted.
fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "relupd-sim".to_owned())
}
