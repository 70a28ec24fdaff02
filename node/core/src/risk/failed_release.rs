//! Tells from an app's rollouts that a release has failed, or that a person has rolled it back.

use super::kind::{Risk, RiskKind};
use crate::format::FactOrText;
use crate::rollout::stale_state::suspect;
use crate::spec::{AppSpec, MethodPolicy};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::event::EventDetail;
use crate::state::release::{ReleaseId, RevisionId};
use crate::state::rollout::finding::Finding;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{AbortMode, Accident, Cause, Failure, HaltReason, Phase, Rollout};
use crate::{Message, message, words};

/// The risk of deploying `release` with `spec`. A rebuild of the same source counts as the same release.
pub(super) fn failed_release(
    state: &ClusterState,
    app: &App,
    release: &ReleaseId,
    spec: &AppSpec,
) -> Option<Risk> {
    let is_it = |revision: &RevisionId| {
        revision.is_of(release) || state.have_same_content(&revision.release(), release)
    };
    // Before the first deploy, there is no working site to harm.
    let current = app.current.as_ref().filter(|current| !is_it(current))?;
    let rolled_back = |rollback: &Rollout| {
        let by = rollback.started_by.words(words::actor);
        Risk::rolled_back(app.name().as_str(), release.version.as_str(), &by, &rollback.id.to_string())
    };
    // The rollback that has undone the rollouts which the loop is passing.
    let mut undoing: Option<&Rollout> = None;
    let own = state.rollouts.values().rev().filter(|one| one.plan.app == *app.name());
    for rollout in own.filter(|one| one.plan.purpose != Purpose::CatchUp) {
        let to = &rollout.plan.to;
        if rollout.phase != Phase::Completed {
            if is_it(to)
                && let Some(reason) = verdict(rollout)
            {
                return (!is_settled(state, app, rollout, spec)).then(|| failed(state, rollout, reason));
            }
            continue;
        }
        undoing = undoing.filter(|rollback| !rollback.plan.to.is_of(&to.release()));
        if is_it(to) {
            return undoing.map(rolled_back);
        }
        let left = rollout.previous.as_ref().filter(|previous| !previous.is_of(&to.release()));
        if let Some(left) = left.filter(|_| rollout.plan.purpose == Purpose::Rollback) {
            if is_it(left) {
                return Some(rolled_back(rollout));
            }
            undoing = undoing.or(Some(rollout));
        }
    }
    // The cluster keeps only the newest rollouts, but a rollback also drops a release from the history.
    let is_undone = app.was_committed_before(&current.version, &release.version)
        && !app.history.iter().any(|past| is_it(&past.revision));
    let what = format!("{} was rolled back, and this deploys it again", release.version);
    is_undone.then(|| Risk::new(RiskKind::FailedRelease, what))
}

fn failed(state: &ClusterState, rollout: &Rollout, reason: &HaltReason) -> Risk {
    let again = message!(
        "{} was rolled back in rollout {}, and this deploys it again",
        rollout.plan.to.version,
        rollout.id
    );
    let what = Message::from_line(&words::halt_reason(reason, state)).context(again);
    Risk::new(RiskKind::FailedRelease, what.with_hint(format!("see `relupctl rollout show {}`", rollout.id)))
}

/// Why the rollout was halted, if the release was at fault and not a host.
fn verdict(rollout: &Rollout) -> Option<&HaltReason> {
    let brings_release =
        rollout.previous.as_ref().is_none_or(|previous| !previous.is_of(&rollout.plan.to.release()));
    let reason =
        rollout.phase.reason().filter(|_| brings_release && rollout.plan.purpose == Purpose::Roll)?;
    let counts = match reason {
        HaltReason::NodeFailed { node, failure } => {
            rollout.nodes.get(node).is_some_and(|progress| progress.failing.is_none()) && is_evidence(failure)
        }
        HaltReason::PeersFailed { .. } => true,
        HaltReason::Aborted { how, .. } => {
            *how == AbortMode::Revert && !rollout.touched_newest_first().is_empty()
        }
        HaltReason::NoProgress { .. }
        | HaltReason::Unreachable { .. }
        | HaltReason::RolloutDeadline { .. }
        | HaltReason::Orphaned { .. }
        | HaltReason::NoNodesLeft
        | HaltReason::StillFailing { .. }
        | HaltReason::TooFewHealthy(_) => false,
    };
    counts.then_some(reason)
}

