//! What a node remembers of an app's signals across samples, VMs and restarts of its daemon.

use super::peaks::{MINUTE, Peaks, per_minute};
use super::sample::{Rates, Sample};
use super::signature::{Signature, Source, entry};
use super::watch::Watch;
use crate::ids::ReleaseVersion;
use jiff::{SignedDuration, Timestamp};
use relupd_release::function::FunctionId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const SHORTEST_BASELINE: Duration = Duration::from_secs(10);

/// Rates are compared with the last one or two periods of this length.
const RECENT: Duration = Duration::from_secs(300);

/// How long a signature without an origin is kept once the collector reports origins. It hides every new one.
const KEPT_WITHOUT_ORIGIN: SignedDuration = SignedDuration::from_hours(30 * 24);

/// How long a crash of a release that no longer runs is still listed.
const LISTED_FOR: SignedDuration = SignedDuration::from_hours(24);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub(super) baseline: Option<Baseline>,
    known: BTreeMap<Signature, Known>,
    #[serde(default)]
    pub(super) watch: Option<Watch>,
    /// When counts were last lost.
    #[serde(default)]
    gap_at: Option<Timestamp>,
    #[serde(default)]
    pub(super) peaks: Peaks,
    /// The functions that the running release has changed, and that have not run on this node yet.
    #[serde(default)]
    pub(super) unrun: BTreeSet<FunctionId>,
}

/// All that one release did on one node, outside of trials that were rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Baseline {
    pub(super) version: ReleaseVersion,
    pub(super) totals: Rates,
    pub(super) crashes: BTreeMap<Signature, u64>,
    /// The collector could not see crashes in requests.
    #[serde(default)]
    pub(super) misses_crashes: bool,
    /// The collector follows jobs, events and responses.
    #[serde(default)]
    pub(super) sees_jobs: bool,
    /// The crashes that have begun during the current rollout, which `crashes` lacks, each with the totals before it.
    #[serde(default)]
    pub(super) during_rollout: BTreeMap<Signature, Rates>,
    /// The totals when the last two periods started.
    marks: [Rates; 2],
}

/// One signature on one node, in all releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    pub count: u64,
    pub first: (Timestamp, ReleaseVersion),
    pub last: (Timestamp, ReleaseVersion),
    /// The last release that had it while it was not on trial.
    settled_in: Option<ReleaseVersion>,
}

/// What a node tells a node on trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerBaseline {
    pub(super) baseline: Baseline,
    /// The crashes that only its earlier releases had.
    #[serde(default)]
    pub(super) earlier: BTreeSet<Signature>,
    #[serde(default)]
    pub(super) peaks: Peaks,
    /// Whether it still runs that release, and has just sampled it.
    pub(super) is_current: bool,
}

impl Baseline {
    pub(super) fn new(version: ReleaseVersion) -> Self {
        Self {
            version,
            totals: Rates::default(),
            crashes: BTreeMap::new(),
            misses_crashes: false,
            sees_jobs: false,
            during_rollout: BTreeMap::new(),
            marks: Default::default(),
        }
    }

    /// Records what the collector can see. If a restart has brought one that sees more, the baseline starts over.
    pub(super) fn follow_collector(&mut self, misses_crashes: bool, sees_jobs: bool) {
        if (self.misses_crashes && !misses_crashes) || (!self.sees_jobs && sees_jobs) {
            *self = Self::new(self.version.clone());
        }
        (self.misses_crashes, self.sees_jobs) = (misses_crashes, sees_jobs);
    }

    pub(super) fn count(&self, signature: &Signature) -> u64 {
        signature.matches_in(&self.crashes).fold(0, |sum, count| sum.saturating_add(*count))
    }

