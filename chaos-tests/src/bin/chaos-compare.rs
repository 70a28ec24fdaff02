//! Measures relupd against other tools, and prints the tables for benchmarks.md.

use anyhow::{Context as _, bail, ensure};
use chaos_tests::artifacts::{Binaries, Samples};
use chaos_tests::cluster;
use chaos_tests::compare::{self, Part};
use chaos_tests::hosts::host::Disks;
use chaos_tests::hosts::image::{Image, Suite};
use chaos_tests::hosts::sandbox::{self, Sandbox};
use chaos_tests::hosts::{ContainerHosts, install};
use chaos_tests::report::{RunReport, Show, machine};
use clap::{Parser, ValueEnum as _};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Images and runs are kept here.
const HOSTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/hosts");

#[derive(Debug, Parser)]
#[command(about = "Measures relupd against Ansible, a script, etcd and serf; hosts need root")]
struct Arguments {
    /// Directory for report.json and all other files
    #[arg(long, value_name = "DIR", default_value = "target/compare")]
    directory: PathBuf,
    /// Measure only this part, and keep the other figures of the last run; may be repeated
    #[arg(long, value_name = "PART")]
    only: Vec<Part>,
    /// Directory of relupd and relupctl [default: this program's directory]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Play this part on hosts. The program calls itself with this flag, to get fresh namespaces for each part
    #[arg(long, hide = true)]
    on_hosts: Option<Part>,
}

impl Arguments {
    fn binaries(&self) -> anyhow::Result<Binaries> {
        self.programs.as_deref().map_or_else(Binaries::of_this_build, Binaries::in_directory)
    }

    fn report(&self) -> PathBuf {
        self.directory.join("report.json")
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    if arguments.on_hosts.is_some() && !sandbox::is_inside() {
        match sandbox::enter()? {}
    }
    // One thread: a client that hands its requests from thread to thread would measure that, too.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (mut term, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let work = async {
            match arguments.on_hosts {
                Some(part) => play_on_hosts(&arguments, part).await.map(|()| true),
                None => run(&arguments).await,
            }
        };
        tokio::select! {
            is_good = Box::pin(work) => Ok(if is_good? { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
            _ = term.recv() => bail!("interrupted"),
            _ = interrupt.recv() => bail!("interrupted"),
        }
    })
}

/// A part that fails does not stop the others. Returns whether all were measured, and within their bounds.
async fn run(arguments: &Arguments) -> anyhow::Result<bool> {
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
    let mut is_whole = true;
    for part in parts {
        Show::Stdout.say(&format!("measuring: {}", part.name()));
        if let Err(error) = play(arguments, *part).await {
            eprintln!("{} was not measured: {error:#}", part.name());
            is_whole = false;
        }
    }
    let report = RunReport::read(&arguments.report())?;
    let (figures, notes) = (report.table(), report.notes().join("\n"));
    Show::Stdout.say(&format!("\n{figures}\n\n{notes}\n\n{}", compare::markdown(&report)));
    Ok(is_whole && report.within_bounds())
}

async fn play(arguments: &Arguments, part: Part) -> anyhow::Result<()> {
    if !part.needs_hosts() {
        let directory = std::path::absolute(arguments.directory.join(part.name()))?;
        cluster::clean_up(&directory);
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir(&directory)?;
        return part.play_here(&arguments.binaries()?, &directory).await?.write_into(&arguments.report());
    }
    if let Some(why) = sandbox::missing() {
        bail!("{why}");
    }
    // These need the machine's own network.
    fs::create_dir_all(HOSTS)?;
    Image::ensure(Suite::Bookworm, Path::new(HOSTS))?;
    Samples::shared().await?;
    let mut again = tokio::process::Command::new(std::env::current_exe()?);
    again.args(std::env::args_os().skip(1)).args(["--on-hosts", &part.name()]).kill_on_drop(true);
    ensure!(again.status().await.context("cannot run this program again")?.success(), "see above");
    Ok(())
}

async fn play_on_hosts(arguments: &Arguments, part: Part) -> anyhow::Result<()> {
    let (binaries, samples) = (arguments.binaries()?, Samples::shared().await?);
    let sandbox = Sandbox::new(Path::new(HOSTS))?;
    let package = install::build_package(&binaries, sandbox.directory())?;
    let image = Image::ensure(Suite::Bookworm, Path::new(HOSTS))?;
    let hosts = ContainerHosts::boot(sandbox, &image, &package, binaries, 3, Disks::Small).await?;
    let played = part.play_on(&hosts, &samples).await;
    if played.is_err() {
        eprintln!("{}", hosts.journals().await);
    }
    hosts.end()?;
    played?.write_into(&arguments.report())
}
