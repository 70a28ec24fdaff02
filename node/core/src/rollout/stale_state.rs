//! Tells whether a release that failed in a hot upgrade may be fine after a boot. A hot upgrade keeps the state that the
//! old code built, in processes, tables and caches, and the new code may not expect it.

use crate::driver::Method;
use crate::format::FactOrText;
use crate::frozen_text;
use crate::ids::{AppName, Digest, NodeId, RolloutId};
use crate::spec::AFTER_START;
use crate::spec::gates::Signal;
use crate::state::ClusterState;
use crate::state::rollout::finding::Finding;
use crate::state::rollout::{Cause, Failure, HaltReason, Phase, Rollout};

/// The node whose failure suggests stale state, once the rollout has ended. `None` if another rollout has already shown
/// what the release does after a boot.
pub(crate) fn suspect(state: &ClusterState, rollout: &Rollout) -> Option<NodeId> {
    if !rollout.phase.is_terminal() {
        return None;
    }
    let (node, method, failure) = failure_of(rollout)?;
    let settles_it = |other: &Rollout| {
        let failed_after_boot = failure_of(other).is_some_and(|(_, method, _)| method != Method::Hot);
        let completed_since = other.id > rollout.id && other.phase == Phase::Completed;
        other.plan.app == rollout.plan.app
            && other.plan.to.manifest == rollout.plan.to.manifest
            && (failed_after_boot || completed_since)
    };
    let is_open = !state.rollouts.values().any(|other| settles_it(other));
    (is_open && suggests_stale_state(method, failure)).then_some(node)
}

/// The last rollout that upgraded a node hot between these releases, if it failed in a way that suggests stale state.
pub(super) fn failed_pair(
    state: &ClusterState,
    app: &AppName,
    from: Digest,
    to: Digest,
) -> Option<RolloutId> {
    let was_hot = |rollout: &Rollout, node: NodeId| {
        let start = rollout.planned_step(node).and_then(|step| step.from.as_ref());
        start.is_some_and(|start| start.manifest == from)
            && rollout.nodes.get(&node).is_some_and(|progress| progress.method == Method::Hot)
    };
    let earlier = state.rollouts.values().filter(|one| one.plan.app == *app && one.plan.to.manifest == to);
    for rollout in earlier.rev() {
        if rollout.phase == Phase::Completed && rollout.nodes.keys().any(|node| was_hot(rollout, *node)) {
            return None;
        }
        if let Some((node, method, failure)) = failure_of(rollout)
            && was_hot(rollout, node)
            && suggests_stale_state(method, failure)
            && !failed_in_after_load(rollout)
        {
            return Some(rollout.id);
        }
    }
    None
}

/// Whether the spec's own expression failed.
pub(crate) fn failed_in_after_load(rollout: &Rollout) -> bool {
    failure_of(rollout).is_some_and(|(_, _, failure)| frozen_text::is_failure_of_after_load(failure))
}

/// A node that was failing before the rollout says nothing about the release.
fn failure_of(rollout: &Rollout) -> Option<(NodeId, Method, &Failure)> {
    let HaltReason::NodeFailed { node, failure } = rollout.phase.reason()? else { return None };
    let progress = rollout.nodes.get(node).filter(|progress| progress.failing.is_none())?;
    Some((*node, progress.method, failure))
}

