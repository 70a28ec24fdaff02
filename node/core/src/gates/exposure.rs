//! The crashes that begin on a node while a rollout changes other nodes. They belong to that rollout, so they never
//! become part of the previous release's baseline, where they would excuse the same crash in the new release.

use super::activity::Subject;
use super::crashes::{IN_CHANGED_CODE, LEAST_IN_CHANGED_CODE, SUSPICIOUS, clears};
use super::history::History;
use super::reference::Reference;
use super::sample::Sample;
use super::signature::{Cause, Signature, Source};
use super::statistics::chance;
use super::trial::{BRIEF_OUTAGE, Occurrences, Trial};
use crate::state::rollout::finding::{Caveat, NewCrash};
use crate::state::rollout::harm::{Harm, Symptom};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// A crash has stopped once it has not occurred for this long, or for three times its usual pause.
const STOPPED_AFTER: Duration = Duration::from_secs(4);

const LISTED: usize = 3;

#[derive(Debug)]
pub(super) struct Exposure {
    /// Holds only the crashes that this node's baseline lacked.
    pub(super) evidence: Trial,
}

impl Exposure {
    pub(super) fn new(subject: Arc<Subject>) -> Self {
        Self { evidence: Trial::new(subject) }
    }

    /// Keeps the sample's new crashes, and returns the rest.
    pub(super) fn take_new(&mut self, sample: &Sample, history: &History) -> Sample {
        let baseline = history.baseline_of(&self.evidence.subject.from.version);
        let mut known = sample.clone();
        let new = known.signatures.extract_if(.., |crashes| {
            baseline.is_none_or(|baseline| baseline.count(&crashes.signature) == 0)
        });
        self.evidence.add(&Sample { signatures: new.collect(), ..sample.clone() });
        known
    }

    /// The crashes that are worth reporting, the certain ones first.
    pub(super) fn harms(&self, history: &History) -> Vec<Harm> {
        let reference = Reference::new(history, &self.evidence);
        let mut found = Vec::new();
        for (signature, seen) in &self.evidence.crashes {
            if let Some(crash) = self.judge(&reference, signature, seen) {
                found.push((crash, self.is_ongoing(seen)));
            }
        }
        found.sort_by_key(|(crash, _)| (crash.caveat, Reverse(crash.count)));
        let harm = |(crash, is_ongoing)| Harm { symptom: Symptom::Crash(crash), is_ongoing, excuse: None };
        found.into_iter().take(LISTED).map(harm).collect()
    }

    /// No code has changed on this node, so nothing but its surroundings can explain a new crash. It therefore takes
    /// only as much evidence as a crash in the changed code of an upgraded node.
    fn judge(
        &self,
        reference: &Reference<'_>,
        signature: &Signature,
        seen: &Occurrences,
    ) -> Option<NewCrash> {
        let evidence = &self.evidence;
        // A process that exists once in the cluster may have moved here, together with its crashes.
        let is_known = reference.knows(evidence, signature);
        let is_rare = seen.weight() < SUSPICIOUS.0 && seen.long_lived == 0;
        if is_known || is_rare || signature.cause == Cause::Shutdown {
            return None;
        }
        let by_chance =
            chance(seen.weight(), 0, evidence.rates.relative_to(&reference.totals_before(signature)));
        let repeats = clears(IN_CHANGED_CODE, seen.weight(), by_chance * reference.unseen_crashes());
        let caveat = if signature.cause == Cause::Outage {
            Some(Caveat::Outage)
        } else if signature.source == Source::Job {
            // This happens whenever a release adds a worker, and halting would not help: the retry needs an upgraded node.
            Some(if evidence.subject.has_format_16 { Caveat::Retried } else { Caveat::Outage })
        } else if seen.client.is_some() {
            Some(Caveat::OneClient)
        } else if seen.long_lived >= LEAST_IN_CHANGED_CODE {
            None
        } else if !reference.can_rule_out(signature) {
            Some(Caveat::NoBaseline)
        } else if repeats && seen.lasted >= BRIEF_OUTAGE {
            None
        } else {
            Some(Caveat::TooRare)
        };
        Some(NewCrash {
            signature: signature.to_string(),
            is_changed: false,
            count: seen.count,
            long_lived: Some(seen.long_lived).filter(|count| *count > 0),
            within: evidence.rates.span.saturating_sub(seen.first_at).max(Duration::from_secs(1)),
            peers: Vec::new(),
            caveat,
            usual: None,
        })
    }

    fn is_ongoing(&self, seen: &Occurrences) -> bool {
        let usual_pause =
            seen.lasted.checked_div(u32::try_from(seen.count).unwrap_or(u32::MAX)).unwrap_or_default();
        self.evidence.rates.span.saturating_sub(seen.last_by) < STOPPED_AFTER.max(3 * usual_pause)
    }
}
