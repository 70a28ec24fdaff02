//! Plays rollouts from recordings through the daemon's monitor, in virtual time.

use super::cases::{self, CHAIN, Case, Ending, Expected, Method, Moment, Outcome, SORTS};
use super::live::{BASELINE, REPORTED_WITHIN};
use super::recordings::{Recordings, Signals};
use super::releases::{BROKEN, HARMLESS};
use super::traffic::{Clients, Request, Traffic};
use super::trials;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use relupd_core::gates::{Activity, Evidence, History, Judgement, Monitor, Part, Rates, Sample, Subject};
use relupd_core::ids::RolloutId;
use relupd_core::samples::{release, version};
use relupd_core::spec::{self, AppSpec, ReleaseTraits};
use relupd_core::state::rollout::finding::Finding;
use relupd_core::words;
use relupd_release::function::{ChangedCode, FunctionId};
use relupd_sys::clock::Monotonic;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// Of each sort.
const REGRESSIONS: usize = 100;
const HARMLESS_ROLLOUTS: usize = 200;

const NODES: u8 = 3;

/// How many seconds the old release has run before a rollout of a series, and before a trial.
const LONG: RangeInclusive<u64> = 120..=1200;
const SHORT: RangeInclusive<u64> = BASELINE.as_secs()..=120;

/// The time between two samples in a trial, and otherwise.
const STEP: Duration = Duration::from_millis(250);
const IDLE_STEP: Duration = Duration::from_secs(10);

const PROBE_EVERY: Duration = Duration::from_secs(5);

/// How long a node that restarts serves nothing.
const BOOT: Duration = Duration::from_secs(3);

/// A bake that is held for this long counts as timed out.
const DEADLINE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
pub struct Replay {
    seed: u64,
    /// Among this many consecutive rollouts of a series, those with the same releases and load start from the same
    /// baseline.
    rollouts_per_baseline: usize,
    /// In a series. Trials depend on timing, so they are judged after every sample.
    samples_per_judgement: usize,
    /// How often each trial is played in each setting.
    repeats: usize,
    /// Whether relupd chooses the bakes, which then end with enough evidence. Otherwise each takes 30 s.
    has_default_bakes: bool,
}

impl Replay {
    /// Fast enough for a debug build. Generating baselines and judging take most of the time, so it does less of both.
    pub const QUICK: Self = Self {
        seed: 1,
        rollouts_per_baseline: 40,
        samples_per_judgement: 12,
        repeats: 2,
        has_default_bakes: false,
    };

    /// Gives each rollout its own baseline, and judges after every sample as the daemon does.
    #[must_use]
    pub const fn full(seed: u64) -> Self {
        Self {
            seed,
            rollouts_per_baseline: 1,
            samples_per_judgement: 1,
            repeats: 5,
            has_default_bakes: false,
        }
    }

    #[must_use]
    pub const fn with_default_bakes(self) -> Self {
        Self { has_default_bakes: true, ..self }
    }

    /// Plays each series, and the trials.
    pub fn all(self, recordings: &Recordings) -> anyhow::Result<Vec<Outcome>> {
        let mut signals = BTreeMap::new();
        for &version in CHAIN.iter().chain(&[BROKEN]) {
            signals.insert(version, recordings.signals(version)?);
        }
        let player = Player { recordings, signals, has_default_bakes: self.has_default_bakes };
        let mut outcomes = Vec::new();
        for sort in &SORTS {
            outcomes.extend(self.series(&player, (0..REGRESSIONS).map(|number| (sort.case(number), NODES)))?);
        }
        let harmless = (0..HARMLESS_ROLLOUTS).map(|number| {
            let nodes = if number.is_multiple_of(4) { 1 } else { NODES };
            (cases::harmless(number, number / 4 % HARMLESS.len(), nodes), nodes)
        });
        outcomes.extend(self.series(&player, harmless)?);
        for case in trials::all() {
            for setting in (0..self.repeats).flat_map(|_| case.settings()) {
                let random = &mut self.random(outcomes.len());
                let baseline = player.baseline(&case, SHORT, random);
                outcomes.push(player.play(&case, setting, (&baseline, 1), random)?);
            }
        }
        Ok(outcomes)
    }

