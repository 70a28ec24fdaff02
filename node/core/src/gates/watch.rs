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
use std::time::Duration;

const WATCHED_FOR: SignedDuration = SignedDuration::from_hours(1);

/// A single retry is not yet a crash that repeats.
const REPEATS: u64 = 3;

/// A crash belongs to a function's first run if it is in the sample that follows, or in the next.
const AFTER_FIRST_RUN: SignedDuration = SignedDuration::from_secs(15);

/// Further signatures are not counted.
const SIGNATURES: usize = 256;

/// A crash that no earlier release had, and that has repeated soon after a deploy, or has come with the first run of a
/// changed function.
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
    /// The changed functions that have last run for the first time. The time to watch starts over with each.
    #[serde(default)]
    first_runs: BTreeMap<FunctionId, FirstRun>,
    /// The crashes that began with the first run of a function.
    #[serde(default)]
    blamed: BTreeMap<Signature, FunctionId>,
    #[serde(default)]
    pub(super) predecessor: Predecessor,
    /// The crashes that other nodes had before the change.
    #[serde(skip)]
    pub(super) elsewhere: BTreeSet<Signature>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FirstRun {
    at: Timestamp,
    /// Whether first runs are so rare that a crash at the same time is unlikely to be chance.
    is_rare: bool,
}

/// The crashes of the previous release that the change may only have renamed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Predecessor {
    /// Those that have not recurred since, with their counts in `span`.
    pub(super) crashes: BTreeMap<Signature, u64>,
    pub(super) span: Duration,
    pub(super) changed_modules: BTreeSet<String>,
    /// How long the new release has been sampled.
    pub(super) elapsed: Duration,
}

impl Predecessor {
    /// Whether a similar crash has gone, and was at least half as frequent.
    fn explains(&self, new: &Signature, count: u64) -> bool {
        let expected = |before: u64| before as f64 * self.elapsed.div_duration_f64(self.span);
        self.crashes.iter().any(|(old, before)| {
            old.may_have_become(new, Some(&self.changed_modules))
                && count as f64 <= REPEATS as f64 + 2.0 * expected(*before)
        })
    }
}

impl Watch {
    pub(super) fn new(saw_jobs: bool) -> Self {
        Self { saw_jobs, ..Self::default() }
    }

    /// Records that these changed functions have just run for the first time. If that `is_rare`, a crash is put down to them
    /// even without their frames, which a tail call does not leave.
    pub(super) fn add_first_runs(&mut self, functions: Vec<FunctionId>, is_rare: bool, now: Timestamp) {
        self.first_runs.retain(|_, run| now.duration_since(run.at) <= AFTER_FIRST_RUN);
        // The check may have come after the sample with the crash.
        for signature in self.counts.keys() {
            let frame = signature
                .functions()
                .find(|frame| functions.contains(frame))
                .filter(|_| signature.cause == Cause::Code);
            self.blamed.extend(frame.map(|function| (signature.clone(), function.clone())));
        }
        self.first_runs
            .extend(functions.into_iter().map(|function| (function, FirstRun { at: now, is_rare })));
    }

    /// Returns whether the time to watch is over.
    pub(super) fn has_ended(&mut self, now: Timestamp) -> bool {
        let since = *self.since.get_or_insert(now);
        now.duration_since(self.first_runs.values().map(|run| run.at).fold(since, Timestamp::max))
            > WATCHED_FOR
    }

    /// Starts the time to watch over, as after a rollout.
    pub(super) const fn prolong(&mut self) {
        self.since = None;
    }

    /// A watch that only first runs keep going.
    pub(super) fn long_after_the_change(self) -> Self {
        Self { since: Some(Timestamp::UNIX_EPOCH), ..self }
    }

    /// `is_known` is whether this node has had the crash before, which may have been during this watch.
    pub(super) fn add(&mut self, Crashes { signature, count, .. }: &Crashes, is_known: bool, now: Timestamp) {
        self.predecessor.crashes.retain(|old, _| !old.matches(signature));
        // A release that has reached its database for minutes is not why it can no longer.
        let is_late = self.since.is_some_and(|since| now.duration_since(since) > SOON_AFTER_DEPLOY);
        let suspect = self.suspect(signature, now);
        let is_excused = is_late && signature.cause == Cause::Outage && suspect.is_none();
        if is_excused || !(self.saw_jobs || signature.source.is_logged()) {
            return;
        }
        if let Some(total) = self.counts.get_mut(signature) {
            *total = total.saturating_add(*count);
        } else if !is_known && signature.cause != Cause::Shutdown && self.counts.len() < SIGNATURES {
            self.counts.insert(signature.clone(), *count);
            self.blamed.extend(suspect.map(|function| (signature.clone(), function)));
        }
    }

    /// The function whose first run explains a crash. An outage is what first runs an error handler, so it takes the
    /// function's own frame to blame it for a 500.
    fn suspect(&self, signature: &Signature, now: Timestamp) -> Option<FunctionId> {
        let recent =
            || self.first_runs.iter().filter(|(_, run)| now.duration_since(run.at) <= AFTER_FIRST_RUN);
        let in_signature =
            recent().find(|(function, _)| signature.functions().any(|frame| frame == *function));
        let found = match signature.cause {
            Cause::Code => {
                in_signature.or_else(|| recent().filter(|(_, run)| run.is_rare).max_by_key(|(_, run)| run.at))
            }
            Cause::Outage if signature.source == Source::Response => in_signature,
            Cause::Outage | Cause::Shutdown => None,
        };
        found.map(|(function, _)| function.clone())
    }

    /// The most frequent comes first.
    pub(super) fn repeated(&self, version: &ReleaseVersion) -> Vec<LateCrash> {
        let mut found = Vec::new();
        for (signature, &count) in &self.counts {
            let first_run_of = self.blamed.get(signature).cloned();
            let is_known = || {
                self.elsewhere.iter().any(|known| known.matches(signature))
                    || self.predecessor.explains(signature, count)
            };
            if (count >= REPEATS || first_run_of.is_some()) && !is_known() {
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
