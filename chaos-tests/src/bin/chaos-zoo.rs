//! Builds ordinary releases and rolls them on a real systemd host, in namespaces of its own.

use anyhow::bail;
use chaos_tests::artifacts::Binaries;
use chaos_tests::hosts::host::Disks;
use chaos_tests::hosts::image::{Image, Suite};
use chaos_tests::hosts::sandbox::{self, Sandbox};
use chaos_tests::hosts::{ContainerHosts, install};
use chaos_tests::report::{Figure, Show};
use chaos_tests::zoo;
use chaos_tests::zoo::builder::ReleaseBuilder;
use chaos_tests::zoo::release::ZooRelease;
use clap::Parser;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Images and runs are kept here.
const HOSTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/hosts");

/// Releases are built here.
const ZOO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/zoo");

/// The whole zoo has at least this many releases.
const WHOLE_ZOO: u64 = 40;

#[derive(Debug, Parser)]
#[command(about = "Rolls ordinary releases on a real systemd host; needs root")]
struct Arguments {
    /// Play only these releases, named like their files
    releases: Vec<String>,
    /// OTP of the Debian that builds and runs the releases: 25, 27 or 29 [default: built with this machine's]
    #[arg(long)]
    otp: Option<u16>,
    /// Build the releases, then exit
    #[arg(long)]
    build: bool,
    /// If a release fails, leave the host as it is until Ctrl-C
    #[arg(long)]
    hold: bool,
    /// Write the figures to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Directory of relupd and relupctl [default: this program's directory]
    #[arg(long, value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let releases = ZooRelease::all(&arguments.releases)?;
    let suite = arguments.otp.map(Suite::of_otp).transpose()?;
    if !sandbox::is_inside() {
        if let Some(why) = sandbox::missing() {
            bail!("{why}");
        }
        for directory in [HOSTS, ZOO] {
            std::fs::create_dir_all(directory)?;
        }
        ReleaseBuilder::open(suite, Path::new(ZOO))?.build(&releases)?;
        if arguments.build {
            return Ok(ExitCode::SUCCESS);
        }
        Image::ensure(suite.unwrap_or(Suite::Bookworm), Path::new(HOSTS))?;
        match sandbox::enter()? {}
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let (mut term, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        tokio::select! {
            ended = run(&arguments, suite, &releases) => ended,
            _ = term.recv() => bail!("interrupted"),
            _ = interrupt.recv() => bail!("interrupted"),
        }
    })
}

async fn run(
    arguments: &Arguments,
    suite: Option<Suite>,
    releases: &[ZooRelease],
) -> anyhow::Result<ExitCode> {
    let binaries = match &arguments.programs {
        Some(directory) => Binaries::in_directory(directory)?,
        None => Binaries::of_this_build()?,
    };
    let builder = ReleaseBuilder::open(suite, Path::new(ZOO))?;
    let sandbox = Sandbox::new(Path::new(HOSTS))?;
    let package = install::build_package(&binaries, sandbox.directory())?;
    let image = Image::ensure(suite.unwrap_or(Suite::Bookworm), Path::new(HOSTS))?;
    let mut hosts = ContainerHosts::boot(sandbox, &image, &package, binaries, 1, Disks::Large).await?;
    let played = zoo::play(&mut hosts, releases, &builder, arguments.hold, Show::Stdout).await;
    if played.is_err() {
        eprintln!("{}{}", hosts.consoles(), hosts.journals().await);
    }
    hosts.end()?;
    let mut report = played?;
    let least = if arguments.releases.is_empty() { WHOLE_ZOO } else { 1 };
    report.push(Figure::at_least(&builder.figure("zoo_releases"), releases.len() as u64, least));
    Show::Stdout.say(&report.table());
    if let Some(path) = &arguments.report {
        report.clone().write_into(path)?;
    }
    Ok(if report.observed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
