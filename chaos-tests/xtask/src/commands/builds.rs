//! Installs tools, and builds what the other steps run.

use super::cargo::cargo;
use crate::job::Job;
use crate::level::Level;
use crate::process::is_root;
use anyhow::Context as _;

fn needs_only_quick_tests(job: &Job<'_>) -> bool {
    matches!(job.run.level, Level::Check | Level::Test) && job.run.options.tests.is_empty()
}

pub(crate) fn tools(job: &mut Job<'_>) -> anyhow::Result<()> {
    if needs_only_quick_tests(job) {
        return job.install("test");
    }
    job.install(if job.run.level.is_long() { "test-all" } else { "integration" })
}

pub(crate) fn linters(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.install("lint")?;
    job.install("dialyzer")
}

/// End-to-end tests start the real programs, so those are built with the tests.
pub(crate) fn everything(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.execute(&mut cargo(job, "build --all-targets"))
}

/// Tests would build the sample apps themselves, but wait for each other meanwhile.
pub(crate) fn samples(job: &mut Job<'_>) -> anyhow::Result<()> {
    let mut apps = vec!["."];
    if !needs_only_quick_tests(job) {
        apps.extend(["elixir", "guestbook", "choir", "crowd", "rows"]);
        // Only the tests on hosts use it.
        if is_root() {
            apps.push("proxied");
        }
    }
    for app in apps {
        job.run(&format!("chaos-tests/sample/{app}/build.sh target/samples/{app}"))?;
    }
    Ok(())
}

pub(crate) fn harness(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.execute(&mut cargo(job, "build --bins"))
}

pub(crate) fn package(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.run("make deb")
}

/// The harness, and programs with the fake driver, with the package's compiler settings.
pub(crate) fn optimized(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.run("cargo build --release -p relupd -p relupctl -p chaos-tests --features relupd/testing")
}

/// The same build of the release that the benchmarks compare with.
pub(crate) fn baseline(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.run(&format!("deploy/released.sh {} optimized", previous_release(job)?))
}

pub(crate) fn released(job: &mut Job<'_>) -> anyhow::Result<()> {
    for version in releases(job)? {
        job.run(&format!("deploy/released.sh {version} programs"))?;
    }
    Ok(())
}

pub(crate) fn simulator(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.install("sim-bugs")?;
    job.run("node/sim/bugs/build.sh")
}

/// The releases that a suite tests against, oldest first.
pub(super) fn releases(job: &Job<'_>) -> anyhow::Result<Vec<String>> {
    if let Some(version) = &job.run.options.released {
        return Ok(vec![version.clone()]);
    }
    let mut all = crate::releases::all(&job.run.root)?;
    if !job.is_whole() {
        all = Vec::from_iter(all.pop());
    }
    Ok(all)
}

pub(super) fn previous_release(job: &Job<'_>) -> anyhow::Result<String> {
    releases(job)?.pop().context("deploy/released.sh lists no release")
}
