//! Remembers how frequent each crash has been at its worst. An average would hide the bursts in which many crashes come.

use super::sample::Sample;
use super::signature::{Signature, Source, entry};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// A peak is kept for one or two of these, which covers weekly jobs. Without a limit, one incident would excuse a crash forever.
const PERIOD: SignedDuration = SignedDuration::from_hours(8 * 24);

/// The busiest minute of each crash, outside of trials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peaks {
    /// In the current period, and in the one before.
    periods: [BTreeMap<Signature, u64>; 2],
    period_began: Option<Timestamp>,
    /// The crashes in the current minute, and how much of it has passed.
    #[serde(skip)]
    counts: BTreeMap<Signature, u64>,
    #[serde(skip)]
    span: Duration,
}

impl Peaks {
    pub(super) fn add(&mut self, sample: &Sample, at: Timestamp) {
        if at.duration_since(*self.period_began.get_or_insert(at)) >= PERIOD {
            self.periods = [BTreeMap::new(), mem::take(&mut self.periods[0])];
            self.period_began = Some(at);
        }
        if self.span >= MINUTE {
            (self.counts, self.span) = Default::default();
        }
        self.span = self.span.saturating_add(sample.rates.span);
        for crashes in &sample.signatures {
            let count = entry(&mut self.counts, &crashes.signature, || 0, |count| *count);
            *count = count.saturating_add(crashes.count);
            // A sample can span hours, if the daemon was down.
            let count = per_minute(*count, self.span.max(MINUTE));
            let inherited = self.take_without_origin(&crashes.signature);
            self.raise(&crashes.signature, count.max(inherited));
        }
    }

    /// A peak from an older collector goes to the first origin that shows the crash, so that it excuses no other.
    fn take_without_origin(&mut self, signature: &Signature) -> u64 {
        if signature.source != Source::Process {
            return 0;
        }
        let older = signature.without_origin();
        self.periods.iter_mut().filter_map(|period| period.remove(&older)).max().unwrap_or(0)
    }

    pub(super) fn raise(&mut self, signature: &Signature, count: u64) {
        let peak = entry(&mut self.periods[0], signature, || 0, |peak| *peak);
        *peak = count.max(*peak);
    }

    /// The number of these crashes in their busiest minute.
    pub(super) fn of(&self, signature: &Signature) -> u64 {
        self.periods.iter().flat_map(|period| signature.matches_in(period)).copied().max().unwrap_or(0)
    }
}

/// Rounds up.
pub(super) fn per_minute(count: u64, span: Duration) -> u64 {
    (count as f64 * MINUTE.div_duration_f64(span)).ceil() as u64
}