fn suggests_stale_state(method: Method, failure: &Failure) -> bool {
    let fits = match failure {
        Failure::Gate { finding } => match &**finding {
            Finding::NewCrash(_) => true,
            Finding::Rate(rate) => matches!(rate.signal, Signal::ServerErrors | Signal::Latency),
            Finding::Prometheus { .. }
            | Finding::NoBaseline
            | Finding::NoCollector { .. }
            | Finding::NoTelemetry
            | Finding::Unconnected { .. }
            | Finding::TooFewRequests { .. } => false,
        },
        Failure::Health { check, .. } => check != AFTER_START,
        // The release has been booted, and did not stay up.
        Failure::VmDied { detail: FactOrText::Fact(Cause::Crashed { .. }) } | Failure::Commit { .. } => false,
        // A `code_change` that fails is an error of the installation, or takes the VM down during it.
        Failure::Install { .. } | Failure::Verify { .. } | Failure::VmDied { .. } => {
            failure.may_be_caused_by_release()
        }
    };
    method == Method::Hot && fits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{boot, cluster_with, node, progress, revision, rollout};
    use crate::state::app::failing::Failing;
    use crate::state::rollout::finding::{Measure, NewCrash, QueryResult, WorseRate};
    use crate::state::rollout::{Accident, Step};
    use std::sync::Arc;
    use std::time::Duration;

    fn health(check: &str) -> Failure {
        Failure::Health { check: check.to_owned(), reason: "500".to_owned() }
    }

    fn gate(finding: Finding) -> Failure {
        Failure::Gate { finding: Box::new(finding) }
    }

    fn rate(signal: Signal) -> Failure {
        gate(Finding::Rate(WorseRate {
            signal,
            slower_than: Duration::ZERO,
            now: Measure { count: 90, requests: 100, span: Duration::from_secs(8) },
            before: None,
            elsewhere: None,
            outage: None,
            peers: Vec::new(),
        }))
    }

    fn install(accident: Option<Accident>) -> Failure {
        let cause = Cause::Quoted { words: "code_change_failed".to_owned(), accident };
        Failure::Install { reason: FactOrText::Fact(cause) }
    }

    fn died(cause: Cause) -> Failure {
        Failure::VmDied { detail: FactOrText::Fact(cause) }
    }

    fn ended(rebooted: bool) -> Failure {
        died(Cause::VmEnded { boot: boot("a"), next: None, rebooted })
    }

    #[test]
    fn a_misbehaving_app_suggests_stale_state_only_after_a_hot_upgrade() {
        let crash = gate(Finding::NewCrash(NewCrash {
            usual: None,
            signature: "KeyError in Shop.Cart.total/1".to_owned(),
            is_changed: true,
            count: 200,
            long_lived: Some(200),
            within: Duration::from_secs(1),
            peers: Vec::new(),
            caveat: None,
        }));
        let outages = [Signal::ServerErrors, Signal::Latency].map(rate);
        for failure in [crash, health("http"), install(None), ended(false)].iter().chain(&outages) {
            assert!(suggests_stale_state(Method::Hot, failure), "{failure:?}");
            for method in [Method::First, Method::Restart, Method::Overlap] {
                assert!(!suggests_stale_state(method, failure), "{method:?}: {failure:?}");
            }
        }
    }

    #[test]
    fn other_failures_do_not_suggest_stale_state() {
        let result = QueryResult::Unknown { reason: "no data".to_owned() };
        for failure in [
            gate(Finding::Prometheus { check: "orders".to_owned(), result }),
            gate(Finding::TooFewRequests { served: 0, wanted: 10 }),
            rate(Signal::Memory),
            health(AFTER_START),
            install(Some(Accident::Host)),
            install(Some(Accident::NotBegun)),
            ended(true),
            died(Cause::Crashed { to: revision("2.0.0").revision(), starts: 3, accident: None }),
        ] {
            assert!(!suggests_stale_state(Method::Hot, &failure), "{failure:?}");
        }
    }

    fn reverted() -> Rollout {
        let reason = HaltReason::NodeFailed { node: node(1), failure: health("http") };
        rollout(Phase::Reverted { reason }, [Step::Reverted { by: None }])
    }

    #[test]
    fn a_node_that_was_failing_already_is_no_suspect() {
        let mut failed = reverted();
        progress(&mut failed, 1).failing = Some(Failing::Unhealthy);
        assert_eq!(suspect(&cluster_with(failed.clone()), &failed), None);
    }

    #[test]
    fn the_suspicion_ends_once_a_boot_has_been_tried() {
        let after = |change: fn(&mut Rollout)| {
            let (mut state, mut next) = (cluster_with(reverted()), reverted());
            next.id.0 += 1;
            change(&mut next);
            state.rollouts.insert(next.id, Arc::new(next));
            suspect(&state, &reverted())
        };
        assert_eq!(after(|_| {}), Some(node(1)), "another hot attempt");
        assert_eq!(after(|next| progress(next, 1).method = Method::Restart), None);
        assert_eq!(after(|next| next.phase = Phase::Completed), None);
        let another_release = |next: &mut Rollout| {
            next.phase = Phase::Completed;
            Arc::make_mut(&mut next.plan).to = revision("3.0.0");
        };
        assert_eq!(after(another_release), Some(node(1)));
    }
}
