//! How well the gates tell regressions from harmless changes, how fast they halt a rollout, and what the collector costs.

use super::{Benchmarks, Timings};
use crate::canary::alone::Alone;
use crate::canary::cases::{self, Outcomes, SORTS, Sort, harmless_traffic};
use crate::canary::recordings::Recordings;
use crate::canary::releases::{BASE, BROKEN, HARMLESS, Releases};
use crate::canary::replay::Replay;
use crate::canary::stage::Stage;
use crate::canary::traffic::{Request, Traffic};
use crate::cluster::APP;
use crate::http::{KeptAlive, PATIENCE};
use crate::report::{Figure, RunReport};
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use relupd_core::gates::LEAST_IN_CHANGED_CODE;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::sleep;

pub(super) use crate::canary::cases::{CAUGHT, FALSE};

pub(super) const HALT: &str = "canary_crash_to_halt_ms";
pub(super) const THROUGHPUT: &str = "collector_throughput_ratio";

const REAL: usize = 12;
const HALTS: usize = 20;

/// How long the old release runs under traffic before the first real rollout.
const BASELINE: Duration = Duration::from_secs(120);

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let directory = bench.directory.join("canary");
    let releases = &Releases::build(&directory.join("releases"), HARMLESS.len()).await?;
    if bench.wants(&[THROUGHPUT]) {
        throughput(releases, report).await?;
    }
    if !bench.wants(&[CAUGHT, FALSE, HALT]) {
        return Ok(());
    }
    let (recordings, replay) = (Recordings::record(releases).await?, Replay::full(rand::random()));
    report.note(format!("canary replay: {replay:?}"));
    let replayed_regressions =
        SORTS.iter().map(|sort| replay.regressions(&recordings, sort)).collect::<Result<Vec<_>, _>>()?;
    let replayed_harmless = replay.harmless(&recordings)?;
    let stage = async |name: &str, nodes, versions: &[&str]| {
        Stage::set_up(&directory.join(name), bench.binaries.clone(), nodes, (releases, versions)).await
    };
    let regressions = try_join_all(SORTS.iter().map(async |sort| {
        let stage = stage(sort.gate, 3, &[BROKEN]).await?;
        anyhow::Ok((regressions(&stage, sort).await?, stage))
    }));
    let harmless = try_join_all([3, 3, 1].into_iter().enumerate().map(async |(index, nodes)| {
        harmless(&stage(&format!("harmless-{index}"), nodes, &HARMLESS).await?, index * HARMLESS.len()).await
    }));
    let (real_regressions, real_harmless) = tokio::try_join!(Box::pin(regressions), Box::pin(harmless))?;
    for ((sort, (real, _)), replayed) in SORTS.iter().zip(&real_regressions).zip(&replayed_regressions) {
        let all = note(report, sort.figure, real, replayed);
        report.push(sort.caught(&all));
    }
    let all = note(report, FALSE, &real_harmless.concat(), &replayed_harmless);
    report.push(cases::false_rollbacks(&all));
    let (_, stage) = real_regressions.into_iter().next().context("no stage")?;
    halts(&stage, report).await
}

/// Notes the rollouts that went wrong, and returns all outcomes.
fn note(report: &mut RunReport, figure: &str, real: &Outcomes, replayed: &Outcomes) -> Outcomes {
    let wrong = |all: &Outcomes| Vec::from_iter(all.iter().flatten().cloned());
    let (counts, wrong) = ([real.len(), replayed.len()], [wrong(real), wrong(replayed)]);
    report.note(format!(
        "{figure}: {} real rollouts, wrong: {:?}; {} replayed, wrong: {:?}",
        counts[0], wrong[0], counts[1], wrong[1]
    ));
    real.iter().chain(replayed).cloned().collect()
}

/// Every other rollout is by restart.
async fn apply(stage: &Stage, lines: &str, number: usize) -> anyhow::Result<()> {
    stage.apply(&format!("{lines}\nupgrade.method = \"{}\"", ["hot", "restart"][number % 2])).await
}

async fn regressions(stage: &Stage, sort: &Sort) -> anyhow::Result<Outcomes> {
    stage.traffic.send_replace(Traffic { checkout: None, ..sort.traffic(0) });
    sleep(BASELINE).await;
    let mut outcomes = Vec::new();
    for number in 0..REAL {
        apply(stage, sort.spec, number).await?;
        stage.traffic.send_replace(sort.traffic(number));
        let id = stage.ctl.start(&stage.ctl.plan(APP, BROKEN).await?).await?;
        let has_spread = |rollout: &crate::ctl::RolloutJson| rollout.nodes[1].touched;
        stage
            .ctl
            .wait_for_rollout(&id, "the verdict", |one| has_spread(one) || one.summary.is_over())
            .await?;
        // After a miss, the next regression needs the old release too.
        stage.ctl.try_run(&["rollout", "abort", &id]).await?;
        let ended = stage.ctl.watch_to_end(&id).await?;
        let gate = ended.summary.finding.as_ref().map(|finding| finding.gate.as_str());
        let is_caught = !has_spread(&ended) && ended.summary.phase == "reverted" && gate == Some(sort.gate);
        outcomes.push(
            (!is_caught).then(|| format!("{:?}: {}", sort.traffic(number).checkout, ended.summary.reason)),
        );
    }
    Ok(outcomes)
}

