//! Says how to try a release by restart after its hot upgrade has failed. That depends on the command that started the
//! rollout, and on how the rollout ended.

use super::names::Names as _;
use crate::ids::NodeId;
use crate::rollout::stale_state::{failed_in_after_load, suspect};
use crate::state::ClusterState;
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::{Phase, Rollout};

/// Returns the node, the problem and the remedy, if the rollout's failure suggests stale state.
#[must_use]
pub fn stale_state(rollout: &Rollout, state: &ClusterState) -> Option<(NodeId, String, String)> {
    let node = suspect(state, rollout)?;
    let steps = steps_to_restart(rollout, state)?.join(", then ");
    if failed_in_after_load(rollout) {
        let remedy = format!(
            "correct `eval` in [upgrade.after_load], or the code that it calls; to deploy without it, {steps}"
        );
        return Some((node, "the new code was loaded, but `after_load` did not succeed".to_owned(), remedy));
    }
    Some((
        node,
        "the new code may have failed on state that the old code left in the VM".to_owned(),
        format!("the release may be fine after a boot; to try that, {steps}"),
    ))
}

fn steps_to_restart(rollout: &Rollout, state: &ClusterState) -> Option<Vec<String>> {
    let (app, to, kind) = (&rollout.plan.app, &rollout.plan.to, rollout.plan.kind());
    let mut steps = Vec::new();
    if let Phase::Held { elsewhere, .. } = &rollout.phase {
        let repair = |node: &NodeId| format!("run `relupctl node repair {} --app {app}`", state.of(*node));
        steps.extend(elsewhere.iter().map(repair));
    } else if matches!(rollout.phase, Phase::NeedsOperator { .. }) {
        steps.push("get every node back to its previous release".to_owned());
    }
    let lifts_it = kind == RolloutKind::Deploy;
    if state.quarantine.contains_key(&to.manifest) && !lifts_it {
        steps.push(format!("run `relupctl quarantine lift {}`", to.manifest.short()));
    }
    let set_method = "set `method = \"restart\"` in [upgrade] and run `relupctl app apply FILE`";
    steps.push(match kind {
        RolloutKind::Deploy if state.commit_of(to).is_some() => "run `relupctl deploy --restart`".to_owned(),
        // Without a commit, the release probably came from an archive.
        RolloutKind::Deploy => "run `relupctl deploy --restart` with the same archive or project".to_owned(),
        RolloutKind::Planned => format!("{set_method}, then run `relupctl plan {app} {}`", to.version),
        // A boot does not undo a migration, so another try would only be another outage.
        RolloutKind::Rollback if rollout.plan.exemptions.migrates => return None,
        RolloutKind::Rollback => format!("{set_method}, then run `relupctl rollback {app}`"),
        // No operator chose the release of a catch-up, and `status` says how to repair its node.
        RolloutKind::CatchUp | RolloutKind::Restart | RolloutKind::RestartOne => return None,
    });
    Some(steps)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::FactOrText;
    use crate::samples::{cluster_with, node, release, rollout, spec};
    use crate::state::Quarantine;
    use crate::state::rollout::purpose::Purpose;
    use crate::state::rollout::{Cause, Failure, HaltReason, Proposal, Step};
    use std::sync::Arc;

    /// The steps after a hot deploy has quarantined 2.0.0, whose digest is shown as `DIGEST`.
    fn steps(change: impl FnOnce(&mut ClusterState, &mut Rollout)) -> Option<String> {
        let failure = Failure::Health { check: "http".to_owned(), reason: "500".to_owned() };
        let reason = HaltReason::NodeFailed { node: node(1), failure: failure.clone() };
        let mut failed = rollout(Phase::Reverted { reason }, [Step::Reverted { by: None }]);
        let proposal = Proposal::of(spec());
        Arc::make_mut(&mut failed.plan).proposal = Some(Arc::new(proposal));
        let (mut state, to) = (cluster_with(failed.clone()), release("2.0.0"));
        let quarantine = Quarantine {
            name: to.name,
            version: to.version,
            rollout: failed.id,
            reason: FactOrText::Fact(failure),
            since: failed.started_at,
        };
        state.quarantine.insert(to.manifest, quarantine);
        change(&mut state, &mut failed);
        let remedy = stale_state(&failed, &state)?.2.replace(&to.manifest.short(), "DIGEST");
        Some(remedy.strip_prefix("the release may be fine after a boot; to try that, ").unwrap().to_owned())
    }

    const DEPLOY: &str = "run `relupctl deploy --restart` with the same archive or project";
    const LIFT: &str = "run `relupctl quarantine lift DIGEST`";

    #[test]
    fn a_deploy_lifts_the_quarantine_itself() {
        assert_eq!(steps(|_, _| {}).unwrap(), DEPLOY);
    }

    #[test]
    fn a_failure_of_after_load_points_to_the_spec() {
        let words = "hot upgrade failed: `after_load` returned error".to_owned();
        let failure = Failure::Install { reason: FactOrText::Fact(Cause::Quoted { words, accident: None }) };
        let reason = HaltReason::NodeFailed { node: node(1), failure };
        let failed = rollout(Phase::Reverted { reason }, [Step::Reverted { by: None }]);
        let (_, _, remedy) = stale_state(&failed, &cluster_with(failed.clone())).unwrap();
        assert!(remedy.starts_with("correct `eval` in [upgrade.after_load]"), "{remedy}");
    }

    #[test]
    fn the_steps_fit_the_command_that_started_the_rollout() {
        let planned = steps(|_, failed| Arc::make_mut(&mut failed.plan).proposal = None).unwrap();
        assert!(planned.starts_with(LIFT) && planned.ends_with("`relupctl plan shop 2.0.0`"), "{planned}");
        let back = steps(|_, failed| Arc::make_mut(&mut failed.plan).purpose = Purpose::Rollback).unwrap();
        assert!(back.starts_with(LIFT) && back.ends_with("`relupctl rollback shop`"), "{back}");
        assert_eq!(steps(|_, failed| Arc::make_mut(&mut failed.plan).purpose = Purpose::CatchUp), None);
        let across_migration = steps(|_, failed| {
            let plan = Arc::make_mut(&mut failed.plan);
            (plan.purpose, plan.exemptions.migrates) = (Purpose::Rollback, true);
        });
        assert_eq!(across_migration, None);
    }

    #[test]
    fn a_held_trial_has_to_end_first() {
        let held = steps(|_, failed| {
            let reason = failed.phase.reason().unwrap().clone();
            failed.phase = Phase::Held { reason, elsewhere: vec![node(1)] };
        });
        assert_eq!(held.unwrap(), format!("run `relupctl node repair n1 --app shop`, then {DEPLOY}"));
    }
}
