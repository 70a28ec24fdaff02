//! Runs the demo in a directory of its own, and stops or keeps its cluster.

mod excerpt;
mod story;

use anyhow::{Context as _, bail};
use chaos_local::artifacts::Binaries;
use chaos_local::cluster::{self, LocalCluster};
use chaos_local::interrupt::until_interrupted;
use chaos_local::report::{RunReport, Show};
use clap::Parser;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use story::Demo;
use tokio::runtime::Builder;

/// Marks the directory as the demo's own.
const MARKER: &str = "made-by-chaos-demo";

/// Demonstrate relupd on this machine, and check what it promises
#[derive(Debug, Parser)]
#[command(name = "demo")]
struct Arguments {
    /// Directory for all files; files of an earlier run there are removed
    #[arg(long, value_name = "DIR", default_value = "target/demo")]
    directory: PathBuf,
    /// Leave the cluster running
    #[arg(long)]
    keep: bool,
    /// Stop what an earlier run has left running, then exit
    #[arg(long, conflicts_with = "keep")]
    stop: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match until_interrupted(&mut Builder::new_multi_thread(), run(&arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the demo failed (logs are below {}): {error:#}", arguments.directory.display());
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let show = Show::Stdout;
    let directory = std::path::absolute(&arguments.directory)?;
    if arguments.stop {
        cluster::clean_up(&directory);
        return Ok(());
    }
    let binaries = Binaries::of_this_build()?;
    remove_earlier_run(&directory)?;
    let mut cluster = LocalCluster::prepare(&directory, binaries, 3)?;
    cluster.enable_proxies()?;
    cluster.form().await?;
    let demo = Demo::prepare(&cluster, show).await?;
    let mut report = RunReport::default();
    let played = Box::pin(demo.play(&mut report)).await;
    report.write(&directory.join("report.json"))?;
    played?;
    show.say(&format!(
        "\nAll checks passed. The full output, and a log of every request, are in {}.",
        arguments.directory.display()
    ));
    if arguments.keep {
        let project = demo.project().to_owned();
        keep(&mut cluster, &project, show)?;
    } else {
        show.say("To try your own changes on this cluster, run `make demo KEEP=1`.");
    }
    Ok(())
}

/// Stops an earlier run and removes its files. Refuses a directory that the demo did not create.
fn remove_earlier_run(directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let marker = directory.join(MARKER);
    let entries: Vec<DirEntry> = fs::read_dir(directory)?.collect::<Result<_, _>>()?;
    if !marker.exists() && !entries.is_empty() {
        bail!(
            "{} is neither empty nor created by the demo: choose another directory with --directory",
            directory.display()
        );
    }
    fs::write(&marker, "made by `make demo`, which removes everything here when it runs again\n")?;
    cluster::clean_up(directory);
    for entry in entries.iter().filter(|entry| entry.file_name() != MARKER) {
        let path = entry.path();
        let removed =
            if entry.file_type()?.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

fn keep(cluster: &mut LocalCluster, project: &Path, show: Show) -> anyhow::Result<()> {
    cluster.keep();
    show.say("\nThe cluster keeps running until `make clean-demo` or the next demo:");
    for (index, (name, app)) in cluster.apps().into_iter().enumerate() {
        let ctl = cluster.ctl(index);
        show.block(&format!(
            "{name}: export RELUPCTL_SOCKET={}    curl http://{app}/",
            ctl.socket().display()
        ));
    }
    show.block(&format!("the project, whose last commit is the broken one: {}", project.display()));
    show.block(&format!("relupctl: {}", cluster.ctl(0).program().display()));
    show.block(&format!("the dashboard, by a link that works once: {}", cluster.serve_dashboard()?));
    Ok(())
}