/// This takes less than a quarantine does, because the operator is only asked.
fn is_evidence(failure: &Failure) -> bool {
    match failure {
        Failure::Gate { finding } => !matches!(
            **finding,
            Finding::NoBaseline
                | Finding::NoCollector { .. }
                | Finding::NoTelemetry
                | Finding::TooFewRequests { .. }
        ),
        Failure::Install { reason: cause }
        | Failure::Verify { reason: cause }
        | Failure::VmDied { detail: cause } => {
            let accident = match cause {
                FactOrText::Fact(Cause::Quoted { accident, .. } | Cause::Crashed { accident, .. }) => {
                    *accident
                }
                FactOrText::Fact(_) | FactOrText::Text(_) => None,
            };
            failure.may_be_caused_by_release() || accident == Some(Accident::Unexplained)
        }
        Failure::Health { .. } | Failure::Commit { .. } => failure.may_be_caused_by_release(),
    }
}

/// Whether the operator has answered the failure: with a restart after a hot upgrade, a fix, or a lifted quarantine.
fn is_settled(state: &ClusterState, app: &App, failed: &Rollout, spec: &AppSpec) -> bool {
    let tries_a_boot = spec.upgrade.method == MethodPolicy::Restart && suspect(state, failed).is_some();
    if state.quarantine.contains_key(&failed.plan.to.manifest) {
        return tries_a_boot;
    }
    let is_lifted = state.events.iter().any(|event| {
        event.at > failed.started_at
            && matches!(&event.what, FactOrText::Fact(EventDetail::QuarantineLifted { release }) if failed.plan.to.is_of(release))
    });
    tries_a_boot || is_lifted || may_be_fixed(app, failed, spec)
}

