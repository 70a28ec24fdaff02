//! Deploys ordinary changes with derived relups, and compares each result with a fresh boot.

use anyhow::bail;
use chaos_tests::artifacts::Binaries;
use chaos_tests::changes::change::{Change, LANGUAGES};
use chaos_tests::changes::{Suite, Toolchain, costs, report};
use chaos_tests::report::{RunReport, Show, machine};
use clap::Parser;
use futures::future::try_join_all;
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// The whole suite has at least this many changes.
const WHOLE_SUITE: u64 = 60;

/// For each language. A stage spends much of its time waiting.
const STAGES: usize = 2;

#[derive(Debug, Parser)]
#[command(about = "Deploys ordinary changes with derived relups, and compares each result with a fresh boot")]
struct Arguments {
    /// Play only the changes with these names, and measure no costs
    changes: Vec<String>,
    /// Directory for all files, including report.json
    #[arg(long, value_name = "DIR", default_value = "target/changes")]
    directory: PathBuf,
    /// Directory with bin/erl and bin/mix of another OTP version [default: those on the PATH]
    #[arg(long, value_name = "DIR")]
    toolchain: Option<PathBuf>,
    /// Directory of relupd and relupctl [default: this program's directory]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Measure only the costs
    #[arg(long, conflicts_with = "changes")]
    costs: bool,
    /// Also fail if a target for time or CPU is missed
    #[arg(long)]
    measure: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let (mut term, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        ended = Box::pin(run(&arguments)) => ended,
        _ = term.recv() => bail!("interrupted"),
        _ = interrupt.recv() => bail!("interrupted"),
    }
}

async fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let changes = Change::all(&arguments.changes)?;
    let toolchain =
        Toolchain { prefix: arguments.toolchain.as_deref().map(std::path::absolute).transpose()? };
    let otp = toolchain.otp().await?;
    let suffix = if toolchain.prefix.is_some() { format!("_otp_{otp}") } else { String::new() };
    let directory = std::path::absolute(arguments.directory.join(format!("otp-{otp}")))?;
    std::fs::create_dir_all(&directory)?;
    let binaries =
        arguments.programs.as_deref().map_or_else(Binaries::of_this_build, Binaries::in_directory)?;
    let suite = Suite { directory, binaries, toolchain, show: Show::Stdout };
    suite.show.heading(&format!("OTP {otp}"));
    let mut figures = RunReport::default();
    if !arguments.costs {
        let share = |first| Vec::from_iter(changes.iter().skip(first).step_by(STAGES).cloned());
        let shares: Vec<_> = (0..STAGES).map(share).collect();
        let played = try_join_all(
            shares.iter().flat_map(|share| LANGUAGES.map(|language| suite.play(language, share))),
        )
        .await?;
        let least = if arguments.changes.is_empty() { WHOLE_SUITE } else { 1 };
        figures = report(&Vec::from_iter(played.into_iter().flatten()), &suffix, least);
    }
    if arguments.changes.is_empty() {
        let analysis = costs::analysis(&suite.toolchain, &suite.directory).await?;
        let vm_check = costs::vm_check(&mut suite.stage("costs", "elixir").await?).await?;
        figures.extend([analysis, vm_check].map(|figure| figure.with_suffix(&suffix)));
        figures.note(machine());
        figures.clone().write_into(&arguments.directory.join("report.json"))?;
    }
    suite.show.say(&figures.table());
    let has_passed = if arguments.measure { figures.within_bounds() } else { figures.observed() };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