    /// Each case comes with its number of nodes.
    fn series(
        self,
        player: &Player<'_>,
        cases: impl Iterator<Item = (Case, u8)>,
    ) -> anyhow::Result<Vec<Outcome>> {
        let (mut baselines, mut outcomes) = (BTreeMap::new(), Vec::new());
        for (number, (case, nodes)) in cases.enumerate() {
            let random = &mut self.random(number);
            let key =
                (number / self.rollouts_per_baseline, case.releases, case.traffic(Moment::Before).is_uneven);
            let baseline = &*baselines.entry(key).or_insert_with(|| player.baseline(&case, LONG, random));
            let setting = (nodes, Method::in_turn(random.random_range(0..2)));
            outcomes.push(player.play(&case, setting, (baseline, self.samples_per_judgement), random)?);
        }
        Ok(outcomes)
    }

    fn random(self, number: usize) -> SmallRng {
        SmallRng::seed_from_u64(self.seed.wrapping_add(number as u64))
    }
}

/// How long the app has run, and what each node remembers of it.
struct Baseline {
    length: Duration,
    histories: Vec<History>,
}

struct Player<'r> {
    recordings: &'r Recordings,
    /// By version.
    signals: BTreeMap<&'static str, Signals>,
    has_default_bakes: bool,
}

impl Player<'_> {
    /// Runs each release before the new one for this many seconds.
    fn baseline(&self, case: &Case, seconds: RangeInclusive<u64>, random: &mut SmallRng) -> Baseline {
        let steps = random.random_range(seconds) / IDLE_STEP.as_secs();
        let (earlier, [from, _]) = (&case.releases[..case.releases.len() - 1], case.upgrade());
        let mut baseline =
            Baseline { length: Duration::ZERO, histories: vec![History::default(); NODES.into()] };
        for running in earlier {
            let traffic = case.traffic(if *running == from { Moment::Before } else { Moment::Earlier });
            let mut nodes = Node::all(&self.signals[running], &baseline, NODES, random);
            for _ in 0..steps {
                baseline.length += IDLE_STEP;
                serve(&mut nodes, &traffic, baseline.length);
            }
            baseline.histories = nodes.iter().map(|node| node.monitor.history().clone()).collect();
        }
        baseline
    }

    fn spec(&self, case: &Case) -> anyhow::Result<AppSpec> {
        let text = format!("name = \"shop\"\nroot = \"/opt/shop\"\n{}", case.spec);
        Ok(match self.has_default_bakes {
            true => spec::read(&text)?.with_defaults(&ReleaseTraits::default(), None),
            false => spec::parse(&text)?,
        })
    }

    /// Upgrades one node at a time, as the agent would.
    fn play(
        &self,
        case: &Case,
        (count, method): (u8, Method),
        (baseline, samples_per_judgement): (&Baseline, usize),
        random: &mut SmallRng,
    ) -> anyhow::Result<Outcome> {
        let spec = self.spec(case)?;
        let subject = Subject::new(RolloutId(1), case.upgrade().map(release), &spec);
        let subject = Arc::new(Subject { is_hot: method == Method::Hot, ..subject });
        let [from, to] = case.upgrade().map(|version| &self.signals[version]);
        let sessions = case.sessions.filter(|_| method == Method::Hot);
        let load = sessions.map(|sessions| self.recordings.load_under(sessions)).transpose()?;
        let (mut nodes, mut now) = (Node::all(from, baseline, count, random), baseline.length);
        let outcome = |ending: Ending| Ok(case.outcome((count.into(), method), &ending));
        let down = if method == Method::Restart { BOOT } else { Duration::ZERO };
        let started = now + down;
        let traffic = |now: Duration| case.traffic(Moment::Trial(now.saturating_sub(started).as_secs_f64()));
        for node in &mut nodes {
            node.monitor
                .switch(Activity::Exposed(Arc::clone(&subject), Part::Unchanged), Monotonic::from_start(now));
        }
        for index in 0..nodes.len() {
            nodes[index].change(to, method, now);
            let loaded = traffic(now + down);
            now += down + STEP;
            let bake = spec.upgrade.canary_bake.filter(|_| index == 0).unwrap_or(spec.upgrade.bake);
            let subject = Arc::new(Subject { bake, ..Subject::clone(&subject) });
            nodes[index].begin_trial(&subject, (&loaded, load.as_ref()), now);
            let began = now;
            // A bake starts with the second check that passes.
            while is_baking(&nodes, index, &subject, (now - began).saturating_sub(spec.health.interval)) {
                // At worst, the broken function runs as soon as any request may reach it.
                if to.version != BROKEN || traffic(now).checkout.is_some() || load.is_some() {
                    nodes[index].monitor.record_unrun(BTreeSet::new(), jiff::Timestamp::UNIX_EPOCH);
                }
                for _ in 0..samples_per_judgement {
                    serve(&mut nodes, &traffic(now), now + STEP);
                    now += STEP;
                }
                let failure = (0..=index).find_map(|touched| judge(&mut nodes, touched, now));
                if failure.is_some() || now - began >= DEADLINE {
                    let gate = failure.as_ref().map(|finding| finding.gate().to_owned());
                    let reason =
                        failure.as_ref().map_or_else(|| "the bake never ends".to_owned(), words::finding);
                    return outcome(Ending::Stopped { gate, reason, has_spread: index > 0 });
                }
            }
        }
        let mut is_reported = true;
        if case.expected(method) == Expected::LateCrash {
            let (monitor, ended) = (&mut nodes[0].monitor, now);
            monitor.switch(Activity::Running(version(to.version)), Monotonic::from_start(now));
            while now - ended < REPORTED_WITHIN {
                now += IDLE_STEP;
                serve(&mut nodes[..1], &case.traffic(Moment::Afterwards), now);
            }
            is_reported = !nodes[0].monitor.late_crashes().is_empty();
        }
        outcome(Ending::Completed { is_reported })
    }
}

