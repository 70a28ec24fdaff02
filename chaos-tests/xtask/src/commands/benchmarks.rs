//! Runs each benchmark with this version and with the previous release, in turns.

use super::builds::previous_release;
use super::chaos::{self, OPTIMIZED};
use crate::job::{Job, remove_report};
use crate::regression::Rounds;
use crate::results::{Measurements, read_json};
use anyhow::{Context as _, ensure};

/// Which harness measures the previous release.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Harness {
    /// Both versions are measured by the same code.
    Current,
    /// The measured code is linked into the harness.
    Own,
}

pub(crate) fn consensus(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(
        job,
        Harness::Current,
        "bench --only commit_p50_ms --only verdict_to_halt_p99_ms --only node_death_detected_p99_ms",
    )
}

pub(crate) fn hot_upgrade(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(
        job,
        Harness::Current,
        "bench --only hot_upgrade_outage_ms --only vm_death_to_verdict_p99_ms --only suspend_ms_p99",
    )
}

pub(crate) fn driver(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Own, "bench --only hot_upgrade_driver_ms_p50")
}

pub(crate) fn large_release(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "bench --only large_release_push_to_health_s")
}

pub(crate) fn latencies(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "bench --only rpc_all_p50_ms --only web_event_to_page_ms")
}

pub(crate) fn processes(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "bench --only many_processes_memory_to_otp")
}

pub(crate) fn gates(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "bench --only canary_crash_to_halt_ms")
}

pub(crate) fn deploy(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "bench --only deploy_overhead_s --only deploy_check_cpu_ratio")
}

pub(crate) fn aging(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "bench --only aged_rollout_cpu_ratio")
}

pub(crate) fn analysis(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Own, "changes --only analysis_ms")
}

pub(crate) fn pauses(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "changes --only inspection_pause_ms --only mixed_version_requests")
}

pub(crate) fn edits(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "compare --only edits")
}

pub(crate) fn throughput(job: &mut Job<'_>) -> anyhow::Result<()> {
    compare(job, Harness::Current, "hosts --hosts 3 idle then throughput")
}

pub(crate) fn installation(job: &mut Job<'_>) -> anyhow::Result<()> {
    let scenes = ["hosts --hosts 3 smoke", "hosts --hosts 3 setup --quick"];
    chaos::each(job, scenes, |job, scene| compare(job, Harness::Current, scene))
}

fn compare(job: &mut Job<'_>, harness: Harness, line: &str) -> anyhow::Result<()> {
    let version = previous_release(job)?;
    let programs = format!("target/released/{version}/optimized");
    let program = match harness {
        Harness::Current => OPTIMIZED.to_owned(),
        Harness::Own => format!("{programs}/chaos"),
    };
    let current = || {
        let (code, report) = measure(job, OPTIMIZED, "target/release", line)?;
        ensure!(code == 0, "the benchmark failed with this version");
        Ok(report)
    };
    // The release may have a fault that the benchmark counts, and that has been fixed since. Its times still compare.
    let previous = || {
        let (_, report) =
            measure(job, &program, &programs, line).with_context(|| format!("cannot measure {version}"))?;
        anyhow::Ok(report)
    };
    let mut rounds = Rounds::default();
    while rounds.need_another() {
        // A machine that gets slower or faster must not favor one version.
        if rounds.current.len().is_multiple_of(2) {
            rounds.current.push(current()?);
            rounds.previous.push(previous()?);
        } else {
            rounds.previous.push(previous()?);
            rounds.current.push(current()?);
        }
    }
    conclude(job, harness, &version, rounds)
}

/// Returns the exit code and the report.
fn measure(job: &Job<'_>, harness: &str, programs: &str, line: &str) -> anyhow::Result<(i32, Measurements)> {
    let (mut command, report) = chaos::command(job, harness, programs, line);
    let report = job.run.root.join(report);
    remove_report(&report)?;
    let code = job.exit_code(&mut command)?;
    Ok((code, read_json(&report)?))
}

fn conclude(job: &mut Job<'_>, harness: Harness, version: &str, mut rounds: Rounds) -> anyhow::Result<()> {
    let mut compared = 0;
    let mut regressed = Vec::new();
    for comparison in rounds.compare() {
        let name = &comparison.name;
        let mut figure = comparison.figure.clone();
        figure["previous"] = comparison.previous_median().into();
        job.measurements.figures.push(figure);
        if !comparison.is_judged() {
            continue;
        }
        // A harness of its own may not know the figure. With ours, a missing figure means that the measurement failed.
        let is_complete = comparison.previous.len() == rounds.previous.len();
        ensure!(
            is_complete || harness == Harness::Own,
            "cannot measure {name} with {version}; see the errors above"
        );
        if comparison.previous.is_empty() {
            job.skip(name, &format!("{version} does not report it"))?;
            continue;
        }
        compared += 1;
        let note =
            format!("{name}: {:.3?} now, and {:.3?} in {version}", comparison.current, comparison.previous);
        job.say(&note)?;
        job.measurements.notes.push(note);
        if comparison.is_worse() {
            regressed.push(name.clone());
        }
    }
    job.measurements.notes.extend(rounds.current.pop().into_iter().flat_map(|last| last.notes));
    ensure!(compared > 0, "the benchmark has no figure that both versions report");
    ensure!(regressed.is_empty(), "these are clearly worse than in {version}: {}", regressed.join(", "));
    Ok(())
}
