//! Runs the project's checks. `table.rs` lists the steps, and the Makefile has a target for each level.

mod attempt;
mod commands;
mod job;
mod level;
mod output;
mod process;
mod regression;
mod releases;
mod report;
mod results;
mod run;
mod runner;
mod sample;
mod schedule;
mod sources;
mod step;
mod table;

use anyhow::{Context as _, ensure};
use clap::Parser;
use level::Level;
use output::say;
use run::{Options, Run};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::env;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use step::{Root, Step};
use table::STEPS;

const USAGE: u8 = 2;
const INTERRUPTED: u8 = 130;

/// Run the checks of a level
#[derive(Debug, Parser)]
#[command(name = "xtask")]
struct Cli {
    level: Level,
    /// Run only these steps and the builds that they need, even if they have passed
    steps: Vec<String>,
    /// Print the names of the steps, and run nothing
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    options: Options,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let named = match schedule::find(STEPS, &cli.steps) {
        Ok(named) => named,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(USAGE);
        }
    };
    if cli.list {
        selected(cli.level, &named).iter().for_each(|step| say(step.name));
        return ExitCode::SUCCESS;
    }
    let interrupted = Arc::new(AtomicBool::new(false));
    let passed = start(cli, &named, &interrupted);
    if interrupted.load(Ordering::Relaxed) {
        return ExitCode::from(INTERRUPTED);
    }
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start(cli: Cli, named: &[&'static Step], interrupted: &Arc<AtomicBool>) -> anyhow::Result<bool> {
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(interrupted))?;
    }
    let root = env::current_dir().context("cannot find the current directory")?;
    ensure!(root.join(".config/nextest.toml").exists(), "run this at the top of the repository");
    check_machine(cli.level, named)?;
    if let Some(version) = &cli.options.released {
        releases::check(&root, version)?;
    }
    let run = Run::begin(root, cli.level, cli.options, Arc::clone(interrupted))?;
    runner::run(&run, STEPS, named)
}

fn selected(level: Level, named: &[&'static Step]) -> Vec<&'static Step> {
    if named.is_empty() { schedule::of_level(STEPS, level).collect() } else { named.to_vec() }
}

/// A long run would notice these only after an hour.
fn check_machine(level: Level, named: &[&'static Step]) -> anyhow::Result<()> {
    let steps = schedule::with_needs(STEPS, &selected(level, named));
    if let Some(step) = steps.iter().find(|step| step.root == Root::Required) {
        ensure!(
            process::is_root(),
            "the step `{}` boots hosts or mounts disks, so run it as root",
            step.name
        );
    }
    if level == Level::Release && named.is_empty() {
        ensure!(
            process::has_program("micromamba"),
            "the release check needs micromamba, to install the newest OTP"
        );
    }
    if steps.iter().any(|step| ["released", "baseline", "sim"].contains(&step.name)) {
        sources::require_history(Path::new("."))?;
    }
    Ok(())
}
