//! Breaks a node at every point of every upgrade path. Passes only if the node always ends entirely on one version.

use crate::common::{self, Options};
use chaos_tests::cluster;
use chaos_tests::crash::{Matrix, ReleaseLayout, Selection};
use chaos_tests::report::Show;
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::runtime::Builder;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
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
    /// Seed that picks the cells [default: another one each time]
    #[arg(long)]
    seed: Option<u32>,
}

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    common::until_interrupted(&mut Builder::new_multi_thread(), run(options, arguments))
}

async fn run(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let directory = std::path::absolute(&arguments.directory)?;
    let binaries = options.binaries()?;
    remove_earlier_run(&directory)?;
    let mut matrix = Matrix::prepare(&directory, binaries, arguments.layout, Show::Stdout).await?;
    let seed = common::seed(arguments.seed);
    let selection =
        Selection { matching: arguments.only.clone(), limit: arguments.cells, hangs: arguments.hangs, seed };
    matrix.play(&selection).await?;
    let report = matrix.report();
    common::print_with_notes(&report);
    Ok(report.passes(options.measure))
}

/// Stops the daemons of an earlier run and removes its files.
fn remove_earlier_run(directory: &Path) -> anyhow::Result<()> {
    let node = directory.join("node");
    cluster::clean_up(&node);
    chaos_tests::crash::unmount(&node)?;
    common::remove_if_exists(directory)?;
    Ok(fs::create_dir_all(directory)?)
}
