//! Breaks a node at every point of every upgrade path. Exits with 0 only if each node ends entirely on one
//! version.

use anyhow::{Context as _, bail};
use chaos_tests::artifacts::Binaries;
use chaos_tests::cluster;
use chaos_tests::crash::{Matrix, ReleaseLayout, Selection};
use chaos_tests::report::Show;
use clap::Parser;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Parser)]
#[command(name = "chaos-crash", about = "Breaks a node at every point of an upgrade, in every possible way")]
struct Arguments {
    /// Directory for all files; recreated at the start
    #[arg(long, value_name = "DIR", default_value = "target/crash-matrix")]
    directory: PathBuf,
    /// Play only cells whose description contains this, e.g. "hot-up: power-cut"
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Layout of the node's releases on disk
    #[arg(long, value_enum, default_value_t = ReleaseLayout::Whole)]
    layout: ReleaseLayout,
    /// Play at most this many cells, spread evenly over all of them
    #[arg(long, value_name = "COUNT")]
    cells: Option<usize>,
    /// Play at most this many hanging VMs in addition; each takes as long as the timeouts
    #[arg(long, value_name = "COUNT", default_value_t = 5)]
    hangs: usize,
    /// Also fail if a target for time is missed; needs an idle machine
    #[arg(long)]
    measure: bool,
    /// Directory of relupd and relupctl, built with the feature relupd/testing [default: this program's directory]
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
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
            eprintln!("chaos-crash: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stdout, reason = "the table is the output of this program")]
async fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let directory = std::path::absolute(&arguments.directory)?;
    let binaries = match &arguments.bin_dir {
        Some(directory) => Binaries::in_directory(directory)?,
        None => Binaries::of_this_build()?,
    };
    remove_earlier_run(&directory)?;
    let mut matrix = Matrix::prepare(&directory, binaries, arguments.layout, Show::Stdout).await?;
    let selection =
        Selection { matching: arguments.only.clone(), limit: arguments.cells, hangs: arguments.hangs };
    matrix.play(&selection).await?;
    let report = matrix.report();
    println!("{}\n", report.table());
    for note in report.notes() {
        println!("{note}");
    }
    Ok(if arguments.measure { report.within_bounds() } else { report.observed() })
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
    let node = directory.join("node");
    cluster::clean_up(&node);
    chaos_tests::crash::unmount(&node)?;
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    Ok(fs::create_dir_all(directory)?)
}
