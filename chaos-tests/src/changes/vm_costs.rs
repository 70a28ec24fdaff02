//! Measures what the evidence for a verdict costs the app: the inspection of its VM, and the record of its boot.

use super::change::Change;
use super::stage::{BASE, Stage, completed};
use crate::cluster::APP;
use crate::report::Figure;
use crate::witness::Usage;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::time::Duration;

const BOOT_RECORD: &str = "boot_record_ratio";
const VM_CHECK: &str = "vm_check_cpu_ms";
const PAUSE: &str = "inspection_pause_ms";
const EXTRA_MEMORY: &str = "inspection_extra_mb";
pub const FIGURES: [&str; 4] = [BOOT_RECORD, VM_CHECK, PAUSE, EXTRA_MEMORY];

/// Starts 100,000 servers, each with a map of 20 keys.
const CROWD: &str = "for _ <- 1..100_000, do: Agent.start(fn -> Map.new(1..20, &{&1, \"value\"}) end); :ok";

/// Starts a server with a state of a million entries and a table of 2 GB, and a client that keeps the longest time that
/// one of its calls has taken. The two collections move the state to the old heap, as in a server that has run for a while.
const HEAVY: &str = "{:ok, server} = Agent.start(fn ->
  table = :ets.new(:wide_rows, [:public])
  row = :erlang.make_tuple(131_072, 0)
  for key <- 1..2_048, do: :ets.insert(table, {key, row})
  Map.new(1..1_000_000, &{&1, {&1, :open}})
end)
for type <- [:major, :minor, :minor], do: :erlang.garbage_collect(server, type: type)
longest = :atomics.new(1, [])
:persistent_term.put(:longest_call, longest)
spawn(fn ->
  Stream.run(Stream.repeatedly(fn ->
    {took, :ok} = :timer.tc(fn -> Process.sleep(1); Agent.get(server, fn _ -> :ok end, :infinity) end)
    :atomics.put(longest, 1, max(took, :atomics.get(longest, 1)))
  end))
end)
:ok";

/// Prints that time in microseconds, and resets it.
const LONGEST_CALL: &str = ":atomics.exchange(:persistent_term.get(:longest_call), 1, 0)";

/// Changes of the Elixir project: one that nothing in the VM is affected by, and one that makes relupd search all of it.
const UNRELATED: &str = "new-route";
const SEARCHED_FOR: &str = "struct-field";

/// The record is turned on and off this many times, so that a drift in the machine's speed affects both alike.
const ROUNDS: usize = 3;
const BOOTS_PER_ROUND: usize = 5;
const BOOT_PATIENCE: Duration = Duration::from_secs(60);

impl Stage {
    /// Pushes a change, evaluates `expression` in a new VM of the unchanged project, and returns the change's version.
    async fn push_and_fill(&mut self, name: &str, expression: &str) -> anyhow::Result<String> {
        let change = Change::all(&[name.to_owned()])?.remove(0);
        self.prepare(&change).await?;
        let version = self.push(&change, &change.steps[0], BASE).await?;
        self.ctl.run(&["app", "rpc", APP, expression, "--timeout", "2m"]).await?;
        Ok(version)
    }

    async fn pid(&self) -> anyhow::Result<u32> {
        Ok(self.vm().await?.split('-').next().unwrap_or_default().parse()?)
    }

    async fn longest_call_ms(&self) -> anyhow::Result<f64> {
        let printed = self.ctl.run(&["app", "rpc", APP, LONGEST_CALL]).await?.stdout;
        Ok(printed.trim().parse::<f64>().with_context(|| format!("unexpected time: {printed}"))? / 1000.0)
    }

