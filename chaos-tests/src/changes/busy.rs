//! Measures hot upgrades of a busy app: what they do to its jobs and requests, and what it costs to know which code has run.

use super::change::Change;
use super::probes::Probes;
use super::requests::Requests;
use super::stage::{BASE, Stage, completed};
use crate::cluster::APP;
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use std::time::Duration;

const JOBS_LOST: &str = "jobs_lost_in_hot_deploys";
const THROUGHPUT: &str = "coverage_throughput_ratio";
pub const FIGURES: [&str; 2] = [JOBS_LOST, THROUGHPUT];

/// Each uses up one of the job's 20 attempts. They alternate between the upgrade and the downgrade.
const LOADS: usize = 10;

/// The flags are turned on and off this many times, so that a drift in the machine's speed affects both alike.
const ROUNDS: usize = 5;

/// Prints the least of many times to format a list of orders, in microseconds. Like a template, that consists of short calls.
const FORMAT: &str =
    "orders = for id <- 1..500, do: %{id: id, items: [{:book, id * 1.5}], note: \"order #{id}\"}
time = fn _ -> elem(:timer.tc(Kernel, :inspect, [orders, [pretty: true, limit: :infinity]]), 0) end
1..100 |> Enum.map(time) |> Enum.min()";

/// The wanted figures, from a stage with the busy project. A VM without flags has no throughput to compare.
pub async fn measure(stage: &mut Stage, wants: impl Fn(&str) -> bool) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    if wants(JOBS_LOST) {
        figures.extend(jobs(stage).await?);
    }
    if wants(THROUGHPUT) && stage.toolchain.has_flags().await? {
        figures.push(throughput(stage).await?);
    }
    Ok(figures)
}

/// `jobs_lost_in_hot_deploys` and `longest_request_among_jobs_ms`: one of two running jobs is in the way of each load.
async fn jobs(stage: &mut Stage) -> anyhow::Result<[Figure; 2]> {
    let change = Change::all(&["job-runs-the-change".to_owned()])?.remove(0);
    stage.prepare(&change).await?;
    let version = stage.push(&change, &change.steps[0], BASE).await?;
    let (vm, app) = (stage.vm().await?, stage.app);
    let running = async || {
        let probes = Probes::of(app).await?;
        anyhow::Ok(probes.get("jobs").context("the app has no jobs")?.matches("Shop.").count() as u64)
    };
    let (before, mut longest) = (running().await?, Duration::ZERO);
    ensure!(before == 2, "{before} jobs run instead of 2");
    for target in [version.as_str(), BASE].into_iter().cycle().take(LOADS) {
        let (rollout, requests) = Requests::during(app, stage.ctl.roll(APP, target)).await;
        completed(&rollout?)?;
        ensure!(stage.vm().await? == vm, "the app has restarted");
        ensure!(requests.failed.is_empty(), "requests have failed: {:?}", requests.failed);
        longest = longest.max(requests.longest);
    }
    Ok([
        Figure::exactly(JOBS_LOST, before - running().await?, 0),
        Figure::cost("longest_request_among_jobs_ms", longest.as_secs_f64() * 1000.0, "ms")
            .with_target(2000.0),
    ])
}

/// `coverage_throughput_ratio`: the speed of the app's code with the flags, relative to that without them.
async fn throughput(stage: &Stage) -> anyhow::Result<Figure> {
    let rpc = async |expression| anyhow::Ok(stage.ctl.run(&["app", "rpc", APP, expression]).await?.stdout);
    let mut least = [f64::INFINITY; 2];
    for _ in 0..ROUNDS {
        let settings = [("RELUPD_COVERAGE = \"off\"", ":none"), ("", ":function")];
        for ((environment, mode), least) in settings.into_iter().zip(&mut least) {
            stage.apply_spec(environment, "").await?;
            completed(&stage.ctl.carry_out(&stage.ctl.plan_settings(APP).await?).await?)?;
            let found = rpc(":code.get_coverage_mode(Inspect.Algebra)").await?;
            ensure!(found.trim() == mode, "the mode is {found} instead of {mode}");
            *least = least.min(rpc(FORMAT).await?.trim().parse()?);
        }
    }
    let [without, with] = least;
    Ok(Figure::measured(THROUGHPUT, without / with, "times"))
}
