//! How well the gates tell regressions from harmless changes, how fast they halt a rollout, and what the collector costs.

use super::benchmarks::Benchmarks;
use super::timings::Timings;
use crate::canary::alone::Alone;
use crate::canary::cases::{self, Method, Moment, Outcome, SORTS, Sort};
use crate::canary::live;
use crate::canary::recordings::Recordings;
use crate::canary::releases::{BASE, BROKEN, HARMLESS, Releases};
use crate::canary::replay::Replay;
use crate::canary::stage::Stage;
use crate::canary::traffic::Request;
use crate::canary::trials;
use crate::cluster::APP;
use crate::http::{KeptAlive, PATIENCE};
use crate::report::{Figure, RunReport};
use anyhow::ensure;
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use relupd_core::gates::LEAST_IN_CHANGED_CODE;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::sleep;

pub(super) use crate::canary::cases::{CAUGHT, FALSE, OUTAGES};

pub(super) const HALT: &str = "canary_crash_to_halt_ms";
pub(super) const THROUGHPUT: &str = "collector_throughput_ratio";

const REAL: usize = 12;
const HALTS: usize = 20;

/// The number of trials that run at a time, each in a cluster of its own.
const SIDE_BY_SIDE: usize = 10;

/// How long the old release runs under traffic before the first real rollout of a series.
const BASELINE: Duration = Duration::from_secs(120);

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let directory = bench.directory.join("canary");
    let releases = &Releases::build(&directory.join("releases"), HARMLESS.len()).await?;
    if bench.wants(&[THROUGHPUT]) {
        throughput(releases, report).await?;
    }
    if bench.wants(&[OUTAGES, CAUGHT, FALSE]) {
        Box::pin(verdicts(bench, releases, report)).await?;
    }
    if bench.wants(&[HALT]) {
        let stage =
            Stage::set_up(&directory.join("halts"), bench.binaries.clone(), 3, (releases, &[BROKEN])).await?;
        // A crash counts as new only once the old release has been watched without it.
        sleep(BASELINE).await;
        halts(&stage, report).await?;
    }
    Ok(())
}

async fn verdicts(bench: &Benchmarks, releases: &Releases, report: &mut RunReport) -> anyhow::Result<()> {
    let directory = bench.directory.join("canary");
    let (recordings, replay) = (Recordings::record(releases).await?, Replay::full(rand::random()));
    report.note(format!("canary replay: {replay:?}"));
    let replayed = [replay.all(&recordings)?, replay.with_default_bakes().all(&recordings)?].concat();
    let stage = async |name: &str, nodes, versions: &[&str]| {
        Stage::set_up(&directory.join(name), bench.binaries.clone(), nodes, (releases, versions)).await
    };
    let regressions = try_join_all(
        SORTS.iter().map(async |sort| regressions(&stage(sort.gate, 3, &[BROKEN]).await?, sort).await),
    );
    let harmless = try_join_all([3, 3, 1].into_iter().enumerate().map(async |(index, nodes)| {
        let stage = stage(&format!("harmless-{index}"), nodes, &HARMLESS).await?;
        harmless(&stage, nodes, index * HARMLESS.len()).await
    }));
    let (regressions, harmless) = tokio::try_join!(Box::pin(regressions), Box::pin(harmless))?;
    let mut real = Vec::from_iter(regressions.into_iter().chain(harmless).flatten());
    real.extend(Box::pin(real_trials(bench, releases)).await);
    for figure in cases::FIGURES {
        let [real, replayed] = [&real, &replayed].map(|all| {
            let all = Vec::from_iter(all.iter().filter(|outcome| outcome.figure == figure));
            let wrong = Vec::from_iter(all.iter().filter_map(|outcome| outcome.wrong.as_ref()));
            format!("{} rollouts, wrong: {wrong:?}", all.len())
        });
        report.note(format!("{figure}: real: {real}; replayed: {replayed}"));
    }
    for figure in cases::figures(&[real, replayed].concat()) {
        report.push(figure);
    }
    Ok(())
}

/// Each trial gets a new cluster, so that no node remembers the crashes of another trial.
async fn real_trials(bench: &Benchmarks, releases: &Releases) -> Vec<Outcome> {
    let cases = trials::all();
    let rollouts = cases.iter().flat_map(|case| case.settings().map(move |setting| (case, setting)));
    let plays = rollouts.enumerate().map(async |(index, (case, (nodes, method)))| {
        let directory = bench.directory.join(format!("canary/trial-{index}"));
        let versions = (releases, &case.releases[1..]);
        let play = async {
            let stage = Stage::set_up(&directory, bench.binaries.clone(), nodes, versions).await?;
            live::prepare(&stage, case).await?;
            live::play(&stage, case, method).await
        };
        let outcome =
            Box::pin(play).await.unwrap_or_else(|error| case.failed((nodes.into(), method), &error));
        // The logs of a wrong result are kept. A VM that is still exiting can keep others from being removed.
        if outcome.wrong.is_none() {
            let _kept = tokio::fs::remove_dir_all(directory).await;
        }
        outcome
    });
    stream::iter(plays).buffer_unordered(SIDE_BY_SIDE).collect().await
}

