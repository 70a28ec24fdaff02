//! Watches for new crashes after a deploy or a rollback, when no gate judges the node any more.

use super::sample::Crashes;
use super::signature::{Cause, Signature};
use crate::ids::ReleaseVersion;
use crate::state::app::site::SOON_AFTER_DEPLOY;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const WATCHED_FOR: SignedDuration = SignedDuration::from_hours(1);

/// A single retry is not yet a crash that repeats.
const REPEATS: u64 = 3;

/// Further signatures are not counted.
const SIGNATURES: usize = 256;

/// A crash that no earlier release had, and that has repeated soon after a deploy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateCrash {
    pub version: ReleaseVersion,
    pub signature: Signature,
    pub count: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watch {
    /// The time of the first sample after the change.
    since: Option<Timestamp>,
    counts: BTreeMap<Signature, u64>,
    /// The crashes that other nodes had before the change.
    #[serde(skip)]
    pub(super) elsewhere: BTreeSet<Signature>,
}

impl Watch {
    /// Returns whether the time to watch is over.
    pub(super) fn has_ended(&mut self, now: Timestamp) -> bool {
        now.duration_since(*self.since.get_or_insert(now)) > WATCHED_FOR
    }

    /// Starts the time to watch over.
    pub(super) const fn prolong(&mut self) {
        self.since = None;
    }

    /// `is_known` is whether this node has had the crash before, which may have been during this watch.
    pub(super) fn add(&mut self, Crashes { signature, count, .. }: &Crashes, is_known: bool, now: Timestamp) {
        // A release that has reached its database for minutes is not why it can no longer.
        let is_late = self.since.is_some_and(|since| now.duration_since(since) > SOON_AFTER_DEPLOY);
        if is_late && signature.cause == Cause::Outage {
            return;
        }
        if let Some(total) = self.counts.get_mut(signature) {
            *total = total.saturating_add(*count);
        } else if !is_known && signature.cause != Cause::Shutdown && self.counts.len() < SIGNATURES {
            self.counts.insert(signature.clone(), *count);
        }
    }

    /// The most frequent comes first.
    pub(super) fn repeated(&self, version: &ReleaseVersion) -> Vec<LateCrash> {
        let mut found = Vec::new();
        for (signature, &count) in &self.counts {
            if count >= REPEATS && !self.elsewhere.contains(signature) {
                found.push(LateCrash { version: version.clone(), signature: signature.clone(), count });
            }
        }
        found.sort_by_key(|crash| Reverse(crash.count));
        found
    }
}