    /// Stops the app, and returns the seconds from its start until relupd reports it healthy.
    async fn time_a_boot(&self) -> anyhow::Result<f64> {
        let is_healthy =
            async || anyhow::Ok(self.ctl.status().await?.instance("n1", APP)?.health == "healthy");
        self.ctl.run(&["app", "stop", APP, "--allow-downtime"]).await?;
        let is_down = async || {
            Ok((http::get(self.app, "/health").await.is_err() && !is_healthy().await?).then_some(()))
        };
        wait::until("the app has stopped", BOOT_PATIENCE, is_down).await?;
        let began = monotonic();
        self.ctl.run(&["app", "start", APP]).await?;
        // Each `relupctl status` takes CPU time from the boot, so none runs before the app answers.
        wait::closely("the app answers", BOOT_PATIENCE, async || {
            http::get(self.app, "/health").await.map(Some)
        })
        .await?;
        wait::closely("the app is healthy", BOOT_PATIENCE, async || Ok(is_healthy().await?.then_some(())))
            .await?;
        Ok(monotonic().since(began).as_secs_f64())
    }
}

/// The wanted figures, from a stage with the Elixir project.
pub async fn measure(stage: &mut Stage, wants: impl Fn(&str) -> bool) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    if wants(BOOT_RECORD) {
        figures.push(boot_record(stage).await?);
    }
    if wants(VM_CHECK) {
        figures.push(vm_check(stage).await?);
    }
    if wants(PAUSE) || wants(EXTRA_MEMORY) {
        figures.extend(inspection(stage).await?);
    }
    Ok(figures)
}

/// `vm_check_cpu_ms`: the CPU time that the VM spends on one verdict, for which it searches every state for a struct.
async fn vm_check(stage: &mut Stage) -> anyhow::Result<Figure> {
    let version = stage.push_and_fill(SEARCHED_FOR, CROWD).await?;
    let pid = stage.pid().await?;
    let used = || Usage::of(pid).map(|usage| usage.cpu_seconds).context("the VM is gone");
    let before = used()?;
    let diff = stage.ctl.run(&["release", "diff", BASE, &version]).await?.stdout;
    let took = used()? - before;
    ensure!(diff.contains("1 process holds one"), "the VM was not inspected: {diff}");
    Ok(Figure::measured(VM_CHECK, took * 1000.0, "ms"))
}

/// `inspection_pause_ms` and `inspection_extra_mb`: the longest call to a large server, and the growth of the VM's peak
/// memory, while a rollout is planned. Each is the worse of two changes.
async fn inspection(stage: &mut Stage) -> anyhow::Result<[Figure; 2]> {
    let (mut pause_ms, mut extra_mb) = (0.0_f64, 0.0_f64);
    for (name, method) in [(UNRELATED, "hot"), (SEARCHED_FOR, "restart")] {
        let version = stage.push_and_fill(name, HEAVY).await?;
        let pid = stage.pid().await?;
        stage.longest_call_ms().await?;
        let before = Usage::reset_peak(pid).context("the VM is gone")?;
        let plan = stage.ctl.plan(APP, &version).await?;
        extra_mb = extra_mb.max(Usage::of(pid).context("the VM is gone")?.peak_rss_mb - before.rss_mb);
        pause_ms = pause_ms.max(stage.longest_call_ms().await?);
        let step = &plan.steps[0];
        ensure!(step.verdict.starts_with(method), "{name} should be {method}, but: {}", step.verdict);
    }
    Ok([
        Figure::cost(PAUSE, pause_ms, "ms").with_target(50.0),
        Figure::memory(EXTRA_MEMORY, extra_mb, "MB", 50.0),
    ])
}

/// `boot_record_ratio`: the median time until the app is healthy with the record, relative to that without it.
async fn boot_record(stage: &Stage) -> anyhow::Result<Figure> {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (environment, times) in ["RELUPD_BOOT_RECORD = \"off\"", ""].into_iter().zip(&mut times) {
            stage.apply_spec(environment, "").await?;
            completed(&stage.ctl.carry_out(&stage.ctl.plan_settings(APP).await?).await?)?;
            for _ in 0..BOOTS_PER_ROUND {
                times.push(stage.time_a_boot().await?);
            }
        }
    }
    let [without, with] = times.map(|mut times| {
        times.sort_by(f64::total_cmp);
        times[times.len() / 2]
    });
    Ok(Figure::measured(BOOT_RECORD, with / without, "times"))
}
