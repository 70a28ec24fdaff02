//! What the subcommands share: options, signals, reporting, and booting hosts.

use anyhow::{Context as _, bail};
use chaos_tests::artifacts::Binaries;
use chaos_tests::hosts::rig::host::Disks;
use chaos_tests::hosts::rig::image::{Image, Suite};
use chaos_tests::hosts::rig::sandbox::{self, Sandbox};
use chaos_tests::hosts::rig::{ContainerHosts, packages};
use chaos_tests::report::{RunReport, Show};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use chaos_local::interrupt::until_interrupted;

/// Images and runs are kept here.
pub(crate) const HOSTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/hosts");

/// Releases are built here, and the systems that build them are kept here.
pub(crate) const ZOO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/zoo");

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Directory of relupd and relupctl [default: this program's directory]
    #[arg(long, global = true, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Also fail if memory or a wait exceeds its bound; needs optimized programs
    #[arg(long, global = true)]
    pub(crate) measure: bool,
}

impl Options {
    pub(crate) fn binaries(&self) -> anyhow::Result<Binaries> {
        self.programs.as_deref().map_or_else(Binaries::of_this_build, Binaries::in_directory)
    }

    /// Prints the figures and merges them into the report at `path`. Returns whether the run passes.
    pub(crate) fn conclude(&self, report: RunReport, path: Option<&Path>) -> anyhow::Result<bool> {
        Show::Stdout.say(&report.table());
        let passes = report.passes(self.measure);
        if let Some(path) = path {
            report.write_into(path)?;
        }
        Ok(passes)
    }
}

/// Draws a seed unless one is given, and prints it.
pub(crate) fn seed(given: Option<u32>) -> u32 {
    let seed = given.unwrap_or_else(rand::random);
    Show::Stdout.say(&format!("to pick the same cells again, pass --seed {seed}"));
    seed
}

pub(crate) fn print_with_notes(report: &RunReport) {
    Show::Stdout.say(&format!("\n{}\n\n{}", report.table(), report.notes().join("\n")));
}

pub(crate) fn remove_if_exists(directory: &Path) -> anyhow::Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    Ok(())
}

/// Fails if this machine cannot boot hosts.
pub(crate) fn require_hosts() -> anyhow::Result<()> {
    if let Some(why) = sandbox::missing() {
        bail!("{why}");
    }
    Ok(fs::create_dir_all(HOSTS)?)
}

/// Building the image needs the machine's own network, so the first call must precede `sandbox::enter`.
pub(crate) fn image(suite: Option<Suite>) -> anyhow::Result<Image> {
    Image::ensure(suite.unwrap_or(Suite::Bookworm), Path::new(HOSTS))
}

/// Packages the programs, and boots hosts that do not have the package yet. Works only inside the sandbox.
pub(crate) async fn boot(
    options: &Options,
    image: &Image,
    size: u8,
    disks: Disks,
) -> anyhow::Result<ContainerHosts> {
    let binaries = options.binaries()?;
    let sandbox = Sandbox::new(Path::new(HOSTS))?;
    let package = packages::build_package(&binaries, sandbox.directory())?;
    ContainerHosts::boot(sandbox, image, &package, binaries, size, disks).await
}
