//! What a hot upgrade of many processes costs their VM, compared with `release_handler` alone in the same run.

use super::benchmarks::Benchmarks;
use super::timings::Timings;
use crate::cluster::LocalCluster;
use crate::crowd::{self, APP, Crowd, NEW, OLD};
use crate::report::{Figure, RunReport};
use anyhow::{Context as _, ensure};
use std::path::Path;
use tokio::process::Command;

pub(super) const CPU: &str = "many_processes_cpu_to_otp";
pub(super) const MEMORY: &str = "many_processes_memory_to_otp";

const PROCESSES: &str = "200000";

/// The peak of a VM's memory varies by a tenth, so the figures are medians.
const ROUNDS: usize = 5;

/// Of one upgrade.
#[derive(Debug)]
struct Cost {
    ticks: f64,
    peak_kb: f64,
}

impl Cost {
    /// From the output of `crowd:usage()` before and after it.
    fn of(output: &str) -> anyhow::Result<Self> {
        let lines = output.lines().filter_map(|line| line.strip_prefix("usage "));
        let numbers: Vec<f64> =
            lines.flat_map(str::split_whitespace).map(str::parse).collect::<Result<_, _>>()?;
        let [before, _, after, peak_kb] =
            numbers.try_into().ok().with_context(|| format!("no usage in: {output}"))?;
        Ok(Self { ticks: after - before, peak_kb })
    }
}

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut cpu = Timings::default();
    let mut memory = Timings::default();
    for round in 1..=ROUNDS {
        let directory = bench.directory.join(format!("crowd-{round}"));
        let cluster = LocalCluster::prepare(&directory, bench.binaries.clone(), 1)?;
        let alone = by_otp(&cluster.directory().join("otp")).await?;
        let ours = by_relupd(cluster).await?;
        cpu.push(ours.ticks / alone.ticks);
        memory.push(ours.peak_kb / alone.peak_kb);
        report.note(format!(
            "{CPU}, round {round}: a rollout with its checks over {PROCESSES} processes: {ours:?}; OTP alone: {alone:?}"
        ));
    }
    report.push(Figure::cost(CPU, cpu.percentile(50), "times"));
    report.push(Figure::memory(MEMORY, memory.percentile(50), "times", 1.1));
    Ok(())
}

async fn by_relupd(mut cluster: LocalCluster) -> anyhow::Result<Cost> {
    cluster.form().await?;
    let spec = format!("environment.CROWD_SIZE = \"{PROCESSES}\"\nupgrade.method = \"hot\"");
    let crowd = Crowd::install(&cluster, &spec).await?;

    let plan = crowd.ctl.plan(APP, NEW).await?;
    let checks = &plan.steps[0].preflight.as_ref().context("the plan has no checks")?.checks;
    ensure!(!checks.is_empty() && checks.iter().all(|check| check.result != "unknown"), "{checks:?}");
    let before = crowd.rpc("crowd:usage().").await?;
    crowd::completed(&crowd.ctl.carry_out(&plan).await?)?;
    Cost::of(&format!("{before}\n{}", crowd.rpc("crowd:usage().").await?))
}

async fn by_otp(root: &Path) -> anyhow::Result<Cost> {
    std::fs::create_dir_all(root)?;
    // The old version comes last, so that its `RELEASES` file stays.
    for version in [NEW, OLD] {
        let unpacked = Command::new("tar")
            .arg("-xzf")
            .arg(crowd::archive(version).await?)
            .current_dir(root)
            .status()
            .await?;
        ensure!(unpacked.success(), "cannot unpack {version}");
    }
    let upgrade = format!(
        r#"{{ok, New}} = release_handler:set_unpacked(filename:absname("releases/{NEW}/{APP}.rel"), []),
        crowd:usage(), {{ok, _, _}} = release_handler:install_release(New), crowd:usage(), halt()."#
    );
    let script = r#"exec erts-*/bin/erl -noshell -mode embedded -boot "$0/start" -config "$0/sys" -args_file "$0/vm.args" -eval "$1""#;
    let mut vm = Command::new("sh");
    vm.args(["-c", script, &format!("releases/{OLD}"), &upgrade])
        .env("CROWD_SIZE", PROCESSES)
        .current_dir(root);
    Cost::of(&String::from_utf8_lossy(&vm.output().await?.stdout))
}