/// A release that does not boot or is unhealthy fails again unless it is fixed, so any change of its settings is worth
/// a try. A gate or a person may miss the fault the next time, so then only a setting that came with the release counts.
fn may_be_fixed(app: &App, failed: &Rollout, spec: &AppSpec) -> bool {
    let then = &failed.spec;
    let fails_again = matches!(
        failed.phase.reason(),
        Some(HaltReason::NodeFailed { failure, .. }) if !matches!(failure, Failure::Gate { .. })
    );
    if fails_again {
        return !spec.has_settings_of(then)
            || (&spec.programs, &spec.paths, &spec.packages)
                != (&then.programs, &then.paths, &then.packages)
            || (spec.memory_max, &spec.upgrade.hot) != (then.memory_max, &then.upgrade.hot);
    }
    let before = failed.previous.as_ref().and_then(|previous| app.settings.get(&previous.settings));
    let suspects = before.map(|before| then.changed_settings(before)).unwrap_or_default();
    spec.changed_settings(then).iter().any(|name| suspects.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::Method;
    use crate::ids::{RolloutId, SettingsId};
    use crate::samples::{aborted, app, cluster_with, node, progress, release, revision, rollout, spec};
    use crate::state::rollout::Step;
    use crate::state::rollout::finding::NewCrash;
    use std::sync::Arc;
    use std::time::Duration;

    fn step(purpose: Purpose, from: &str, to: &str, phase: Phase) -> Rollout {
        let mut step = rollout(phase, [Step::Committed]);
        let plan = Arc::make_mut(&mut step.plan);
        (plan.purpose, plan.to, step.previous) = (purpose, revision(to), Some(revision(from)));
        step
    }

    fn deploy(from: &str, to: &str) -> Rollout {
        step(Purpose::Roll, from, to, Phase::Completed)
    }

    fn rollback(from: &str, to: &str) -> Rollout {
        step(Purpose::Rollback, from, to, Phase::Completed)
    }

    fn halted(reason: HaltReason) -> Rollout {
        step(Purpose::Roll, "1.0.0", "2.0.0", Phase::Reverted { reason })
    }

    fn failing(failure: Failure) -> Rollout {
        halted(HaltReason::NodeFailed { node: node(1), failure })
    }

    fn crashed() -> Rollout {
        let crash = NewCrash {
            usual: None,
            signature: "KeyError in Shop.Cart.total/1".to_owned(),
            is_changed: true,
            count: 9,
            long_lived: None,
            within: Duration::from_secs(1),
            peers: Vec::new(),
            caveat: None,
        };
        failing(Failure::Gate { finding: Box::new(Finding::NewCrash(crash)) })
    }

    /// The risk of deploying 2.0.0 after these rollouts.
    fn after(rollouts: &[Rollout], spec: &AppSpec) -> Option<String> {
        let mut state = cluster_with(rollouts[0].clone());
        let own = state.apps.get_mut(&app()).unwrap();
        own.settings.insert(SettingsId::UNNUMBERED, Arc::new(crate::samples::spec()));
        for (id, rollout) in (1..).map(RolloutId).zip(rollouts) {
            state.rollouts.insert(id, Arc::new(Rollout { id, ..rollout.clone() }));
            if rollout.phase == Phase::Completed {
                own.current = Some(rollout.plan.to.clone());
            }
        }
        failed_release(&state, &state.apps[&app()], &release("2.0.0"), spec).map(|risk| risk.what.text)
    }

    fn with(variable: &str, value: &str) -> AppSpec {
        AppSpec { environment: [(variable.to_owned(), value.to_owned())].into(), ..spec() }
    }

    #[test]
    fn a_crash_is_quoted_whatever_the_method_and_only_a_hot_one_is_settled_by_a_restart() {
        let mut restarts = spec();
        restarts.upgrade.method = MethodPolicy::Restart;
        for method in [Method::Hot, Method::Restart, Method::Overlap] {
            let mut crashed = [crashed()];
            progress(&mut crashed[0], 1).method = method;
            assert!(after(&crashed, &spec()).unwrap().contains("KeyError in Shop.Cart.total/1"));
            assert_eq!(after(&crashed, &restarts).is_none(), method == Method::Hot);
        }
    }

    #[test]
    fn a_failure_counts_until_the_release_completes_unless_a_host_caused_it() {
        let lost = halted(HaltReason::Unreachable { node: node(1), after: Duration::ZERO });
        assert_eq!(after(std::slice::from_ref(&lost), &spec()), None);
        assert!(after(&[crashed(), lost], &spec()).is_some());
        assert!(after(&[halted(aborted())], &spec()).unwrap().contains("aborted by ann"));
        assert!(after(&[crashed(), deploy("1.0.0", "3.0.0")], &spec()).is_some());
        assert_eq!(after(&[crashed(), deploy("1.0.0", "2.0.0"), deploy("2.0.0", "3.0.0")], &spec()), None);
    }

    #[test]
    fn new_settings_settle_a_crash_only_if_they_may_have_caused_it() {
        let unhealthy = [failing(Failure::Health { check: "http".to_owned(), reason: "500".to_owned() })];
        assert!(after(&unhealthy, &spec()).is_some());
        assert_eq!(after(&unhealthy, &with("URL", "right")), None);
        assert!(after(&[crashed()], &with("URL", "right")).is_some());
        assert_eq!(
            after(&[Rollout { spec: with("URL", "wrong"), ..crashed() }], &with("URL", "right")),
            None
        );
    }

    #[test]
    fn a_rollback_undoes_every_release_after_its_target() {
        let deploys = [deploy("0.9.0", "1.0.0"), deploy("1.0.0", "2.0.0"), deploy("2.0.0", "3.0.0")];
        let then = |more: &[Rollout]| after(&[&deploys[..], more].concat(), &with("NEW", "secret")).is_some();
        assert!(!then(&[]));
        assert!(then(&[rollback("3.0.0", "1.0.0")]));
        assert!(then(&[rollback("3.0.0", "2.0.0"), rollback("2.0.0", "1.0.0"), deploy("1.0.0", "4.0.0")]));
        assert!(!then(&[rollback("3.0.0", "2.0.0"), deploy("2.0.0", "4.0.0")]));
        assert!(!then(&[deploy("3.0.0", "4.0.0"), rollback("4.0.0", "3.0.0")]));
    }
}
