//! Measures relupd against its bounds.

use crate::common::{self, Options};
use chaos_tests::bench::{self, Benchmarks, figures};
use chaos_tests::cluster;
use chaos_tests::report::{RunReport, machine};
use clap::Args;
use clap::builder::PossibleValuesParser;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::runtime::Builder;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Directory for all files; clusters of an earlier run there are removed
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    directory: PathBuf,
    /// Measure only this figure; may be repeated
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(figures()))]
    only: Vec<String>,
}

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    common::until_interrupted(&mut Builder::new_multi_thread(), run(options, arguments))
}

async fn run(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let directory = std::path::absolute(&arguments.directory)?;
    let binaries = options.binaries()?;
    let clusters = directory.join("clusters");
    remove_earlier_run(&clusters)?;
    let bench = Benchmarks { directory: clusters.clone(), binaries, only: arguments.only.clone() };
    let mut report = RunReport::default();
    report.note(machine());
    let failed = bench::run(&bench, &mut report).await;
    report.write(&directory.join("report.json"))?;
    common::print_with_notes(&report);
    for error in &failed {
        eprintln!("not measured: {error:#}; logs are below {}", clusters.display());
    }
    Ok(failed.is_empty() && report.passes(options.measure))
}

/// Stops the daemons of an earlier run and removes its files.
fn remove_earlier_run(clusters: &Path) -> anyhow::Result<()> {
    for cluster in children(clusters) {
        cluster::clean_up(&cluster);
        // The canary benchmark runs several clusters side by side.
        for inner in children(&cluster) {
            cluster::clean_up(&inner);
        }
    }
    common::remove_if_exists(clusters)?;
    Ok(fs::create_dir_all(clusters)?)
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).collect()
}
