//! The findings of gates, and an app's crashes.

use relupd_core::state::finding::{Finding, Measure};
use relupd_core::state::rollout::{Failure, HaltReason, Phase};
use relupd_core::words;
use relupd_proto::api::v1;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

pub(super) fn finding(finding: &Finding) -> v1::Finding {
    let shown =
        v1::Finding { gate: finding.gate().to_owned(), text: words::finding(finding), ..Default::default() };
    match finding {
        Finding::NewCrash(crash) => v1::Finding {
            crash: words::crash_site(crash),
            in_changed_code: crash.is_changed,
            now: Some(evidence(Measure { count: crash.count, requests: 0, span: crash.within })),
            peers: crash.peers.clone(),
            ..shown
        },
        Finding::Rate(rate) => v1::Finding {
            now: Some(evidence(rate.now)),
            before: rate.before.map(evidence),
            elsewhere: rate.elsewhere.map(evidence),
            peers: rate.peers.clone(),
            ..shown
        },
        _ => shown,
    }
}

fn evidence(Measure { count, requests, span }: Measure) -> v1::Evidence {
    v1::Evidence { count, requests, period: span.try_into().ok() }
}

/// The finding that halted the rollout, if one did.
pub(super) fn halted_by(phase: &Phase) -> Option<v1::Finding> {
    let reason = match phase {
        Phase::Halted { reason }
        | Phase::Reverting { reason }
        | Phase::Reverted { reason }
        | Phase::Held { reason, .. } => reason,
        Phase::NeedsOperator { reason, .. } => reason.as_ref()?,
        Phase::Preparing
        | Phase::Rolling
        | Phase::Committing { .. }
        | Phase::Completed
        | Phase::Refused { .. } => {
            return None;
        }
    };
    let HaltReason::NodeFailed { failure: Failure::Gate { finding: found }, .. } = reason else {
        return None;
    };
    Some(finding(found))
}

/// Combines the nodes' entries for each signature. The most frequent comes first.
pub(crate) fn merged(mut errors: Vec<v1::AppError>) -> Vec<v1::AppError> {
    let time = |at: Option<prost_types::Timestamp>| at.map(|at| (at.seconds, at.nanos));
    errors.sort_by_key(|error| time(error.first_at));
    let mut all = BTreeMap::new();
    for error in errors {
        match all.entry((error.kind.clone(), error.frames.clone())) {
            Entry::Vacant(entry) => drop(entry.insert(error)),
            Entry::Occupied(entry) => {
                let known = entry.into_mut();
                known.count = known.count.saturating_add(error.count);
                known.node_names.extend(error.node_names);
                known.node_names.sort();
                known.node_names.dedup();
                if time(error.last_at) > time(known.last_at) {
                    (known.last_at, known.last_version) = (error.last_at, error.last_version);
                }
            }
        }
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by_key(|error| Reverse(error.count));
    all
}