async fn regressions(stage: &Stage, sort: &Sort) -> anyhow::Result<Vec<Outcome>> {
    stage.traffic.send_replace(sort.case(0).traffic(Moment::Before));
    sleep(BASELINE).await;
    let mut outcomes = Vec::new();
    for number in 0..REAL {
        outcomes.push(live::play(stage, &sort.case(number), Method::in_turn(number)).await?);
    }
    Ok(outcomes)
}

async fn harmless(stage: &Stage, nodes: u8, first: usize) -> anyhow::Result<Vec<Outcome>> {
    stage.traffic.send_replace(cases::harmless(first, 0, nodes).traffic(Moment::Before));
    sleep(BASELINE).await;
    let mut outcomes = Vec::new();
    for release in 0..HARMLESS.len() {
        let case = cases::harmless(first + release, release, nodes);
        outcomes.push(live::play(stage, &case, Method::in_turn(release + first / HARMLESS.len())).await?);
    }
    Ok(outcomes)
}

/// The crashes are too far apart to be a burst, so the earliest one that can decide is known. The time runs from sending
/// its request until a poll sees the halt.
async fn halts(stage: &Stage, report: &mut RunReport) -> anyhow::Result<()> {
    stage.apply(Method::Hot.line()).await?;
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
    report.push(Figure::cost(HALT, timings.percentile(99), "ms").with_target(1000.0));
    report.note(format!("{HALT}: {}", timings.describe()));
    Ok(())
}

/// Short rounds with and without the collector take turns in one VM, so that the machine's drift cancels out. Only the
/// steady state is timed: attaching or removing the hooks and opening the connections come before each round. The sample
/// that a daemon takes every ten seconds is within a round, at the same rate.
async fn throughput(releases: &Releases, report: &mut RunReport) -> anyhow::Result<()> {
    const PAIRS: usize = 480;
    const ROUND: Duration = Duration::from_millis(250);
    const ROUNDS_PER_SAMPLE: usize = 40;
    const WARM_UP: Duration = Duration::from_millis(50);
    let vm = Alone::boot(&releases.path(BASE)).await?;
    let round = async |has_collector: bool, pair: usize| {
        if has_collector {
            vm.sample().await.map(drop)?
        } else {
            vm.control("remove").await.map(drop)?
        }
        let began = monotonic();
        let client = async |_| {
            let (mut connection, mut served) = (KeptAlive::default(), 0.0);
            loop {
                ensure!(connection.get(vm.address, "/products", PATIENCE).await?.status == 200);
                match monotonic().since(began) {
                    elapsed if elapsed < WARM_UP => {}
                    elapsed if elapsed < WARM_UP + ROUND => served += 1.0,
                    _ => return anyhow::Ok(served),
                }
            }
        };
        let sample = async {
            if has_collector && pair.is_multiple_of(ROUNDS_PER_SAMPLE) {
                sleep(WARM_UP).await;
                vm.sample().await?;
            }
            anyhow::Ok(())
        };
        let (served, ()) = tokio::try_join!(try_join_all((0..16).map(client)), sample)?;
        anyhow::Ok(served.iter().sum::<f64>())
    };
    let mut pairs = Vec::new();
    for pair in 0..PAIRS {
        let first = pair % 2 == 0;
        let (one, other) = (round(first, pair).await?, round(!first, pair).await?);
        pairs.push(if first { (one, other) } else { (other, one) });
    }
    // Single rounds vary by a tenth, far more than the effect, so the figure comes with its standard error.
    let (with, without) = pairs.iter().fold((0.0, 0.0), |sum, pair| (sum.0 + pair.0, sum.1 + pair.1));
    let ratio = with / without;
    let error = pairs.iter().map(|pair| (pair.0 - ratio * pair.1).powi(2)).sum::<f64>().sqrt() / without;
    report.push(Figure::measured(THROUGHPUT, ratio, "ratio"));
    let rate = without / (PAIRS as f64 * ROUND.as_secs_f64());
    report.note(format!("{THROUGHPUT}: {PAIRS} pairs at {rate:.0} requests/s; standard error {error:.3}"));
    Ok(())
}
