//! Records what a real collector reports for each request, and plays rollouts from those recordings through the
//! daemon's monitor.

use super::alone::Alone;
use super::releases::Releases;
use super::traffic::{Clients, Request, Traffic};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use relupd_core::gates::{Activity, Judgement, Monitor, Rates, Sample, Subject};
use relupd_core::ids::RolloutId;
use relupd_core::samples::{release, version};
use relupd_core::spec::AppSpec;
use relupd_core::state::finding::Finding;
use relupd_sys::clock::Monotonic;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Latencies vary, so the most common request is recorded this often.
const TAKES: usize = 100;

/// For a process that crashes after its request was answered.
const LINGERS: Duration = Duration::from_millis(100);

const STEP: Duration = Duration::from_millis(250);

/// One release's samples for each request.
#[derive(Debug)]
pub struct Recording {
    version: &'static str,
    samples: BTreeMap<Request, Vec<Sample>>,
}

impl Recording {
    /// Includes these steps of the checkout.
    pub async fn of(releases: &Releases, version: &'static str, steps: &[&str]) -> anyhow::Result<Self> {
        let (vm, mut samples) = (Alone::boot(&releases.path(version)).await?, BTreeMap::<_, Vec<_>>::new());
        let others =
            Request::all().chain(vec![Request::ordinary(); TAKES]).map(|request| (request, Duration::ZERO));
        for (request, pause) in others.chain(steps.iter().map(|step| (Request::checkout(step), LINGERS))) {
            request.send(vm.address).await?;
            tokio::time::sleep(pause).await;
            let mut sample = vm.sample().await?;
            // The request that took the previous sample is in this one. It was among the faster ones.
            sample.rates.requests -= 1;
            sample
                .rates
                .latencies
                .iter_mut()
                .filter(|count| **count > 0)
                .take(1)
                .for_each(|count| *count -= 1);
            samples.entry(request).or_default().push(sample);
        }
        Ok(Self { version, samples })
    }
}

/// Two releases, as the gates see them.
#[derive(Debug)]
pub struct Upgrade<'r> {
    from: &'r Recording,
    to: &'r Recording,
    changed: BTreeSet<String>,
}

/// The traffic at each time since the rollout started; `None` before that.
pub type Weather<'w> = &'w dyn Fn(Option<Duration>) -> Traffic;

/// A node failed while this many nodes were touched.
#[derive(Debug)]
pub struct Failed {
    pub finding: Finding,
    pub touched: usize,
}

struct Node {
    monitor: Monitor,
    clients: Clients,
    /// The next requests, and their time.
    next: (Duration, Vec<Request>),
    judgement: Option<Judgement>,
}

impl<'r> Upgrade<'r> {
    pub fn new(releases: &Releases, from: &'r Recording, to: &'r Recording) -> anyhow::Result<Self> {
        Ok(Self { from, to, changed: releases.changed_modules(from.version, to.version)? })
    }

    /// Runs the old release for 2 to 20 minutes, then upgrades one node at a time, as the agent would.
    pub fn play(&self, spec: &AppSpec, nodes: usize, weather: Weather<'_>, seed: u64) -> Option<Failed> {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut nodes = Vec::from_iter((0..nodes).map(|index| Node {
            monitor: Monitor::default(),
            clients: Clients::new(StdRng::from_rng(random), index == 0),
            next: (Duration::ZERO, Vec::new()),
            judgement: None,
        }));
        let started = Duration::from_secs(random.random_range(120..=1200));
        for node in &mut nodes {
            node.monitor.switch(Activity::Running(version(self.from.version)), Monotonic::default());
            node.serve(self.from, &weather(None), (started, started), random);
        }
        let subject = Subject::new(RolloutId(1), [self.from.version, self.to.version].map(release), spec);
        let (subject, mut now) = (Arc::new(subject), started);
        for touched in 1..=nodes.len() {
            let (baking, began) = (&mut nodes[touched - 1].monitor, now);
            baking.switch(Activity::Trial(Arc::clone(&subject)), Monotonic::from_start(now));
            baking.set_changed_modules(self.changed.clone());
            let bake = |node: &Node| {
                subject.bake * if node.judgement.as_ref().is_some_and(|one| one.is_undecided) { 2 } else { 1 }
            };
            while now - began < bake(&nodes[touched - 1]) {
                now += STEP;
                for (index, node) in nodes.iter_mut().enumerate() {
                    let release = if index < touched { self.to } else { self.from };
                    node.serve(release, &weather(Some(now - started)), (now, STEP), random);
                }
                if let Some(finding) = (0..touched).find_map(|index| judge(&mut nodes, index, now)) {
                    return Some(Failed { finding, touched });
                }
            }
        }
        None
    }
}

impl Node {
    /// Records one sample, for the `span` before `now`.
    fn serve(
        &mut self,
        release: &Recording,
        traffic: &Traffic,
        (now, span): (Duration, Duration),
        random: &mut StdRng,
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
