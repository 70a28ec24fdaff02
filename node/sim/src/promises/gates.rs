//! Checks that the gates fail a release whose new crash is beyond doubt, and no release without one.

use super::violation::{Violation, broken};
use relupd_core::gates::{Activity, Part, Sample};
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::{GateAction, Signal};
use relupd_core::state::command::Report;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Failure, Rollout};
use std::collections::BTreeSet;
use std::time::Duration;

/// A sample with this many crashes has a weight of 5. Six of them in a trial that is no longer than its baseline are
/// chance once in 2^30 trials, and the gate's bar is 1e-6. The margin covers the rounding of request counts.
const CRASHES: u64 = 16;
const SAMPLES: u32 = 6;

/// Four such samples lie between the first and the last, which is longer than a brief outage.
const SPAN: Duration = Duration::from_millis(1500);

const SHORTEST_BASELINE: Duration = Duration::from_secs(10);

/// The samples that one agent has taken, counted without the daemon's statistics. A release's own crash has its version
/// as its kind.
#[derive(Debug, Default)]
pub struct GateEvidence {
    activity: Activity,
    /// The release that last ran outside a trial, and for how long it was sampled.
    baseline: Option<(ReleaseVersion, Duration)>,
    /// All kinds of crashes so far, without those that began while a rollout changed other nodes.
    kinds: BTreeSet<String>,
    /// `None` outside a trial, and if the release's crash was seen before it.
    trial: Option<TrialEvidence>,
}

#[derive(Debug, Default)]
struct TrialEvidence {
    span: Duration,
    samples: u32,
    is_conclusive: bool,
}

impl GateEvidence {
    pub fn switch(&mut self, next: &Activity) {
        self.trial = match next {
            // A release that has run before keeps its crashes.
            Activity::Trial(subject)
                if !subject.goes_back && !self.kinds.contains(subject.to.version.as_str()) =>
            {
                Some(TrialEvidence::default())
            }
            _ => None,
        };
        let settled = match next {
            Activity::Running(version) => Some(version),
            Activity::Exposed(subject, _) => Some(&subject.from.version),
            Activity::Unknown | Activity::Changing(_) | Activity::Trial(_) => None,
        };
        if let Some(version) = settled
            && self.baseline.as_ref().is_none_or(|(known, _)| known != version)
        {
            self.baseline = Some((version.clone(), Duration::ZERO));
        }
        self.activity = next.clone();
    }

    pub fn add(&mut self, sample: &Sample) {
        if !matches!(self.activity, Activity::Exposed(_, Part::Unchanged | Part::Touched)) {
            self.kinds.extend(sample.signatures.iter().map(|crashes| crashes.signature.kind.clone()));
        }
        let (span, Some((version, baseline))) = (sample.rates.span, &mut self.baseline) else { return };
        match (&self.activity, &mut self.trial) {
            (Activity::Running(_), _) => *baseline += span,
            // Time in which the new release's crash has already spread to this node cannot show that it is new.
            (Activity::Exposed(subject, _), _) if !has_crash_of(sample, &subject.to.version) => {
                *baseline += span
            }
            (Activity::Trial(subject), Some(trial)) if subject.from.version == *version => {
                let own = sample
                    .signatures
                    .iter()
                    .find(|crashes| crashes.signature.kind == subject.to.version.as_str());
                trial.span += span;
                trial.samples += u32::from(span >= SPAN && own.is_some_and(|own| own.count >= CRASHES));
                trial.is_conclusive |=
                    trial.samples >= SAMPLES && *baseline >= trial.span.max(SHORTEST_BASELINE);
            }
            _ => {}
        }
    }

    #[must_use]
    pub const fn known_kinds(&self) -> &BTreeSet<String> {
        &self.kinds
    }

    /// Takes the kinds that the peers know.
    pub fn hear(&mut self, known: &BTreeSet<String>) {
        if matches!(&self.activity, Activity::Trial(subject) if known.contains(subject.to.version.as_str())) {
            self.trial = None;
        }
    }

    /// Whether the current trial has shown a new crash beyond doubt.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.is_conclusive)
    }
}

fn has_crash_of(sample: &Sample, version: &ReleaseVersion) -> bool {
    sample.signatures.iter().any(|crashes| crashes.signature.kind == version.as_str())
}

/// Checked when a node reports. `crashes`: the release has a crash of its own. `is_conclusive`: the node's samples show
/// that beyond doubt.
#[must_use]
pub fn a_gate_fails_a_new_release_that_crashes_and_no_other(
    rollout: &Rollout,
    report: &Report,
    crashes: bool,
    is_conclusive: bool,
) -> Option<Violation> {
    let action = rollout.spec.upgrade.gates.as_ref().and_then(|gates| gates.actions.get(&Signal::Crashes));
    let may_fail =
        rollout.plan.purpose == Purpose::Roll && action.is_none_or(|action| *action == GateAction::Fail);
    let is_wrong = match report {
        Report::Failed { failure: Failure::Gate { .. } } => !(may_fail && crashes),
        Report::Healthy { .. } | Report::ReadyToCommit { .. } => may_fail && is_conclusive,
        _ => false,
    };
    is_wrong.then(|| {
        let (id, purpose) = (rollout.id, &rollout.plan.purpose);
        broken(
            "gates",
            format!(
                "{id} ({purpose:?}, {action:?}): a node reports {report:?}; its release crashes: {crashes}"
            ),
        )
    })
}
