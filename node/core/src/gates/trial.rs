//! The evidence about one trial: its own samples, and what other nodes report about the previous release.

use super::activity::Subject;
use super::history::{Baseline, PeerBaseline};
use super::peaks::{MINUTE, Peaks};
use super::sample::{Rates, Sample};
use super::signature::{Signature, entry};
use super::statistics::burst_weight;
use crate::state::rollout::finding::{Exercise, QueryResult};
use relupd_release::function::{ChangedCode, FunctionId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Crashes this close together often have one trigger, such as a request that is retried.
const BURST: Duration = Duration::from_secs(1);

/// A dependency may be down for 5 seconds without failing a node. The rest allows for requests that are under way.
pub(super) const BRIEF_OUTAGE: Duration = Duration::from_millis(5500);
const LONG_OUTAGE: Duration = Duration::from_secs(30);

/// What happens this soon after the installation counts as part of it.
pub(super) const AT_THE_LOAD: Duration = Duration::from_secs(5);

/// Memory is compared at this distance, because garbage collection dominates shorter ones.
const MEMORY_STEP: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Trial {
    pub(super) subject: Arc<Subject>,
    /// `None` if the releases have not been compared.
    pub(super) changed: Option<ChangedCode>,
    /// The changed functions that have not run. `None` unless the VM has told.
    pub(super) unrun: Option<BTreeSet<FunctionId>>,
    pub(super) rates: Rates,
    /// The end of the first sample, which covers the installation or the boot.
    pub(super) loaded_at: Duration,
    /// The start of the latest sample.
    pub(super) sampled_from: Duration,
    pub(super) crashes: BTreeMap<Signature, Occurrences>,
    /// Includes the crashes for whose signatures there was no room.
    pub(super) crash_count: u64,
    pub(super) outage: Option<FailingPeriod>,
    /// The previous release's traffic on this node since it last had an outage.
    pub(super) since_outage: Rates,
    pub(super) memory: MemoryTrend,
    /// Whether requests are reported. `None` before the first sample.
    pub(super) sees_requests: Option<bool>,
    /// Whether the proxy reports them, which does not know their durations.
    pub(super) is_counted_by_proxy: bool,
    /// Why the last attempt to take a sample failed.
    pub(super) lost: Option<String>,
    /// Whether some events were lost.
    pub(super) has_gap: bool,
    pub(super) misses_crashes: bool,
    pub(super) sees_jobs: bool,
    /// By node name.
    pub(super) peers: BTreeMap<String, Peer>,
    /// For each Prometheus check: the last result, and the number of consecutive ones beyond its thresholds.
    pub(super) queries: BTreeMap<String, (QueryResult, u32)>,
}

/// The crashes with one signature. Times are within the trial.
#[derive(Debug, Default)]
pub(super) struct Occurrences {
    pub(super) count: u64,
    /// How many of them ended a long-lived process.
    pub(super) long_lived: u64,
    /// How many of those came at the load.
    pub(super) long_lived_at_load: u64,
    /// At least this many of the crashes at the load did not end a request.
    pub(super) outside_requests: u64,
    /// The start and the end of the first sample that had one.
    pub(super) first_at: Duration,
    pub(super) first_by: Duration,
    /// The end of the last such sample.
    pub(super) last_by: Duration,
    /// At least this much time lies between the first and the last.
    pub(super) lasted: Duration,
    pub(super) client: Option<u64>,
    /// The state when the peers next responded after the first crash.
    pub(super) mark: Option<Mark>,
    /// Oldest first. It ends with the last crash, not with the last sample.
    pub(super) last_minute: VecDeque<Batch>,
    earlier_weight: u64,
    /// The start and size of the latest burst.
    burst: (Duration, u64),
}

/// The crashes with one signature in one sample.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batch {
    /// The end of the sample.
    pub(super) by: Duration,
    pub(super) count: u64,
    pub(super) client: Option<u64>,
}

/// A period, up to now, in which most requests were not answered. Each `Rates` is the totals at some moment.
#[derive(Debug, Default)]
pub(super) struct FailingPeriod {
    pub(super) start: Rates,
    /// The end of the sample with its third failure. One or two may have been long before the rest.
    began_by: Option<Duration>,
    pub(super) after_brief: Option<Rates>,
    pub(super) after_long: Option<Rates>,
    /// By node name, when each first responded during the outage.
    pub(super) peers: BTreeMap<String, Rates>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub(super) weight: u64,
    pub(super) here: Rates,
    pub(super) elsewhere: Rates,
}