struct Node<'s> {
    monitor: Monitor,
    release: &'s Signals,
    clients: Clients,
    random: SmallRng,
    /// The time of the last sample, of the next request, and of the next health check.
    sampled: Duration,
    next: Duration,
    next_probe: Duration,
    /// The requests that have begun: when each ends, when its client gives up, and what it reports.
    open: Vec<(Duration, Duration, &'s Sample)>,
    judgement: Option<Judgement>,
}

impl<'s> Node<'s> {
    /// Nodes that run `release` at the end of the baseline.
    fn all(release: &'s Signals, baseline: &Baseline, count: u8, random: &mut SmallRng) -> Vec<Self> {
        let now = baseline.length;
        let node = |(index, history): (usize, &History)| {
            let mut monitor = Monitor::new(history.clone());
            monitor.switch(Activity::Running(version(release.version)), Monotonic::from_start(now));
            Self {
                monitor,
                release,
                clients: Clients::new(SmallRng::from_rng(random), index == 0),
                random: SmallRng::from_rng(random),
                sampled: now,
                next: now,
                next_probe: now,
                open: Vec::new(),
                judgement: None,
            }
        };
        baseline.histories.iter().take(count.into()).enumerate().map(node).collect()
    }

    fn change(&mut self, to: &'s Signals, method: Method, now: Duration) {
        self.monitor.switch(Activity::Changing(version(to.version)), Monotonic::from_start(now));
        self.release = to;
        if method == Method::Restart {
            self.open.clear();
            (self.sampled, self.next, self.next_probe) = (now + BOOT, now + BOOT, now + BOOT);
        }
    }

