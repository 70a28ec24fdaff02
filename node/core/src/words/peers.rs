//! Text about what a rollout does to the app as a whole: to the nodes that it has not changed, and to `min_healthy`.

use super::finding::{finding, listed};
use super::names::Names;
use crate::ids::NodeId;
use crate::message::escaped;
use crate::state::ClusterState;
use crate::state::app::shortfall::Shortfall;
use crate::state::rollout::finding::Finding;
use crate::state::rollout::harm::{Excuse, Harm, Symptom};
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::{Failure, HaltReason, Phase, Rollout};

/// The other symptoms are in the warnings of their nodes.
const LISTED_SYMPTOMS: usize = 4;

/// A problem that an operator should know about after a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    pub node: Option<NodeId>,
    pub problem: String,
    pub remedy: String,
}

fn symptom(symptom: &Symptom) -> String {
    escaped(&match symptom {
        Symptom::Exited { times: 1, cause } => format!("the VM went down ({cause})"),
        Symptom::Exited { times, cause } => format!("the VM went down {times} times ({cause})"),
        Symptom::Unhealthy { reason } => reason.clone(),
        Symptom::Crash(crash) => finding(&Finding::NewCrash(crash.clone())),
    })
}

/// The warning of the node that has it.
#[must_use]
pub fn harm(harm: &Harm, names: &dyn Names) -> String {
    let excuse = match harm.excuse {
        None => String::new(),
        Some(Excuse::Unstable) => ", which was unstable before the rollout".to_owned(),
        Some(Excuse::Migrations) => ", after the new migrations".to_owned(),
        Some(Excuse::BeforeChange) => ", before any node had changed".to_owned(),
        Some(Excuse::HostLost(lost)) => format!(", while {} was unreachable", names.of(lost)),
    };
    format!("on the previous revision{excuse}: {}", symptom(&harm.symptom))
}

pub(super) fn peers_failed(symptoms: &[(NodeId, Symptom)], names: &dyn Names) -> String {
    let line = |(node, what): &(NodeId, Symptom)| format!("{}: {}", names.of(*node), symptom(what));
    let mut lines = Vec::from_iter(symptoms.iter().take(LISTED_SYMPTOMS).map(line));
    if symptoms.len() > LISTED_SYMPTOMS {
        lines.push(format!("and {} more", symptoms.len() - LISTED_SYMPTOMS));
    }
    format!("nodes that had not been upgraded began to fail: {}", lines.join("; "))
}

#[must_use]
pub fn shortfall(Shortfall { node, left, required }: &Shortfall, names: &dyn Names) -> String {
    let instances = if *left == 1 { "instance" } else { "instances" };
    format!(
        "restarting {} would leave {left} healthy {instances}, but `min_healthy` requires {required}",
        names.of(*node)
    )
}

/// The remedy for a [`Shortfall`].
pub const RESTORE_INSTANCES: &str = "bring back any instance that `relupctl status` shows as unhealthy, drained or \
     unreachable, lower `min_healthy`, or run the same command with `--allow-downtime`";

/// What to do after a rollout that has ended without completing.
#[must_use]
pub fn advice(rollout: &Rollout, state: &ClusterState) -> Vec<Advice> {
    if !rollout.phase.is_terminal() {
        return Vec::new();
    }
    let Some(reason) = rollout.phase.reason() else {
        return Vec::new();
    };
    about_halt(reason, rollout, state).into_iter().chain(not_recovered(rollout, state)).collect()
}

fn about_halt(reason: &HaltReason, rollout: &Rollout, state: &ClusterState) -> Option<Advice> {
    let app = &rollout.plan.app;
    match reason {
        HaltReason::PeersFailed { .. } => Some(Advice {
            node: None,
            problem:
                "the upgraded nodes may have harmed the others, for example with a message that the old code \
                      cannot handle; the cause may also be elsewhere, so the release is not quarantined"
                    .to_owned(),
            remedy: format!("find the cause with `relupctl app errors {app}`; {}", to_continue(rollout)),
        }),
        HaltReason::NodeFailed { node, failure: Failure::Gate { finding } }
            if matches!(**finding, Finding::Unconnected { .. }) =>
        {
            Some(Advice {
                node: Some(*node),
                problem: "each further restart would cut off another VM, and lose what only its memory holds"
                    .to_owned(),
                remedy: format!(
                    "before you try again, restore the connections that `relupctl app peers {app}` lacks; {}",
                    to_continue(rollout)
                ),
            })
        }
        HaltReason::NodeFailed { node, failure: Failure::Gate { .. } | Failure::Health { .. } }
            if rollout.plan.kind() == RolloutKind::Rollback && !rollout.plan.exemptions.allows_downtime =>
        {
            Some(Advice {
                node: Some(*node),
                problem: format!("{} does not work here, so the rollback has not completed", rollout.plan.to.version),
                remedy: "deploy a fix; if the newer release must not run, repeat the rollback with `--allow-downtime`"
                    .to_owned(),
            })
        }
        HaltReason::StillFailing { node, .. } => Some(Advice {
            node: Some(*node),
            problem: "this rollout may not upgrade a failing node".to_owned(),
            remedy: format!(
                "run `relupctl app restart {app} --node {}`, or {}",
                state.of(*node),
                super::incident::unhealthy_remedy(rollout, state)
            ),
        }),
        HaltReason::TooFewHealthy(_) => Some(Advice {
            node: None,
            problem: "too few instances were healthy to continue".to_owned(),
            remedy: RESTORE_INSTANCES.to_owned(),
        }),
        _ => None,
    }
}

fn to_continue(rollout: &Rollout) -> &'static str {
    if rollout.plan.kind() == RolloutKind::Deploy {
        "to deploy anyway, set `peers = \"warn\"` in [upgrade.gates]"
    } else {
        "to continue anyway, set `peers = \"warn\"` in [upgrade.gates], and apply the spec"
    }
}

fn not_recovered(rollout: &Rollout, state: &ClusterState) -> Option<Advice> {
    if !matches!(rollout.phase, Phase::Reverted { .. }) {
        return None;
    }
    let names_with = |is_wanted: fn(&Harm) -> bool| {
        let mut nodes = rollout.in_order();
        nodes.retain(|(_, progress)| progress.harms.iter().any(|harm| harm.is_ongoing && is_wanted(harm)));
        Vec::from_iter(nodes.into_iter().map(|(node, _)| state.of(node)))
    };
    let migrated = names_with(|harm| harm.excuse == Some(Excuse::Migrations));
    if !migrated.is_empty() {
        return Some(Advice {
            node: None,
            problem: format!("the previous revision fails on {} since the migrations", listed(&migrated)),
            remedy: "a rollback does not undo migrations, so deploy a release that works with them"
                .to_owned(),
        });
    }
    let harmed = names_with(Harm::is_blamed);
    if harmed.is_empty() {
        return None;
    }
    Some(Advice {
        node: None,
        problem: format!(
            "{} did not recover after the rollback, and may have kept a value from the new revision",
            listed(&harmed)
        ),
        remedy: format!(
            "run `relupctl restart {}`; if the value is in a database, remove it there",
            rollout.plan.app
        ),
    })
}
