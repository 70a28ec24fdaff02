//! Watches for new crashes after a deploy or a rollback, when no gate judges the node any more.

use super::sample::Crashes;
use super::signature::{Cause, Signature, Source};
use crate::ids::ReleaseVersion;
use crate::state::app::site::SOON_AFTER_DEPLOY;
use jiff::{SignedDuration, Timestamp};
use relupd_release::function::FunctionId;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const WATCHED_FOR: SignedDuration = SignedDuration::from_hours(1);

/// A single retry is not yet a crash that repeats.
const REPEATS: u64 = 3;

/// A crash this soon after a changed function first ran is put down to it, because a tail call leaves no frame. That covers
/// the sample after the next.
const AFTER_FIRST_RUN: SignedDuration = SignedDuration::from_secs(25);

/// Further signatures are not counted.
const SIGNATURES: usize = 256;

/// A crash that no earlier release had, and that has repeated soon after a deploy, or has come with the first run
/// of a changed function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateCrash {
    pub version: ReleaseVersion,
    pub signature: Signature,
    pub count: u64,
    pub first_run_of: Option<FunctionId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watch {
    /// The time of the first sample after the change.
    since: Option<Timestamp>,
    counts: BTreeMap<Signature, u64>,
    /// Whether jobs and responses were followed before the change. Otherwise all of their crashes would seem new.
    #[serde(default)]
    saw_jobs: bool,
    /// The changed functions that have last run for the first time, and when.
    #[serde(default)]
    first_runs: BTreeMap<FunctionId, Timestamp>,
    /// The crashes that began with the first run of a function.
    #[serde(default)]
    blamed: BTreeMap<Signature, FunctionId>,
    /// The crashes that other nodes had before the change.
    #[serde(skip)]
    pub(super) elsewhere: BTreeSet<Signature>,
}

impl Watch {
    pub(super) fn new(saw_jobs: bool) -> Self {
        Self { saw_jobs, ..Self::default() }
    }

    /// Records that these changed functions have just run for the first time.
    pub(super) fn add_first_runs(&mut self, functions: impl Iterator<Item = FunctionId>, now: Timestamp) {
        self.first_runs.retain(|_, at| now.duration_since(*at) <= AFTER_FIRST_RUN);
        self.first_runs.extend(functions.map(|function| (function, now)));
    }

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
        if (is_late && signature.cause == Cause::Outage) || !(self.saw_jobs || signature.source.is_logged()) {
            return;
        }
        if let Some(total) = self.counts.get_mut(signature) {
            *total = total.saturating_add(*count);
        } else if !is_known && signature.cause != Cause::Shutdown && self.counts.len() < SIGNATURES {
            self.counts.insert(signature.clone(), *count);
            self.blamed.extend(self.suspect(signature, now).map(|function| (signature.clone(), function)));
        }
    }

    /// The function whose first run explains a new crash. One in its signature is the most likely.
    fn suspect(&self, signature: &Signature, now: Timestamp) -> Option<FunctionId> {
        let is_in_signature = |function| signature.functions().any(|frame| frame == function);
        let recent = self.first_runs.iter().filter(|(_, at)| now.duration_since(**at) <= AFTER_FIRST_RUN);
        let likeliest = recent.max_by_key(|(function, at)| (is_in_signature(*function), **at));
        let may_be_code = signature.cause == Cause::Code || signature.source == Source::Response;
        likeliest.filter(|_| may_be_code).map(|(function, _)| function.clone())
    }

    /// The most frequent comes first.
    pub(super) fn repeated(&self, version: &ReleaseVersion) -> Vec<LateCrash> {
        let mut found = Vec::new();
        for (signature, &count) in &self.counts {
            let first_run_of = self.blamed.get(signature).cloned();
            let is_new = || !self.elsewhere.iter().any(|known| known.matches(signature));
            if (count >= REPEATS || first_run_of.is_some()) && is_new() {
                found.push(LateCrash {
                    version: version.clone(),
                    signature: signature.clone(),
                    count,
                    first_run_of,
                });
            }
        }
        found.sort_by_key(|crash| Reverse(crash.count));
        found
    }
}