    /// The first sample covers the load or the boot. `load` is what the load does to the sessions.
    fn begin_trial(
        &mut self,
        subject: &Arc<Subject>,
        (traffic, load): (&Traffic, Option<&Sample>),
        now: Duration,
    ) {
        let (mut sample, trial) = (self.sample(traffic, now), Activity::Trial(Arc::clone(subject)));
        if let Some(load) = load {
            add(&mut sample, load);
        }
        let samples_before = self.monitor.samples_before(&trial);
        if samples_before {
            self.record(&sample);
        }
        self.monitor.switch(trial, Monotonic::from_start(now));
        if !samples_before {
            self.record(&sample);
        }
        let functions = [FunctionId::new("Elixir.Shop.Checkout", "run", 1)].into();
        self.monitor
            .set_changed_code(ChangedCode { modules: self.release.changed_modules.clone(), functions });
    }

    /// What the collector counts from the last sample until `now`.
    fn sample(&mut self, traffic: &Traffic, now: Duration) -> Sample {
        let (_, ordinary) = &self.release.samples[&Request::ordinary()][0];
        let mut sum = Sample { rates: Rates::default(), ..ordinary.clone() };
        while self.next_probe <= now {
            self.begin(&Request::probe(), (self.next_probe, traffic), &mut sum);
            self.next_probe += PROBE_EVERY;
        }
        while self.next <= now {
            let at = self.next;
            let waiting = || self.open.iter().filter(|(ends, gives_up, _)| at < *ends.min(gives_up)).count();
            let waiting = traffic.clients.map_or(0, |_| waiting());
            for request in self.clients.requests(traffic, waiting) {
                self.begin(&request, (at, traffic), &mut sum);
            }
            self.next += self.clients.pause(traffic, at);
        }
        for (_, _, ended) in self.open.extract_if(.., |(ends, ..)| *ends <= now) {
            add(&mut sum, ended);
        }
        sum.rates = Rates { span: now - self.sampled, memory_growth: 0, ..sum.rates };
        self.sampled = now;
        sum
    }

    fn begin(&mut self, request: &Request, (at, traffic): (Duration, &Traffic), sum: &mut Sample) {
        let release = self.release;
        if let Some((took, sample)) = release.samples[request].choose(&mut self.random) {
            sum.rates.started += sample.rates.started;
            self.open.push((at + *took, at + traffic.patience(), sample));
        }
    }

    fn record(&mut self, sample: &Sample) {
        let at = jiff::Timestamp::UNIX_EPOCH + self.sampled;
        self.monitor.record(Ok(sample), at);
    }
}

/// Whether the node at `index` is still baking after this time. The first node is the canary.
fn is_baking(nodes: &[Node<'_>], index: usize, subject: &Subject, age: Duration) -> bool {
    let Some(own) = nodes[index].judgement.as_ref().filter(|own| !own.is_pending) else { return true };
    let mut earlier = nodes[..index].iter().filter_map(|node| node.judgement.as_ref());
    let is_shown = earlier.any(|judgement| judgement.evidence == Evidence::Enough);
    let bake = match own.evidence.shortest_bake(index == 0, is_shown) {
        _ if own.is_undecided => subject.bake + subject.longest_bake,
        Some(shortest) => shortest.min(subject.bake),
        None => subject.bake,
    };
    age < bake
}

/// Adds all but the start of a request. Like the collector, it keeps one row for each signature.
fn add(sum: &mut Sample, more: &Sample) {
    sum.rates = Rates { started: sum.rates.started, ..sum.rates.plus(&more.rates) };
    sum.crashes += more.crashes;
    for crashes in &more.signatures {
        match sum.signatures.iter_mut().find(|row| row.signature == crashes.signature) {
            Some(row) => {
                row.count += crashes.count;
                row.long_lived += crashes.long_lived;
                row.client = row.client.filter(|_| row.client == crashes.client);
            }
            None => sum.signatures.push(crashes.clone()),
        }
    }
}

/// Each node records one sample that ends at `now`.
fn serve(nodes: &mut [Node<'_>], traffic: &Traffic, now: Duration) {
    for node in nodes {
        let sample = node.sample(traffic, now);
        node.record(&sample);
    }
}

fn judge(nodes: &mut [Node<'_>], index: usize, now: Duration) -> Option<Finding> {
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
