//! Deploys ordinary changes with derived relups, and compares each result with a fresh boot.

use crate::common::{self, Options};
use chaos_tests::changes::change::{Change, LANGUAGES};
use chaos_tests::changes::{Suite, Toolchain, busy, costs, generated, report, safe_points, vm_costs};
use chaos_tests::report::{RunReport, Show, machine};
use clap::Args;
use clap::builder::PossibleValuesParser;
use futures::future::try_join_all;
use std::path::PathBuf;
use tokio::runtime::Builder;

/// The whole suite has at least this many changes.
const WHOLE_SUITE: u64 = 200;

/// The whole suite also generates this many.
const GENERATED: usize = 350;

/// For each language. A stage spends much of its time waiting.
const STAGES: usize = 2;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Play only the changes with these names, and measure no costs
    changes: Vec<String>,
    /// Directory for all files, including report.json
    #[arg(long, value_name = "DIR", default_value = "target/changes")]
    directory: PathBuf,
    /// Directory with bin/erl and bin/mix of another OTP version [default: those on the PATH]
    #[arg(long, value_name = "DIR")]
    toolchain: Option<PathBuf>,
    /// Play this many generated changes, only those written ones that are named, and measure no costs
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["costs", "only"])]
    generated: Option<usize>,
    /// Seed for the generated changes [default: a random one]
    #[arg(long)]
    seed: Option<u64>,
    /// Measure only the costs
    #[arg(long, conflicts_with = "changes")]
    costs: bool,
    /// Measure only this cost; may be repeated
    #[arg(long, value_name = "FIGURE", conflicts_with = "changes")]
    #[arg(value_parser = PossibleValuesParser::new(vm_costs::FIGURES.into_iter().chain(safe_points::FIGURES).chain(busy::FIGURES).chain([costs::ANALYSIS])))]
    only: Vec<String>,
}

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    common::until_interrupted(&mut Builder::new_multi_thread(), run(options, arguments))
}

async fn run(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let toolchain =
        Toolchain { prefix: arguments.toolchain.as_deref().map(std::path::absolute).transpose()? };
    let otp = toolchain.otp().await?;
    let suffix = if toolchain.prefix.is_some() { format!("_otp_{otp}") } else { String::new() };
    let directory = std::path::absolute(arguments.directory.join(format!("otp-{otp}")))?;
    std::fs::create_dir_all(&directory)?;
    let suite = Suite { directory, binaries: options.binaries()?, toolchain, show: Show::Stdout };
    suite.show.heading(&format!("OTP {otp}"));
    let mut figures = RunReport::default();
    if !arguments.costs && arguments.only.is_empty() {
        figures = play(&suite, arguments, &suffix).await?;
    }
    if arguments.is_whole() {
        let wants =
            |figure: &str| arguments.only.is_empty() || arguments.only.iter().any(|only| only == figure);
        let mut measured = Vec::new();
        if wants(costs::ANALYSIS) {
            measured.push(costs::analysis(&suite.toolchain, &suite.directory).await?);
        }
        if vm_costs::FIGURES.into_iter().any(wants) {
            measured.extend(vm_costs::measure(&mut suite.stage("costs", "elixir").await?, wants).await?);
        }
        if safe_points::FIGURES.into_iter().any(wants) {
            measured.extend(safe_points::measure(&mut suite.stage("safe-points", "traffic").await?).await?);
        }
        if busy::FIGURES.into_iter().any(wants) {
            measured.extend(busy::measure(&mut suite.stage("jobs", "busy").await?, wants).await?);
        }
        figures.extend(measured.into_iter().map(|figure| figure.with_suffix(&suffix)));
        figures.note(machine());
    }
    options.conclude(figures, Some(&arguments.directory.join("report.json")))
}

impl Arguments {
    const fn is_whole(&self) -> bool {
        self.changes.is_empty() && self.generated.is_none()
    }
}

async fn play(suite: &Suite, arguments: &Arguments, suffix: &str) -> anyhow::Result<RunReport> {
    let mut figures = RunReport::default();
    let mut wrong = Vec::new();
    if arguments.is_whole() || !arguments.changes.is_empty() {
        let changes = Change::all(&arguments.changes)?;
        let share = |first| Vec::from_iter(changes.iter().skip(first).step_by(STAGES).cloned());
        let shares: Vec<_> = (0..STAGES).map(share).collect();
        let stages = shares.iter().flat_map(|share| LANGUAGES.map(|language| suite.play(language, share)));
        let all = Vec::from_iter(try_join_all(stages).await?.into_iter().flatten());
        figures = report(&all, suffix, if arguments.is_whole() { WHOLE_SUITE } else { 1 });
        wrong.extend(
            all.iter()
                .filter(|(_, played)| played.is_stateless_and_wrong)
                .map(|(change, _)| change.name.clone()),
        );
    }
    let count = arguments.generated.unwrap_or(if arguments.is_whole() { GENERATED } else { 0 });
    let mut all = Vec::new();
    if count > 0 {
        let seed = arguments.seed.unwrap_or_else(rand::random);
        suite.show.heading(&format!("Generated changes, with --seed {seed}"));
        all = suite.play_generated(seed, count).await?;
    }
    Ok(generated::report(figures, &all, count, wrong, suffix))
}