    pub(super) fn add<'a>(&mut self, rates: &Rates, crashes: impl Iterator<Item = (&'a Signature, u64)>) {
        if self.totals.since(&self.marks[1]).span >= RECENT {
            self.marks = [self.marks[1], self.totals];
        }
        self.totals = self.totals.plus(rates);
        for (signature, count) in crashes {
            let total = entry(&mut self.crashes, signature, || 0, |count| *count);
            *total = total.saturating_add(count);
        }
    }

    /// Keeps a crash out of the baseline. Call it before adding the rates of its sample.
    pub(super) fn set_aside(&mut self, signature: &Signature) {
        let before = self.totals;
        entry(&mut self.during_rollout, signature, || before, |before| before.span);
    }

    /// A crash that began before the baseline was long enough may always have been there, so it never counts as new.
    pub(super) fn end_rollout(&mut self) {
        self.during_rollout.retain(|_, before| before.span < SHORTEST_BASELINE);
    }

    /// The time and the requests that show how rare this crash was before the rollout.
    pub(super) fn totals_before(&self, signature: &Signature) -> &Rates {
        signature.matches_in(&self.during_rollout).next().unwrap_or(&self.totals)
    }

    /// Whether this crash has begun during the current rollout.
    pub(super) fn has_begun(&self, signature: &Signature) -> bool {
        signature.matches_in(&self.during_rollout).next().is_some()
    }

    pub(super) fn recent(&self) -> Rates {
        self.totals.since(&self.marks[0])
    }
}

impl History {
    /// Lists the crashes of a sample under this release.
    pub(super) fn note(&mut self, sample: &Sample, version: &ReleaseVersion, at: Timestamp) {
        self.gap_at = sample.follows_gap.then_some(at).or(self.gap_at);
        if sample.sees_jobs {
            self.known.retain(|signature, known| {
                signature.source != Source::OlderCollector
                    || at.duration_since(known.last.0) < KEPT_WITHOUT_ORIGIN
            });
        }
        for crashes in &sample.signatures {
            let now = (at, version.clone());
            let first = || Known { count: 0, first: now.clone(), last: now.clone(), settled_in: None };
            let known = entry(&mut self.known, &crashes.signature, first, |known| known.last.0);
            (known.count, known.last) = (known.count.saturating_add(crashes.count), now);
        }
    }

    /// Records that a release which was not rolled back had this crash.
    pub(super) fn settle(&mut self, signature: &Signature, version: &ReleaseVersion) {
        if let Some(known) = self.known.get_mut(signature) {
            known.settled_in = Some(version.clone());
        }
    }

    pub(super) fn baseline_of(&self, version: &ReleaseVersion) -> Option<&Baseline> {
        self.baseline.as_ref().filter(|baseline| baseline.version == *version)
    }

    /// Whether a release that was not rolled back had this crash, however long ago.
    pub(super) fn had(&self, signature: &Signature) -> bool {
        signature.matches_in(&self.known).any(|known| known.settled_in.is_some())
    }

    /// A watch that begins now.
    pub(super) fn new_watch(&self) -> Watch {
        Watch::new(self.baseline.as_ref().is_none_or(|baseline| baseline.sees_jobs))
    }

    /// The watch, which begins again if it has ended.
    pub(super) fn resumed_watch(&mut self) -> &mut Watch {
        let new = self.new_watch().long_after_the_change();
        self.watch.get_or_insert(new)
    }

    pub(super) fn for_peer(&self, is_current: bool) -> Option<PeerBaseline> {
        let baseline = self.baseline.clone()?;
        let is_earlier =
            |signature: &&Signature| self.had(signature) && !baseline.crashes.contains_key(signature);
        let earlier = self.known.keys().filter(is_earlier).cloned().collect();
        Some(PeerBaseline { baseline, earlier, peaks: self.peaks.clone(), is_current })
    }

    /// Whether recent crashes may be missing, because the collector exited.
    #[must_use]
    pub fn has_gap(&self, now: Timestamp) -> bool {
        self.gap_at.is_some_and(|at| now.duration_since(at) < LISTED_FOR)
    }

    /// The crashes of the running release, and recent ones of others.
    pub fn current(&self, now: Timestamp) -> impl Iterator<Item = (&Signature, &Known)> {
        let running = self.baseline.as_ref().map(|baseline| &baseline.version);
        self.known.iter().filter(move |(_, Known { last: (at, version), .. })| {
            Some(version) == running || now.duration_since(*at) < LISTED_FOR
        })
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// A history from before 0.7.0 has no peaks, so it uses the average of each crash instead.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut history: Self = ciborium::from_reader(bytes).ok()?;
        if history.peaks == Peaks::default() {
            for (signature, known) in history.known.iter().filter(|(_, known)| known.settled_in.is_some()) {
                let span = known.last.0.duration_since(known.first.0).unsigned_abs();
                history.peaks.raise(signature, per_minute(known.count, span.max(MINUTE)));
            }
        }
        Some(history)
    }
}

impl PeerBaseline {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        ciborium::from_reader(bytes).ok()
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).expect("writing to a Vec cannot fail, nor can these types");
    bytes
}
