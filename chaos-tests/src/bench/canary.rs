//! How well the gates tell regressions from harmless changes, how fast they halt a rollout, and what the collector costs.

use super::{Benchmarks, Timings};
use crate::canary::alone::Alone;
use crate::canary::releases::{BASE, BROKEN, HARMLESS, Releases};
use crate::canary::replay::{Recording, Upgrade};
use crate::canary::stage::Stage;
use crate::canary::traffic::{CRASHES, Request, SLOW, STATUS, Traffic};
use crate::cluster::APP;
use crate::http::{KeptAlive, PATIENCE};
use crate::report::{Figure, RunReport};
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use relupd_core::gates::LEAST_IN_CHANGED_CODE;
use relupd_core::{spec, words};
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const CAUGHT: &str = "canary_regressions_caught_percent";
pub(super) const FALSE: &str = "canary_false_rollbacks";
pub(super) const HALT: &str = "canary_crash_to_halt_ms";
pub(super) const THROUGHPUT: &str = "collector_throughput_ratio";

/// Regressions of one sort, and the gate that should catch them.
struct Sort {
    figure: &'static str,
    gate: &'static str,
    steps: &'static [&'static str],
    spec: &'static str,
    /// Crashes are responses with a 500 too, and would hide a few more of those.
    is_noisy: bool,
}

const SORTS: [Sort; 3] = [
    Sort { figure: CAUGHT, gate: "crashes", steps: &CRASHES, spec: "", is_noisy: true },
    Sort {
        figure: "canary_5xx_caught_percent",
        gate: "http_5xx",
        steps: &[STATUS],
        spec: "upgrade.gates.http_5xx = \"fail\"",
        is_noisy: false,
    },
    Sort {
        figure: "canary_latency_caught_percent",
        gate: "latency",
        steps: &[SLOW],
        spec: "upgrade.gates.latency = \"fail\"",
        is_noisy: true,
    },
];

/// The shares of the requests that regressions hit, in turn. Their number is prime to that of the kinds.
const SHARES: [f64; 5] = [0.02, 0.05, 0.02, 0.1, 0.5];

const REPLAYED_REGRESSIONS: usize = 100;
const REPLAYED_HARMLESS: usize = 200;
const REAL: usize = 12;
const HALTS: usize = 20;

/// How long the old release runs under traffic before the first real rollout.
const BASELINE: Duration = Duration::from_secs(120);

/// For each rollout, what went wrong.
type Outcomes = Vec<Option<String>>;

impl Sort {
    fn traffic(&self, number: usize) -> Traffic {
        let checkout = Some((self.steps[number % self.steps.len()], SHARES[number % SHARES.len()]));
        Traffic { is_noisy: self.is_noisy, checkout, ..Traffic::default() }
    }
}

/// The traffic of a harmless rollout at this time after its start.
fn weather(number: usize, since: Option<Duration>) -> Traffic {
    let outage = 3 + number * 7 % 70;
    let second = since.map(|since| since.as_secs() as usize);
    Traffic {
        is_noisy: true,
        is_uneven: number % 5 != 4,
        checkout: None,
        has_outage: number % 3 != 2 && second.is_some_and(|second| (outage..outage + 20).contains(&second)),
        has_stranger: number % 7 < 2 && second.is_some_and(|second| second >= 5),
    }
}

pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let directory = bench.directory.join("canary");
    let releases = &Releases::build(&directory.join("releases"), HARMLESS.len()).await?;
    if bench.wants(&[THROUGHPUT]) {
        throughput(releases, report).await?;
    }
    if !bench.wants(&[CAUGHT, FALSE, HALT]) {
        return Ok(());
    }
    let (replayed_regressions, replayed_harmless) = replay(releases).await?;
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
        let (all, missed) = (real.len() + replayed.len(), note(report, sort.figure, real, replayed));
        report.push(Figure::at_least(sort.figure, (100 * (all - missed) / all) as u64, 98));
    }
    let wrong = note(report, FALSE, &real_harmless.concat(), &replayed_harmless);
    report.push(Figure::exactly(FALSE, wrong as u64, 0));
    let (_, stage) = real_regressions.into_iter().next().context("no stage")?;
    halts(&stage, report).await
}

/// Returns the number of rollouts that went wrong.
fn note(report: &mut RunReport, figure: &str, real: &Outcomes, replayed: &Outcomes) -> usize {
    let wrong = |all: &Outcomes| Vec::from_iter(all.iter().flatten().cloned());
    let (counts, wrong) = ([real.len(), replayed.len()], [wrong(real), wrong(replayed)]);
    report.note(format!(
        "{figure}: {} real rollouts, wrong: {:?}; {} replayed, wrong: {:?}",
        counts[0], wrong[0], counts[1], wrong[1]
    ));
    wrong.concat().len()
}

async fn replay(releases: &Releases) -> anyhow::Result<(Vec<Outcomes>, Outcomes)> {
    let steps = [&CRASHES[..], &[STATUS, SLOW]].concat();
    let mut chain = vec![Recording::of(releases, BASE, &steps).await?];
    for version in HARMLESS {
        chain.push(Recording::of(releases, version, &[]).await?);
    }
    let broken = Recording::of(releases, BROKEN, &steps).await?;
    let spec = |lines| spec::parse(&format!("name = \"shop\"\nroot = \"/opt/shop\"\n{lines}"));
    let (upgrade, mut regressions) = (Upgrade::new(releases, &chain[0], &broken)?, Vec::new());
    for sort in &SORTS {
        let spec = spec(sort.spec)?;
        let play = |number| {
            let (traffic, seed) = (sort.traffic(number), rand::random());
            let failed = upgrade.play(&spec, 3, &|_| traffic, seed);
            let is_caught = failed
                .as_ref()
                .is_some_and(|failed| failed.touched == 1 && failed.finding.gate() == sort.gate);
            (!is_caught).then(|| format!("{:?}, seed {seed}", traffic.checkout))
        };
        regressions.push((0..REPLAYED_REGRESSIONS).map(play).collect());
    }
    let upgrades = chain.windows(2).map(|pair| Upgrade::new(releases, &pair[0], &pair[1]));
    let (upgrades, spec) = (upgrades.collect::<Result<Vec<_>, _>>()?, spec("")?);
    let play = |number: usize| {
        let (nodes, seed) = (if number.is_multiple_of(4) { 1 } else { 3 }, rand::random());
        let failed = upgrades[number / 4 % upgrades.len()].play(
            &spec,
            nodes,
            &|since| weather(number, since),
            seed,
        )?;
        Some(format!("rollout {number}, seed {seed}: {}", words::finding(&failed.finding)))
    };
    Ok((regressions, (0..REPLAYED_HARMLESS).map(play).collect()))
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
    stage.traffic.send_replace(weather(first, None));
    sleep(BASELINE).await;
    let mut outcomes = Vec::new();
    for (number, version) in (first..).zip(HARMLESS) {
        apply(stage, "", number + first / HARMLESS.len()).await?;
        let (id, began) = (stage.ctl.start(&stage.ctl.plan(APP, version).await?).await?, monotonic());
        let ended = loop {
            stage.traffic.send_replace(weather(number, Some(monotonic().since(began))));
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
