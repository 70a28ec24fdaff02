//! Measures relupd against other tools, and prints the results as tables.

use crate::common::{self, Options};
use anyhow::{Context as _, ensure};
use chaos_tests::artifacts::Samples;
use chaos_tests::cluster;
use chaos_tests::compare::{self, Part};
use chaos_tests::hosts::rig::conditions::HostConditions;
use chaos_tests::hosts::rig::host::Disks;
use chaos_tests::hosts::rig::sandbox;
use chaos_tests::report::{RunReport, Show, machine};
use clap::{Args, ValueEnum as _};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Builder;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Directory for report.json and all other files
    #[arg(long, value_name = "DIR", default_value = "target/compare")]
    directory: PathBuf,
    /// Measure only this part, and keep the other figures of the last run; may be repeated
    #[arg(long, value_name = "PART")]
    only: Vec<Part>,
    /// Play this part on hosts. The program calls itself with this flag, to get fresh namespaces for each part
    #[arg(long, hide = true)]
    on_hosts: Option<Part>,
}

impl Arguments {
    fn report(&self) -> PathBuf {
        self.directory.join("report.json")
    }
}

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    if arguments.on_hosts.is_some() && !sandbox::is_inside() {
        match sandbox::enter()? {}
    }
    // One thread: a client that hands its requests from thread to thread would measure that, too.
    let runtime = &mut Builder::new_current_thread();
    match arguments.on_hosts {
        Some(part) => common::until_interrupted(runtime, play_on_hosts(options, arguments, part)),
        None => common::until_interrupted(runtime, run(options, arguments)),
    }
}

/// A part that fails does not stop the others. Returns whether all were measured, and pass.
async fn run(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    fs::create_dir_all(&arguments.directory)?;
    let mut report = RunReport::default();
    report.note(machine());
    let parts = if arguments.only.is_empty() {
        report.write(&arguments.report())?;
        Part::value_variants()
    } else {
        report.write_into(&arguments.report())?;
        &arguments.only
    };
    let mut is_consistent = true;
    for part in parts {
        Show::Stdout.say(&format!("measuring: {}", part.name()));
        if let Err(error) = play(options, arguments, *part).await {
            eprintln!("{} was not measured: {error:#}", part.name());
            is_consistent = false;
        }
    }
    let report = RunReport::read(&arguments.report())?;
    common::print_with_notes(&report);
    Show::Stdout.say(&format!("\n{}", compare::markdown(&report)));
    Ok(is_consistent && report.passes(options.measure))
}

async fn play(options: &Options, arguments: &Arguments, part: Part) -> anyhow::Result<()> {
    if !part.needs_hosts() {
        let directory = std::path::absolute(arguments.directory.join(part.name()))?;
        cluster::clean_up(&directory);
        common::remove_if_exists(&directory)?;
        fs::create_dir(&directory)?;
        return part.play_here(&options.binaries()?, &directory).await?.write_into(&arguments.report());
    }
    common::require_hosts()?;
    // These need the machine's own network.
    common::image(Some(part.suite()))?;
    Samples::shared().await?;
    Samples::proxied().await?;
    let mut again = tokio::process::Command::new(std::env::current_exe()?);
    again.args(std::env::args_os().skip(1)).args(["--on-hosts", &part.name()]).kill_on_drop(true);
    ensure!(again.status().await.context("cannot run this program again")?.success(), "see above");
    Ok(())
}

/// Passes once the figures are written. The parent process judges them.
async fn play_on_hosts(options: &Options, arguments: &Arguments, part: Part) -> anyhow::Result<bool> {
    let (image, samples) = (common::image(Some(part.suite()))?, Samples::shared().await?);
    let disks = if part.has_large_app() { Disks::Large } else { Disks::Small };
    let mut hosts = common::boot(options, &image, 3, disks).await?;
    let round_trip = part.has_large_app().then_some(Duration::from_millis(80));
    hosts.set_conditions(HostConditions { round_trip, ..HostConditions::default() }).await?;
    let played = part.play_on(&hosts, &samples).await;
    if played.is_err() {
        eprintln!("{}", hosts.journals().await);
    }
    hosts.end()?;
    played?.write_into(&arguments.report())?;
    Ok(true)
}