async fn harmless(stage: &Stage, first: usize) -> anyhow::Result<Outcomes> {
    stage.traffic.send_replace(harmless_traffic(first, None));
    sleep(BASELINE).await;
    let mut outcomes = Vec::new();
    for (number, version) in (first..).zip(HARMLESS) {
        apply(stage, "", number + first / HARMLESS.len()).await?;
        let (id, began) = (stage.ctl.start(&stage.ctl.plan(APP, version).await?).await?, monotonic());
        let ended = loop {
            stage.traffic.send_replace(harmless_traffic(number, Some(monotonic().since(began))));
            sleep(Duration::from_secs(2)).await;
            let rollout = stage.ctl.rollout(&id).await?.summary;
            if rollout.is_over() {
                break rollout;
            }
        };
        outcomes.push((ended.phase != "completed").then(|| format!("{version}: {}", ended.reason)));
    }
    Ok(outcomes)
}

/// The crashes are too far apart to be a burst, so the earliest one that can decide is known. The time runs from sending
/// its request until a poll sees the halt.
async fn halts(stage: &Stage, report: &mut RunReport) -> anyhow::Result<()> {
    stage.traffic.send_replace(Traffic::default());
    apply(stage, "", 0).await?;
    let mut timings = Timings::default();
    for _ in 0..HALTS {
        let id = stage.ctl.start(&stage.ctl.plan(APP, BROKEN).await?).await?;
        stage.ctl.wait_for_rollout(&id, "the bake", |rollout| rollout.nodes[0].step == "baking").await?;
        let mut sent = monotonic();
        for _ in 0..LEAST_IN_CHANGED_CODE {
            sleep(Duration::from_millis(rand::random_range(1300..1550))).await;
            sent = monotonic();
            Request::checkout("key").send(stage.canary()).await?;
        }
        stage.ctl.wait_for_rollout(&id, "the halt", |rollout| rollout.summary.phase != "rolling").await?;
        timings.push(monotonic().since(sent).as_secs_f64() * 1000.0);
        let ended = stage.ctl.watch_to_end(&id).await?.summary;
        ensure!(ended.reason.contains("new crash"), "{id} is {}: {}", ended.phase, ended.reason);
    }
    report.push(Figure::at_most_ms(HALT, timings.percentile(99), 1000.0));
    report.note(format!("{HALT}: {}", timings.describe()));
    Ok(())
}

/// Short rounds with and without the collector take turns in one VM, so that the machine's drift cancels out.
async fn throughput(releases: &Releases, report: &mut RunReport) -> anyhow::Result<()> {
    const PAIRS: usize = 480;
    const ROUND: Duration = Duration::from_millis(250);
    let vm = Alone::boot(&releases.path(BASE)).await?;
    let round = async |has_collector| {
        let began = monotonic();
        if has_collector {
            vm.sample().await.map(drop)?
        } else {
            vm.control("remove").await.map(drop)?
        }
        let client = async |_| {
            let (mut connection, mut served) = (KeptAlive::default(), 0.0);
            while monotonic().since(began) < ROUND {
                ensure!(connection.get(vm.address, "/products", PATIENCE).await?.status == 200);
                served += 1.0;
            }
            anyhow::Ok(served)
        };
        anyhow::Ok(try_join_all((0..16).map(client)).await?.iter().sum::<f64>())
    };
    let mut pairs = Vec::new();
    for pair in 0..PAIRS {
        let first = pair % 2 == 0;
        let (one, other) = (round(first).await?, round(!first).await?);
        pairs.push(if first { (one, other) } else { (other, one) });
    }
    // Single rounds vary by a tenth, far more than the effect, so the figure comes with its standard error.
    let (with, without) = pairs.iter().fold((0.0, 0.0), |sum, pair| (sum.0 + pair.0, sum.1 + pair.1));
    let ratio = with / without;
    let error = pairs.iter().map(|pair| (pair.0 - ratio * pair.1).powi(2)).sum::<f64>().sqrt() / without;
    report.push(Figure::at_least_ratio(THROUGHPUT, ratio, 0.98));
    let rate = without / (PAIRS as f64 * ROUND.as_secs_f64());
    report.note(format!("{THROUGHPUT}: {PAIRS} pairs at {rate:.0} requests/s; standard error {error:.3}"));
    Ok(())
}
