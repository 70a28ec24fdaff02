//! Plays rollouts from recordings through the daemon's monitor, in virtual time.

use super::cases::{Outcomes, Sort, harmless_traffic};
use super::recordings::{Recordings, Signals};
use super::releases::{BASE, BROKEN, HARMLESS};
use super::traffic::{Clients, Request, Traffic};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use relupd_core::gates::{Activity, History, Judgement, Monitor, Rates, Sample, Subject};
use relupd_core::ids::RolloutId;
use relupd_core::samples::{release, version};
use relupd_core::state::finding::Finding;
use relupd_core::{spec, words};
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Of each sort.
const REGRESSIONS: usize = 100;
const HARMLESS_ROLLOUTS: usize = 200;

const NODES: usize = 3;

/// The time between two samples in a trial.
const STEP: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub struct Replay {
    seed: u64,
    /// Among this many consecutive rollouts, those with the same releases and load start from the same baseline.
    rollouts_per_baseline: usize,
    samples_per_judgement: usize,
}

impl Replay {
    /// Fast enough for a debug build. Generating baselines and judging take most of the time, so it does less of both.
    pub const QUICK: Self = Self { seed: 1, rollouts_per_baseline: 40, samples_per_judgement: 12 };

    /// Gives each rollout its own baseline, and judges after every sample as the daemon does.
    #[must_use]
    pub const fn full(seed: u64) -> Self {
        Self { seed, rollouts_per_baseline: 1, samples_per_judgement: 1 }
    }

    /// The sort's gate must stop each of these rollouts on its first node.
    pub fn regressions(self, recordings: &Recordings, sort: &Sort) -> anyhow::Result<Outcomes> {
        let mut upgrade = Upgrade::new(self, recordings, [BASE, BROKEN], sort.spec)?;
        let play = |number: usize| {
            let traffic = sort.traffic(number);
            let failed = upgrade.play(number, NODES, &|_| traffic);
            let is_caught =
                failed.is_some_and(|failed| failed.touched == 1 && failed.finding.gate() == sort.gate);
            (!is_caught).then(|| format!("rollout {number}: {:?}", traffic.checkout))
        };
        Ok((0..REGRESSIONS).map(play).collect())
    }

    /// No gate may stop any of these rollouts.
    pub fn harmless(self, recordings: &Recordings) -> anyhow::Result<Outcomes> {
        let mut upgrades = Vec::new();
        for (from, to) in [BASE].into_iter().chain(HARMLESS).zip(HARMLESS) {
            upgrades.push(Upgrade::new(self, recordings, [from, to], "")?);
        }
        let play = |number: usize| {
            let nodes = if number.is_multiple_of(4) { 1 } else { NODES };
            let upgrade = &mut upgrades[number / 4 % HARMLESS.len()];
            let failed = upgrade.play(number, nodes, &|since| harmless_traffic(number, since))?;
            Some(format!("rollout {number}: {}", words::finding(&failed.finding)))
        };
        Ok((0..HARMLESS_ROLLOUTS).map(play).collect())
    }
}

/// The traffic at each time since the rollout started; `None` before that.
type TrafficAt<'t> = &'t dyn Fn(Option<Duration>) -> Traffic;

/// A node failed while this many nodes were touched.
struct Failed {
    finding: Finding,
    touched: usize,
}

/// How long the old release has run, and what each node remembers of it.
struct Baseline {
    length: Duration,
    histories: Vec<History>,
}

impl Baseline {
    /// Runs the release for 2 to 20 minutes.
    fn new(release: &Signals, traffic: &Traffic, random: &mut SmallRng) -> Self {
        let length = Duration::from_secs(random.random_range(120..=1200));
        let mut histories = Vec::new();
        for index in 0..NODES {
            let mut node = Node::new(index, release, (Duration::ZERO, History::default()), random);
            node.serve(release, traffic, (length, length), random);
            histories.push(node.monitor.history().clone());
        }
        Self { length, histories }
    }
}

/// The rollouts from one release to another.
struct Upgrade {
    replay: Replay,
    from: Signals,
    to: Signals,
    subject: Arc<Subject>,
    /// By group of rollouts, and by whether the load is uneven.
    baselines: BTreeMap<(usize, bool), Baseline>,
}

