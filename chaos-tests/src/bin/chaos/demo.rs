//! Demonstrates relupd on one machine: three daemons, a real release under load, and several failures. Passes
//! only if everything that is promised was observed.

use crate::common::{self, Options};
use anyhow::{Context as _, bail};
use chaos_tests::artifacts::Samples;
use chaos_tests::cluster::{self, LocalCluster, SpecConfig};
use chaos_tests::report::{RunReport, Show};
use chaos_tests::scenes::{self, SceneContext};
use clap::Args;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Builder;

/// Pushed in this order. The first is installed first.
const VERSIONS: [&str; 5] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0"];

/// Marks the directory as the demo's own.
const MARKER: &str = "made-by-chaos-demo";

#[derive(Debug, Args)]
pub(crate) struct Arguments {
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

pub(crate) fn main(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    common::until_interrupted(&mut Builder::new_multi_thread(), run(options, arguments))
        .with_context(|| format!("the demo failed (logs are below {})", arguments.directory.display()))
}

async fn run(options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let show = Show::Stdout;
    let directory = std::path::absolute(&arguments.directory)?;
    if arguments.stop {
        cluster::clean_up(&directory);
        return Ok(true);
    }
    let binaries = options.binaries()?;
    remove_earlier_run(&directory)?;
    show.heading("1. One command deploys an edit, and the app keeps its state and its connections");
    scenes::deploy_one_line(&directory.join("developer"), &binaries.relupctl, show)
        .await
        .context("scene 1")?;
    show.say("");
    show.say("building five versions of the sample app with rebar3, unless they are cached");
    let samples = Samples::shared().await?;
    let cluster = LocalCluster::prepare(&directory, binaries, 3)?;
    let mut context = SceneContext { cluster, samples, show };
    let mut report = RunReport::default();
    let played = play(&mut context, &mut report).await;

    let path = directory.join("report.json");
    report.write(&path)?;
    played?;
    show.heading("Summary");
    show.block(&report.table());
    let observed = report.passes(options.measure);
    show.say(&format!(
        "\n{}; figures: {}",
        if observed { "everything promised was observed" } else { "NOT everything promised was observed" },
        path.display()
    ));
    if arguments.keep {
        keep(&mut context, show)?;
    }
    Ok(observed)
}

async fn play(context: &mut SceneContext, report: &mut RunReport) -> anyhow::Result<()> {
    let show = context.show;
    let quick = SpecConfig { bake: Duration::from_secs(1), ..SpecConfig::default() };
    show.heading("2. Three daemons become a cluster");
    scenes::form_cluster(context).await.context("scene 2")?;
    show.heading("3. Five releases are pushed, 0.1.0 is installed and started");
    scenes::install_first(context, &quick, &VERSIONS).await.context("scene 3")?;
    show.heading("4. 0.2.0 is rolled hot, under load");
    report.extend(scenes::upgrade_hot(context).await.context("scene 4")?);
    show.heading("5. 0.3.0 fails its health checks on the second node");
    report.extend(scenes::revert_unhealthy_release(context).await.context("scene 5")?);
    show.heading("6. The code_change of 0.3.1 crashes");
    report.extend(scenes::crash_code_change(context).await.context("scene 6")?);
    show.heading("7. The leader's daemon is killed during a hot rollout back to 0.1.0");
    // The leader must die while a node bakes, so this scene bakes longer.
    let slower = context.cluster.write_spec(&SpecConfig::default())?;
    context.cluster.ctl(0).run(&["app", "apply", &slower.to_string_lossy()]).await.context("scene 7")?;
    report.extend(scenes::kill_leader(context).await.context("scene 7")?);
    show.heading("8. 0.2.0 comes with another port, and fails on the second node");
    report.extend(scenes::revert_version_and_port(context, &quick).await.context("scene 8")?);
    show.heading("9. An Elixir app migrates its database, and a migration fails");
    report.extend(scenes::migrate_database(context).await.context("scene 9")?);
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
    fs::write(&marker, "made by `chaos demo`, which removes everything here when it runs again\n")?;
    cluster::clean_up(directory);
    for entry in entries.iter().filter(|entry| entry.file_name() != MARKER) {
        let path = entry.path();
        let removed =
            if entry.file_type()?.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

fn keep(context: &mut SceneContext, show: Show) -> anyhow::Result<()> {
    context.cluster.keep();
    show.say("\nthe cluster keeps running; to talk to it:");
    for (index, (name, app)) in context.cluster.apps().into_iter().enumerate() {
        let ctl = context.cluster.ctl(index);
        show.block(&format!(
            "{name}: export RELUPCTL_SOCKET={}    curl http://{app}/info",
            ctl.socket().display()
        ));
    }
    show.say(&format!("the dashboard, by a link that works once: {}", context.cluster.serve_dashboard()?));
    show.say("`make clean-demo` stops it, as does the next run");
    Ok(())
}
