//! The latency of `app console` and `app rpc`, from the start of relupctl to its exit.

use super::benchmarks::Benchmarks;
use super::timings::Timings;
use crate::artifacts::choirs;
use crate::choir::Choir;
use crate::cluster::LocalCluster;
use crate::report::{Figure, RunReport};
use relupd_sys::clock::monotonic;

pub(super) const PROMPT: &str = "console_first_prompt_ms";
pub(super) const RPC: &str = "rpc_all_p50_ms";

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut cluster = LocalCluster::prepare(&bench.directory.join("console"), bench.binaries.clone(), 3)?;
    cluster.allow_roots_everywhere()?;
    cluster.form().await?;
    let radio = Choir::on(&cluster, "radio", "")?;
    radio.prepare(&choirs(None).await?, "mode = \"off\"").await?;
    radio.roll(Some("1.0.0")).await?;
    // Without input a console exits at its first prompt.
    let console = ["app", "console", "radio", "--node", "n3"];
    for (figure, words, percentile, target) in
        [(PROMPT, console, 100, 300.0), (RPC, ["app", "rpc", "radio", "1 + 1", "--all"], 50, 20.0)]
    {
        let mut samples = Timings::default();
        for _ in 0..100 {
            let began = monotonic();
            radio.ctl.run(&words).await?;
            samples.push(monotonic().since(began).as_secs_f64() * 1e3);
        }
        report.push(Figure::cost(figure, samples.percentile(percentile), "ms").with_target(target));
        report.note(format!("{figure}: `relupctl {}`, Elixir; {}", words.join(" "), samples.describe()));
    }
    Ok(())
}
