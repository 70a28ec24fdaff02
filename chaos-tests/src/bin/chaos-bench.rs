//! Measures relupd against its bounds. Exits with 0 only if every bound holds.

use anyhow::{Context as _, bail};
use chaos_tests::artifacts::Binaries;
use chaos_tests::bench::{Benchmarks, FIGURES};
use chaos_tests::cluster;
use chaos_tests::report::{RunReport, machine};
use clap::Parser;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Removed before a run. The sample app stays, since building it takes long.
const CLUSTERS: [&str; 14] = [
    "aging",
    "idle",
    "fake",
    "real",
    "driver",
    "cuts",
    "looks",
    "websockets",
    "mix",
    "large",
    "crowd",
    "canary",
    "deploy",
    "web",
];

#[derive(Debug, Parser)]
#[command(name = "chaos-bench", about = "Measures relupd on this machine against its bounds")]
struct Arguments {
    /// Directory for all files; clusters of an earlier run there are removed
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    directory: PathBuf,
    /// Measure only this figure; may be repeated
    #[arg(long, value_name = "NAME", value_parser = FIGURES)]
    only: Vec<String>,
    /// Directory of relupd and relupctl, built with the feature relupd/testing [default: this program's directory]
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Directory of the package's relupd and relupctl, for the idle daemons [default: the same]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let ended = tokio::select! {
        ended = run(&arguments) => ended,
        signal = interrupted() => signal.and_then(|()| bail!("interrupted; all child processes were stopped")),
    };
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("chaos-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let directory = std::path::absolute(&arguments.directory)?;
    let binaries = match &arguments.bin_dir {
        Some(directory) => Binaries::in_directory(directory)?,
        None => Binaries::of_this_build()?,
    };
    let programs =
        arguments.programs.as_deref().map_or_else(|| Ok(binaries.clone()), Binaries::in_directory)?;
    remove_earlier_run(&directory)?;
    let bench = Benchmarks { directory: directory.clone(), binaries, programs, only: arguments.only.clone() };
    let mut report = RunReport::default();
    report.note(machine());
    let failed = bench.run(&mut report).await;
    report.write(&directory.join("report.json"))?;
    show(&report, &failed, &directory);
    Ok(failed.is_empty() && report.within_bounds())
}

#[expect(clippy::print_stdout, reason = "the table is the output of this program")]
fn show(report: &RunReport, failed: &[anyhow::Error], directory: &Path) {
    println!("{}\n", report.table());
    for note in report.notes() {
        println!("{note}");
    }
    for error in failed {
        eprintln!("not measured: {error:#}; logs are below {}", directory.display());
    }
}

async fn interrupted() -> anyhow::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Stops the daemons of an earlier run and removes its files.
fn remove_earlier_run(directory: &Path) -> anyhow::Result<()> {
    for name in CLUSTERS {
        let cluster = directory.join(name);
        cluster::clean_up(&cluster);
        // The canary benchmark runs several clusters side by side.
        fs::read_dir(&cluster)
            .into_iter()
            .flatten()
            .flatten()
            .for_each(|inner| cluster::clean_up(&inner.path()));
        if cluster.exists() {
            fs::remove_dir_all(&cluster).with_context(|| format!("cannot remove {}", cluster.display()))?;
        }
    }
    Ok(fs::create_dir_all(directory)?)
}
