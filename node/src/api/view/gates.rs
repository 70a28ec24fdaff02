//! The findings of gates, and an app's crashes.

use super::{node_name, time};
use jiff::Timestamp;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::late_crash::CrashReport;
use relupd_core::state::rollout::finding::{Exercise, Finding, Measure, Observed};
use relupd_core::state::rollout::{Failure, HaltReason, NodeProgress, Phase};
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

/// What happened to a node before its upgrade, and what the gates found afterwards.
pub(super) fn warnings(state: &ClusterState, progress: &NodeProgress) -> Vec<v1::Finding> {
    let harms = progress.harms.iter().map(|harm| of_peers(words::harm(harm, state)));
    harms.chain(progress.notes.warnings.iter().map(finding)).collect()
}

fn of_peers(text: String) -> v1::Finding {
    v1::Finding { gate: "peers".to_owned(), text, ..Default::default() }
}

fn evidence(Measure { count, requests, span }: Measure) -> v1::Evidence {
    v1::Evidence { count, requests, period: span.try_into().ok() }
}

pub(super) fn observed(observed: &Observed) -> v1::Observed {
    v1::Observed {
        text: words::observed(observed),
        period: observed.span.try_into().ok(),
        requests: observed.requests.map(|requests| requests.count),
        failed_requests: observed.requests.map(|requests| requests.failed),
        health_checks: observed.requests.map(|requests| requests.health_checks),
        crashes: observed.crashes,
        events: observed.events.map_or(0, |events| events.count),
        failed_events: observed.events.map_or(0, |events| events.failed),
        jobs: observed.jobs.map_or(0, |jobs| jobs.count),
        failed_jobs: observed.jobs.map_or(0, |jobs| jobs.failed),
        conclusive: observed.is_conclusive,
    }
}

pub(super) fn exercise(exercise: &Exercise) -> v1::Exercise {
    let Exercise { changed, ran, not_run } = exercise.clone();
    v1::Exercise { text: words::exercise(exercise), changed, ran, not_run }
}

pub(super) fn late_crashes(state: &ClusterState, app: &App, now: Timestamp) -> Vec<v1::LateCrash> {
    let shown = |report: &CrashReport| v1::LateCrash {
        crash: report.crash.signature.clone(),
        count: report.crash.count,
        node_name: node_name(state, report.node),
        reported_at: Some(time(report.at)),
        text: words::late_crash_note(state, app, report).line(),
    };
    app.recent_crashes(now).map(shown).collect()
}

/// The finding that halted the rollout, if one did.
pub(super) fn halted_by(state: &ClusterState, phase: &Phase) -> Option<v1::Finding> {
    match phase.reason()? {
        HaltReason::NodeFailed { failure: Failure::Gate { finding: found }, .. } => Some(finding(found)),
        reason @ HaltReason::PeersFailed { .. } => Some(of_peers(words::halt_reason(reason, state))),
        _ => None,
    }
}

/// Combines the nodes' entries for each signature. The most frequent comes first.
pub(crate) fn merged(mut errors: Vec<v1::AppError>) -> Vec<v1::AppError> {
    let instant = |at: Option<prost_types::Timestamp>| at.map(|at| (at.seconds, at.nanos));
    errors.sort_by_key(|error| instant(error.first_at));
    let mut all = BTreeMap::new();
    for error in errors {
        match all.entry((error.kind.clone(), error.frames.clone(), error.origin.clone())) {
            Entry::Vacant(entry) => drop(entry.insert(error)),
            Entry::Occupied(entry) => {
                let known = entry.into_mut();
                known.count = known.count.saturating_add(error.count);
                known.node_names.extend(error.node_names);
                known.node_names.sort();
                known.node_names.dedup();
                if instant(error.last_at) > instant(known.last_at) {
                    (known.last_at, known.last_version) = (error.last_at, error.last_version);
                }
            }
        }
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by_key(|error| Reverse(error.count));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;
    use relupd_core::state::app::HistoryEntry;
    use relupd_core::state::app::late_crash::RepeatedCrash;
    use relupd_core::state::rollout::Step;

    #[test]
    fn a_late_crash_suggests_a_rollback_only_if_there_is_an_earlier_revision() {
        let state = samples::cluster_with(samples::rollout(Phase::Completed, [Step::Committed]));
        let (mut app, at) = (state.apps[&samples::app()].clone(), Timestamp::UNIX_EPOCH);
        let revision = app.current.clone().unwrap();
        let crash = RepeatedCrash::new(revision.version.clone(), "KeyError", 3);
        app.late_crashes.push(CrashReport { crash, node: samples::node(1), at, in_outage: false });
        let entry = HistoryEntry { revision, rollout: None, by: None, at };
        for (revisions, end) in [
            (1, "KeyError, 3 times on n1; hint: see `relupctl app errors shop`"),
            (2, "run `relupctl rollback shop`"),
        ] {
            app.history = vec![entry.clone(); revisions];
            let shown = late_crashes(&state, &app, at);
            assert!(shown[0].text.ends_with(end), "{shown:?}");
        }

        app.late_crashes[0].crash.signature =
            "DBConnection.ConnectionError in Shop.Catalog.list/0".to_owned();
        for in_outage in [false, true] {
            app.late_crashes[0].in_outage = in_outage;
            let shown = &late_crashes(&state, &app, at)[0].text;
            assert!(shown.contains("first check the database"), "{shown}");
            assert_eq!(shown.contains("if that is up, undo the deploy"), !in_outage, "{shown}");
        }

        app.late_crashes[0].in_outage = false;
        app.late_crashes[0].crash.since = state.rollouts.keys().next().copied();
        let shown = &late_crashes(&state, &app, at)[0].text;
        assert!(shown.contains("first check the database") && !shown.contains("rollback"), "{shown}");
    }
}
