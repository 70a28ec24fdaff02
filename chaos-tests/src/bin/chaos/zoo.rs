//! Builds ordinary releases and rolls them on a real systemd host, in namespaces of its own.

use crate::common::{self, Options, ZOO};
use chaos_tests::hosts::rig::host::Disks;
use chaos_tests::hosts::rig::image::Suite;
use chaos_tests::hosts::rig::sandbox;
use chaos_tests::report::{Figure, Show};
use chaos_tests::zoo;
use chaos_tests::zoo::builder::ReleaseBuilder;
use chaos_tests::zoo::release::ZooRelease;
use clap::Args;
use std::path::{Path, PathBuf};
use tokio::runtime::Builder;

/// The whole zoo has at least this many releases.
const WHOLE_ZOO: u64 = 40;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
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
}

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let releases = ZooRelease::all(&arguments.releases)?;
    let suite = arguments.otp.map(Suite::of_otp).transpose()?;
    if !sandbox::is_inside() {
        common::require_hosts()?;
        std::fs::create_dir_all(ZOO)?;
        ReleaseBuilder::open(suite, Path::new(ZOO))?.build(&releases)?;
        if arguments.build {
            return Ok(true);
        }
        common::image(suite)?;
        match sandbox::enter()? {}
    }
    let work = run(options, arguments, suite, &releases);
    common::until_interrupted(Builder::new_multi_thread().worker_threads(2), work)
}

async fn run(
    options: &Options,
    arguments: &Arguments,
    suite: Option<Suite>,
    releases: &[ZooRelease],
) -> anyhow::Result<bool> {
    let builder = ReleaseBuilder::open(suite, Path::new(ZOO))?;
    let mut hosts = common::boot(options, &common::image(suite)?, 1, Disks::Large).await?;
    let played = zoo::play(&mut hosts, releases, &builder, arguments.hold, Show::Stdout).await;
    if played.is_err() {
        eprintln!("{}{}", hosts.consoles(), hosts.journals().await);
    }
    hosts.end()?;
    let mut report = played?;
    let least = if arguments.releases.is_empty() { WHOLE_ZOO } else { 1 };
    report.push(Figure::at_least(&builder.figure("zoo_releases"), releases.len() as u64, least));
    options.conclude(report, arguments.report.as_deref())
}