#[derive(Debug, Default)]
pub(super) struct MemoryTrend {
    pub(super) rises: u64,
    pub(super) falls: u64,
    /// In bytes.
    pub(super) latest: u64,
    /// The time and the total growth at the last step.
    step: (Duration, i64),
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) baseline: Baseline,
    /// The crashes that only its earlier releases had.
    pub(super) earlier: BTreeSet<Signature>,
    pub(super) peaks: Peaks,
    pub(super) is_current: bool,
    /// Its baseline when it first responded.
    start: Baseline,
}

impl Occurrences {
    /// The count, with each burst counted by its number of doublings: 1 for one crash, 2 for two, 3 for four.
    pub(super) fn weight(&self) -> u64 {
        self.earlier_weight + burst_weight(self.burst.1)
    }
}

impl Trial {
    pub(super) fn new(subject: Arc<Subject>) -> Self {
        let (changed, unrun, rates, crashes, memory, peers, queries) = Default::default();
        Self {
            subject,
            changed,
            unrun,
            rates,
            loaded_at: Duration::ZERO,
            sampled_from: Duration::ZERO,
            crashes,
            crash_count: 0,
            outage: None,
            since_outage: Rates::default(),
            memory,
            sees_requests: None,
            is_counted_by_proxy: false,
            lost: None,
            has_gap: false,
            misses_crashes: false,
            sees_jobs: false,
            peers,
            queries,
        }
    }

    pub(super) fn add(&mut self, sample: &Sample) {
        let (earlier, first_at) = (self.rates, self.rates.span);
        let mut rates = sample.rates;
        if self.sees_requests.is_none() {
            // The old code answered most of these requests, and any release is slow and grows while it is loaded or
            // boots. Requests that are still open may hang in the new code.
            let (span, started) = (rates.span, rates.started.saturating_sub(rates.requests));
            (rates, self.loaded_at) = (Rates { span, started, ..Rates::default() }, span);
        }
        (self.rates, self.sampled_from) = (earlier.plus(&rates), first_at);
        self.crash_count = self.crash_count.saturating_add(sample.crashes);
        self.follow_outage(earlier);
        (self.sees_requests, self.lost) = (Some(sample.sees_requests), None);
        self.has_gap |= sample.follows_gap;
        self.misses_crashes |= sample.misses_crashes;
        self.sees_jobs = sample.sees_jobs;
        let now = self.rates.span;
        for crashes in &sample.signatures {
            let new = || Occurrences {
                first_at,
                first_by: now,
                client: crashes.client,
                burst: (now, 0),
                ..Default::default()
            };
            let known = entry(&mut self.crashes, &crashes.signature, new, |known| known.count);
            if now.saturating_sub(known.burst.0) >= BURST {
                (known.earlier_weight, known.burst) = (known.weight(), (now, 0));
            }
            known.burst.1 = known.burst.1.saturating_add(crashes.count);
            known.count = known.count.saturating_add(crashes.count);
            known.long_lived = known.long_lived.saturating_add(crashes.long_lived);
            if first_at <= self.loaded_at + AT_THE_LOAD {
                known.long_lived_at_load = known.long_lived;
                let outside_requests = crashes.count.saturating_sub(sample.rates.server_errors);
                known.outside_requests = known.outside_requests.saturating_add(outside_requests);
            }
            (known.last_by, known.lasted) = (now, first_at.saturating_sub(known.first_by));
            known.client = known.client.filter(|client| crashes.client == Some(*client));
            known.last_minute.push_back(Batch { by: now, count: crashes.count, client: crashes.client });
            while known.last_minute.pop_front_if(|oldest| now - oldest.by >= MINUTE).is_some() {}
        }
        let (memory, growth) = (&mut self.memory, self.rates.memory_growth);
        memory.latest = sample.memory;
        if now.saturating_sub(memory.step.0) >= MEMORY_STEP {
            *(if growth > memory.step.1 { &mut memory.rises } else { &mut memory.falls }) += 1;
            memory.step = (now, growth);
        }
    }

