//! The long suites that boot no hosts of their own, or only some.

use super::builds::{self, releases};
use super::chaos::{self, DEBUG, OPTIMIZED, PACKAGED};
use crate::job::Job;
use crate::process::has_program;
use crate::sources;
use std::fs;

const NEWEST_OTP: &str = "target/tools/conda/elixir";

pub(crate) fn sim(job: &mut Job<'_>) -> anyhow::Result<()> {
    let first = job.seed * 100_000;
    let mut replay = job.command(&format!("node/sim/released/run.sh {PACKAGED}/relupd-sim 250 {first}"));
    job.execute(replay.env("RELEASED", releases(job)?.join(" ")))?;
    let size = if job.is_whole() { "--seeds 10000 --nodes 1000" } else { "--seeds 5000 --nodes 0" };
    let report = "target/sim/report.json";
    let mut seeds = job.command(&format!("{PACKAGED}/relupd-sim --from {first} {size} --report {report}"));
    // Freed memory is not returned to the system, because a thousand nodes keep reusing the same pages.
    job.measure(report, seeds.env("MIMALLOC_PURGE_DELAY", "-1"))
}

pub(crate) fn sim_bugs(job: &mut Job<'_>) -> anyhow::Result<()> {
    let mut command = job.command("node/sim/bugs/run.sh");
    if !job.is_whole() {
        command.args(job.sample(12, sources::names_in(&job.run.root, "node/sim/bugs", "patch")?)?);
    }
    // Other steps may leave no processor time for a while.
    job.execute(command.env("PATIENCE", "3600").env_remove("SEEDS"))
}

/// Only the debug build has fail points.
pub(crate) fn crash_matrix(job: &mut Job<'_>) -> anyhow::Result<()> {
    let mut parts = Vec::from(["whole", "shared", "mixed"].map(|layout| format!("{layout} --cells 160")));
    if !job.is_whole() {
        let older = job.sample(1, vec!["shared", "mixed"])?.concat();
        parts = vec!["whole --cells 40 --hangs 1".to_owned(), format!("{older} --cells 10 --hangs 0")];
    }
    chaos::each(job, parts, |job, part| {
        chaos::play_with(job, DEBUG, "target/debug", &format!("crash --layout {part} --seed {}", job.seed))
    })
}

pub(crate) fn changes(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.install("newest-otp")?;
    let mut parts = Vec::new();
    let newest = format!("changes --toolchain {NEWEST_OTP} --seed {}", job.seed);
    let harness;
    if job.is_whole() {
        builds::optimized(job)?;
        harness = OPTIMIZED;
        parts.push(format!("changes --seed {}", job.seed));
        if has_program("micromamba") {
            check_safe_points(job)?;
            parts.push(newest);
        } else {
            job.skip("the newest OTP", "it needs micromamba, which installs it from conda-forge")?;
        }
    } else {
        harness = DEBUG;
        check_safe_points(job)?;
        parts.push(format!("{newest} --generated 30 {}", job.sample(20, written_changes(job)?)?.join(" ")));
        parts.push("changes --only inspection_extra_mb".to_owned());
    }
    chaos::each(job, parts, |job, part| chaos::play_with(job, harness, PACKAGED, &part))
}

/// Safe points work differently from OTP 27 on, and the integration tests run these checks only on the system's OTP.
fn check_safe_points(job: &Job<'_>) -> anyhow::Result<()> {
    let out = "target/safe-points";
    fs::create_dir_all(job.run.root.join(out))?;
    job.run(&format!("{NEWEST_OTP}/bin/erlc -o {out} node/tests/erlang/safe_points.erl"))?;
    let erl = format!("{NEWEST_OTP}/bin/erl -noshell -env ERL_CRASH_DUMP_SECONDS 0");
    let checks = [
        "accepting_loop",
        "backlog",
        "idle",
        "linked_acceptor",
        "short_limit",
        "slipped",
        "slow_conversion",
        "starved",
        "timeouts",
    ];
    for check in checks {
        job.run(&format!("timeout 300 {erl} -pa {out} node/otp/src/vm -run safe_points main {check}"))?;
    }
    Ok(())
}

fn written_changes(job: &Job<'_>) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in sources::files(&job.run.root, &[":(glob)chaos-tests/changes/*.toml"])? {
        let text = fs::read_to_string(job.run.root.join(file))?;
        let quoted = text.lines().filter_map(|line| line.strip_prefix("name = "));
        names.extend(quoted.map(|name| name.trim_matches('"').to_owned()));
    }
    Ok(names)
}

pub(crate) fn clusters(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        return chaos::play(job, "clusters");
    }
    chaos::play(job, &format!("clusters --sample 2 --seed {}", job.seed))
}

/// Judges the rollbacks, the memory and the disk space. `make bench` compares the speeds.
pub(crate) fn compare(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        job.install("compare")?;
        builds::optimized(job)?;
        return chaos::play_with(job, OPTIMIZED, PACKAGED, "compare");
    }
    let method = job.sample(1, vec!["hot", "restart", "overlap"])?.concat();
    chaos::play(job, &format!("compare --only {method} --only local-growth"))
}

/// Judges the counts and the memory of the benchmarks. `make bench` compares their speeds.
pub(crate) fn bench(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        builds::optimized(job)?;
        return chaos::play_with(job, OPTIMIZED, "target/release", "bench");
    }
    // The others take too long, or need the fake driver.
    let figures = vec![
        "large_release_push_to_health_s",
        "websockets_cut",
        "many_processes_memory_to_otp",
        "deploy_uploaded_kb",
    ];
    let figure = job.sample(1, figures)?.concat();
    chaos::play(job, &format!("bench --only hot_upgrade_outage_ms --only {figure}"))
}

pub(crate) fn fuzz(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        job.install("fuzz")?;
        return job.run("chaos-tests/fuzz/run.sh 600");
    }
    job.run("rm -rf target/fuzzing/seeds")?;
    job.run("escript chaos-tests/fuzz/seeds.escript target/fuzzing/seeds")?;
    mutate(job, "target/fuzzing/seeds")?;
    // There is a corpus only if the whole suite has run here.
    if job.run.root.join("target/fuzzing/corpus").exists() {
        mutate(job, "target/fuzzing/corpus")?;
    }
    Ok(())
}

/// `inputs` has a directory for each fuzz target, beside files that were needed to write them.
fn mutate(job: &Job<'_>, inputs: &str) -> anyhow::Result<()> {
    for target in fs::read_dir(job.run.root.join(inputs))? {
        let target = target?;
        if !target.path().is_dir() {
            continue;
        }
        let mut command = job.command("timeout 600 target/debug/relupd-fuzz");
        for input in fs::read_dir(target.path())? {
            command.arg(input?.path());
        }
        job.execute(command.env("FUZZ_TARGET", target.file_name()).env("FUZZ_SEED", job.seed.to_string()))?;
    }
    Ok(())
}

pub(crate) fn kernel(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.install("kernel")?;
    job.run(&format!("chaos-tests/kernel/run.sh {PACKAGED}"))
}

pub(crate) fn arm64(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.install("arm64")?;
    job.run("deploy/arm64.sh")
}
