//! Remembers how frequent each crash has been at its worst. An average would hide the bursts in which many crashes come.

use super::sample::Sample;
use super::signature::{Signature, entry};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// Covers weekly jobs. Without a limit, one incident would excuse a crash forever.
const KEPT_FOR: SignedDuration = SignedDuration::from_hours(8 * 24);

/// The busiest minute of each crash, outside of trials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peaks {
    highest: BTreeMap<Signature, Peak>,
    /// The crashes in the current minute, and how much of it has passed.
    #[serde(skip)]
    counts: BTreeMap<Signature, u64>,
    #[serde(skip)]
    span: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Peak {
    count: u64,
    at: Timestamp,
}

impl Peaks {
    pub(super) fn add(&mut self, sample: &Sample, at: Timestamp) {
        if self.span >= MINUTE {
            (self.counts, self.span) = Default::default();
        }
        self.span = self.span.saturating_add(sample.rates.span);
        self.highest.retain(|_, peak| at.duration_since(peak.at) < KEPT_FOR);
        for crashes in &sample.signatures {
            let count = entry(&mut self.counts, &crashes.signature, || 0, |count| *count);
            *count = count.saturating_add(crashes.count);
            // A sample can span hours, if the daemon was down.
            let count = per_minute(*count, self.span.max(MINUTE));
            self.raise(&crashes.signature, count, at);
        }
    }

    pub(super) fn raise(&mut self, signature: &Signature, count: u64, at: Timestamp) {
        let peak = entry(&mut self.highest, signature, || Peak { count, at }, |peak| (peak.count, peak.at));
        if count >= peak.count {
            *peak = Peak { count, at };
        }
    }

    /// The number of these crashes in their busiest minute.
    pub(super) fn of(&self, signature: &Signature) -> u64 {
        signature.matches_in(&self.highest).map(|peak| peak.count).max().unwrap_or(0)
    }
}

/// Rounds up.
pub(super) fn per_minute(count: u64, span: Duration) -> u64 {
    (count as f64 * MINUTE.div_duration_f64(span)).ceil() as u64
}