    /// `earlier` is the totals before the latest sample.
    fn follow_outage(&mut self, earlier: Rates) {
        let now = self.rates;
        let mut outage =
            self.outage.take().unwrap_or_else(|| FailingPeriod { start: earlier, ..Default::default() });
        let during = now.since(&outage.start);
        outage.began_by = outage.began_by.or((during.unanswered() >= 3).then_some(now.span));
        let lasted = outage.began_by.map_or(Duration::ZERO, |at| now.span - at);
        // The verdict has to come while the bake still waits for it.
        let long = (self.subject.longest_wait / 2).clamp(BRIEF_OUTAGE, LONG_OUTAGE);
        for (mark, after) in [(&mut outage.after_brief, BRIEF_OUTAGE), (&mut outage.after_long, long)] {
            *mark = mark.or((lasted >= after).then_some(now));
        }
        self.outage = (during.unanswered() > during.answered()).then_some(outage);
    }

    /// A node that is missing from `responses` keeps its crashes, but says nothing about the present.
    pub(super) fn hear(&mut self, responses: Vec<(String, PeerBaseline)>) {
        self.peers.values_mut().for_each(|peer| peer.is_current = false);
        for (name, PeerBaseline { baseline, earlier, peaks, is_current }) in responses {
            if baseline.version == self.subject.from.version {
                let first = self.peers.remove(&name).map(|peer| peer.start);
                // Its daemon may have restarted, and lost part of its totals.
                let start = first
                    .filter(|start| start.totals.span <= baseline.totals.span)
                    .unwrap_or_else(|| baseline.clone());
                if let Some(outage) = &mut self.outage {
                    outage.peers.entry(name.clone()).or_insert(baseline.totals);
                }
                self.peers.insert(name, Peer { baseline, earlier, peaks, is_current, start });
            }
        }
        let (here, elsewhere) = (self.rates, meanwhile(self.untouched()));
        for known in self.crashes.values_mut().filter(|known| known.mark.is_none()) {
            known.mark = Some(Mark { weight: known.weight(), here, elsewhere });
        }
    }

    /// Whether this crash has begun during the rollout on a node that runs the previous release.
    pub(super) fn has_begun_on_a_peer(&self, signature: &Signature) -> bool {
        self.peers.values().any(|peer| peer.baseline.has_begun(signature))
    }

    /// The most of these known crashes per second that a peer has had with the previous release during this trial.
    pub(super) fn highest_rate_on_a_peer(&self, signature: &Signature) -> f64 {
        let rate = |peer: &Peer| {
            peer.count_meanwhile(signature) as f64 / peer.meanwhile().span.max(BURST).as_secs_f64()
        };
        self.peers.values().map(rate).fold(0.0, f64::max)
    }

    /// Whether the new release has this crash too. The old code still ran for the first moments of the trial.
    pub(super) fn has_recurred(&self, signature: &Signature) -> bool {
        signature.matches_in(&self.crashes).any(|seen| seen.last_by > self.loaded_at + AT_THE_LOAD)
    }

    /// Whether all that has happened in the VM was counted.
    pub(super) const fn is_complete(&self) -> bool {
        self.sees_requests.is_some() && self.lost.is_none() && !self.has_gap
    }

    /// `None` if no function has changed, or if the VM does not tell which have run.
    pub(super) fn exercise(&self) -> Option<Exercise> {
        Some(Exercise::new(self.changed.as_ref()?.functions.len(), self.unrun.as_ref()?))
    }

    /// The names of the nodes that have not had this crash during the rollout.
    pub(super) fn peers_without(&self, signature: &Signature) -> Vec<String> {
        let without = self.peers.iter().filter(|(_, peer)| !peer.baseline.has_begun(signature));
        without.map(|(name, _)| name.clone()).collect()
    }

    /// The nodes that still run the previous release.
    pub(super) fn untouched(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(|peer| peer.is_current)
    }
}

impl Peer {
    /// What it did with the previous release during this trial.
    pub(super) fn meanwhile(&self) -> Rates {
        self.baseline.totals.since(&self.start.totals)
    }

    pub(super) fn count_meanwhile(&self, signature: &Signature) -> u64 {
        self.baseline.count(signature).saturating_sub(self.start.count(signature))
    }
}

pub(super) fn meanwhile<'p>(peers: impl Iterator<Item = &'p Peer>) -> Rates {
    peers.fold(Rates::default(), |sum, peer| sum.plus(&peer.meanwhile()))
}