impl Upgrade {
    /// The spec has the defaults, apart from `lines`.
    fn new(
        replay: Replay,
        recordings: &Recordings,
        [from, to]: [&'static str; 2],
        lines: &str,
    ) -> anyhow::Result<Self> {
        let spec = spec::parse(&format!("name = \"shop\"\nroot = \"/opt/shop\"\n{lines}"))?;
        let subject = Arc::new(Subject::new(RolloutId(1), [from, to].map(release), &spec));
        let (from, to) = (recordings.signals(from)?, recordings.signals(to)?);
        Ok(Self { replay, from, to, subject, baselines: BTreeMap::new() })
    }

    /// Upgrades one node at a time, as the agent would.
    fn play(&mut self, number: usize, nodes: usize, traffic: TrafficAt<'_>) -> Option<Failed> {
        let (replay, from, to, subject) = (self.replay, &self.from, &self.to, &self.subject);
        let random = &mut SmallRng::seed_from_u64(replay.seed.wrapping_add(number as u64));
        let before = traffic(None);
        let baseline = self
            .baselines
            .entry((number / replay.rollouts_per_baseline, before.is_uneven))
            .or_insert_with(|| Baseline::new(from, &before, random));
        let (started, mut now) = (baseline.length, baseline.length);
        let histories = baseline.histories.iter().take(nodes).cloned().enumerate();
        let mut nodes = Vec::from_iter(
            histories.map(|(index, history)| Node::new(index, from, (started, history), random)),
        );
        for touched in 1..=nodes.len() {
            let (baking, began) = (&mut nodes[touched - 1].monitor, now);
            baking.switch(Activity::Trial(Arc::clone(subject)), Monotonic::from_start(now));
            baking.set_changed_modules(to.changed_modules.clone());
            let bake = |node: &Node| {
                subject.bake * if node.judgement.as_ref().is_some_and(|one| one.is_undecided) { 2 } else { 1 }
            };
            while now - began < bake(&nodes[touched - 1]) {
                for _ in 0..replay.samples_per_judgement {
                    now += STEP;
                    for (index, node) in nodes.iter_mut().enumerate() {
                        let release = if index < touched { to } else { from };
                        node.serve(release, &traffic(Some(now - started)), (now, STEP), random);
                    }
                }
                if let Some(finding) = (0..touched).find_map(|index| judge(&mut nodes, index, now)) {
                    return Some(Failed { finding, touched });
                }
            }
        }
        None
    }
}

struct Node {
    monitor: Monitor,
    clients: Clients,
    /// The next requests, and their time.
    next: (Duration, Vec<Request>),
    judgement: Option<Judgement>,
}

impl Node {
    /// A node that runs `release` at the time `now`, and remembers `history`.
    fn new(
        index: usize,
        release: &Signals,
        (now, history): (Duration, History),
        random: &mut SmallRng,
    ) -> Self {
        let mut monitor = Monitor::new(history);
        monitor.switch(Activity::Running(version(release.version)), Monotonic::from_start(now));
        let clients = Clients::new(SmallRng::from_rng(random), index == 0);
        Self { monitor, clients, next: (now, Vec::new()), judgement: None }
    }

    /// Records one sample, for the `span` before `now`.
    fn serve(
        &mut self,
        release: &Signals,
        traffic: &Traffic,
        (now, span): (Duration, Duration),
        random: &mut SmallRng,
    ) {
        let mut sum = Sample { sees_requests: true, ..Sample::default() };
        while self.next.0 <= now {
            for sample in self.next.1.iter().filter_map(|request| release.samples[request].choose(random)) {
                sum.rates = sum.rates.plus(&sample.rates);
                sum.signatures.extend(sample.signatures.iter().cloned());
            }
            let (pause, requests) = self.clients.next(traffic, self.next.0);
            self.next = (self.next.0 + pause, requests);
        }
        sum.rates = Rates { span, memory_growth: 0, ..sum.rates };
        self.monitor.record(Ok(&sum), jiff::Timestamp::UNIX_EPOCH);
    }
}

fn judge(nodes: &mut [Node], index: usize, now: Duration) -> Option<Finding> {
    let now = Monotonic::from_start(now);
    if nodes[index].monitor.wants_peers(now) {
        let others = nodes.iter().enumerate().filter(|(other, _)| *other != index);
        let responses = others
            .filter_map(|(other, node)| Some((format!("n{other}"), node.monitor.baseline()?)))
            .collect();
        nodes[index].monitor.hear(responses, now);
    }
    let node = &mut nodes[index];
    node.judgement = node.monitor.judge(now).or(node.judgement.take());
    node.judgement.as_ref()?.failure.clone()
}
