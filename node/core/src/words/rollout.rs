//! Text about rollouts: what they wait for, why they halt, are refused or need an operator, and the remedies.

use super::derived::WITHOUT_DATA;
use super::failure::{actor, failure};
use super::names::{Names, list, whole_seconds};
use super::{incident, peers};
use crate::format::FactOrText;
use crate::message;
use crate::rollout::Waiting;
use crate::state::ClusterState;
use crate::state::app::Order;
use crate::state::app::shortfall::Shortfall;
use crate::state::rollout::{
    Because, HaltReason, LeftOut, NotReady, Phase, Refusal, RelupBack, Rollout, Stuck, TriedStrategy,
    UnresolvedNode,
};
use std::time::Duration;

/// Describes what the rollout is waiting for, with the elapsed time and the time limit.
#[must_use]
pub fn waiting(waiting: &Waiting, names: &dyn Names) -> String {
    let progress = |node, what: &str, since: &Duration| {
        format!("node {}: {what}, {} so far", names.of(node), whole_seconds(*since))
    };
    let limit = |deadline: &Duration| format!("(times out after {})", whole_seconds(*deadline));
    match waiting {
        Waiting::Resume { paused_by } => {
            format!("paused by {}; to continue, run `relupctl rollout resume`", paused_by.words(actor))
        }
        Waiting::Promotion { canary } => format!(
            "the canary ({}) is healthy; to continue, run `relupctl rollout promote`",
            list(names, canary)
        ),
        Waiting::Preparing { node, waited, deadline } => {
            format!("{} {}", progress(*node, "preparing", waited), limit(deadline))
        }
        Waiting::Fetching { node, waited, reason } => {
            format!("{}: {reason}", progress(*node, "trying to fetch the release", waited))
        }
        Waiting::Secrets { node } => {
            format!("node {}: sealing the app's secrets for this node", names.of(*node))
        }
        Waiting::Lease { node, holders } if holders.is_empty() => {
            format!("node {}: taking the lease", names.of(*node))
        }
        Waiting::Lease { node, holders } => format!(
            "node {}: waiting for the lease, which {} keeps until its instance has stopped",
            names.of(*node),
            list(names, holders)
        ),
        Waiting::Task { node, task, waited, deadline } => format!(
            "node {}: running task {task}; the rollout has used {} of its {} deadline",
            names.of(*node),
            whole_seconds(*waited),
            whole_seconds(*deadline)
        ),
        Waiting::TaskNodeUnreachable { node, silent_for } => message!(
            "node {} has been unreachable for {}, so the state of its task is unknown",
            names.of(*node), whole_seconds(*silent_for);
            hint: "if the node is permanently lost, run `relupctl node remove {}`", names.of(*node)
        )
        .line(),
        Waiting::TaskUnknown { rollout, node, task } => message!(
            "the result of task {task} on {} is unknown", names.of(*node);
            hint: "check whether it completed, then run `relupctl rollout task {rollout} done` or `relupctl \
             rollout task {rollout} again`"
        )
        .line(),
        Waiting::EarlierTask { node, rollout } => {
            format!("node {}: a task from rollout {rollout} is still running", names.of(*node))
        }
        Waiting::NoNodeForTask { task } => format!("a reachable node to run task {task}"),
        Waiting::FirstHealth { node, waited, deadline } => {
            format!("{} {}", progress(*node, "health unknown", waited), limit(deadline))
        }
        Waiting::Installing { node, waited, deadline } => {
            format!("{} {}", progress(*node, "installing", waited), limit(deadline))
        }
        Waiting::Baking { node, waited, bake, deadline } => format!(
            "node {}: baking, {} of {} {}",
            names.of(*node),
            whole_seconds(*waited),
            whole_seconds(*bake),
            limit(deadline)
        ),
        Waiting::InFlight { limit, nodes } => {
            format!("{} to finish (`max_in_flight` is {limit})", list(names, nodes))
        }
        Waiting::OutOfReach { node, silent_for, deadline } => {
            format!("{} {}", progress(*node, "unreachable", silent_for), limit(deadline))
        }
        Waiting::Draining { node, waited, deadline, processes } => {
            let who =
                if processes.is_empty() { String::new() } else { format!(": {}", processes.join("; ")) };
            format!("{} {}{who}", progress(*node, "waiting for old code", waited), limit(deadline))
        }
        Waiting::Committing { node, waited } => progress(*node, "making the release permanent", waited),
        Waiting::Reverting { node, waited, deadline } => {
            format!("{} {}", progress(*node, "rolling back", waited), limit(deadline))
        }
        Waiting::Reinstalling { node, waited } => {
            progress(*node, "reinstalling because the trial was lost", waited)
        }
        Waiting::Turn { node, limit, after } => format!(
            "node {}: waiting for its turn after {} (`max_in_flight` is {limit})",
            names.of(*node),
            list(names, after)
        ),
        Waiting::Recovery { node, waited, deadline } => {
            format!("{} {}", progress(*node, "waiting for its instance to recover", waited), limit(deadline))
        }
        Waiting::MinHealthy { shortfall, waited, deadline } => {
            format!(
                "{}; {} so far {}",
                peers::shortfall(shortfall, names),
                whole_seconds(*waited),
                limit(deadline)
            )
        }
        Waiting::Restarted { node, after, waited, deadline } => format!(
            "node {}: waiting until {} is healthy, {} so far (continues after {})",
            names.of(*node),
            names.of(*after),
            whole_seconds(*waited),
            whole_seconds(*deadline)
        ),
    }
}

#[must_use]
pub fn halt_reason(reason: &HaltReason, names: &dyn Names) -> String {
    match reason {
        HaltReason::NodeFailed { node, failure: what } => {
            format!("{}: {}", names.of(*node), failure(what))
        }
        HaltReason::NoProgress { node, after } => {
            format!("{} made no progress for {}", names.of(*node), whole_seconds(*after))
        }
        HaltReason::Unreachable { node, after } => {
            format!("{} was unreachable for {}", names.of(*node), whole_seconds(*after))
        }
        HaltReason::RolloutDeadline { after } => {
            format!("the rollout took longer than {}", whole_seconds(*after))
        }
        HaltReason::Orphaned { node } => {
            format!("{} lost contact with the leader and rolled back automatically", names.of(*node))
        }
        HaltReason::Aborted { by, how: _ } => format!("aborted by {}", by.words(actor)),
        HaltReason::NoNodesLeft => "all nodes were skipped or removed".to_owned(),
        HaltReason::PeersFailed { symptoms } => peers::peers_failed(symptoms, names),
        HaltReason::StillFailing { node, how } => {
            format!(
                "{} was {} before its upgrade, and did not recover",
                names.of(*node),
                incident::failing(*how)
            )
        }
        HaltReason::TooFewHealthy(shortfall) => peers::shortfall(shortfall, names),
    }
}

#[must_use]
pub fn left_out(reason: &LeftOut) -> String {
    match reason {
        LeftOut::OutOfReach { silent_for } => format!("unreachable for {}", whole_seconds(*silent_for)),
        LeftOut::Unhealthy => "unhealthy before the rollout".to_owned(),
        LeftOut::HealthUnknown => "health unknown before the rollout".to_owned(),
        LeftOut::Removed => "removed from the cluster".to_owned(),
        LeftOut::WithoutData => WITHOUT_DATA.to_owned(),
        LeftOut::NotPrepared => {
            "it failed its checks or did not finish them; fix the cause, then run `relupctl node repair NODE`"
                .to_owned()
        }
        LeftOut::Requested => {
            "left out with --skip-node; it catches up as soon as it is healthy, unless it is drained"
                .to_owned()
        }
    }
}

/// The reason for a refusal. The caller prefixes it with the name of the check.
#[must_use]
pub fn refusal(refusal: &Refusal) -> String {
    refusal.reason.words(unready)
}

pub(super) fn unready(why: &NotReady) -> String {
    match why {
        NotReady::RolloutDeadline => "preparation timed out".to_owned(),
        NotReady::CannotFetch { reason } | NotReady::NotHot { reason, .. } => reason.clone(),
        NotReady::OutOfReach => "the node is unreachable".to_owned(),
        NotReady::Slow => "the node did not finish preparing in time".to_owned(),
        NotReady::Unhealthy => "the app was unhealthy before the rollout".to_owned(),
        NotReady::HealthUnknown => "the app's health was unknown before the rollout".to_owned(),
        NotReady::TooManyUnhealthy { unhealthy, limit } => {
            format!("{unhealthy} nodes are not known to be healthy, but `max_unavailable` is {limit}")
        }
        NotReady::NoNodesLeft => "all nodes were skipped".to_owned(),
        NotReady::NoLease => "the node did not get the app's lease in time".to_owned(),
        NotReady::TaskFailed { reason } => reason.clone(),
        NotReady::TaskTooLong { task } => {
            format!("task {task} timed out and is being stopped")
        }
        NotReady::TooFewHealthy(Shortfall { left, required, .. }) => {
            format!("a restart would leave {left} of the {required} healthy instances that the spec requires")
        }
    }
}

/// The remedy for a refusal.
#[must_use]
pub fn refusal_remedy(refusal: &Refusal, rollout: &Rollout, state: &ClusterState) -> String {
    let FactOrText::Fact(why) = &refusal.reason else { return refusal.remedy.clone() };
    match why {
        NotReady::RolloutDeadline => "create a new plan and start it",
        NotReady::CannotFetch { .. } => {
            "check that the node can reach another node that has the release, then plan again"
        }
        NotReady::NotHot { remedy, .. } if remedy.is_empty() => "set `method = \"auto\"`",
        NotReady::NotHot { remedy, .. } => return format!("{remedy}, or set `method = \"auto\"`"),
        NotReady::OutOfReach => return incident::unreachable_remedy(refusal.node, rollout, state),
        NotReady::Slow => {
            "check the node's load and its daemon log; if it is only slow, raise `progress_deadline`"
        }
        NotReady::Unhealthy | NotReady::HealthUnknown | NotReady::TooManyUnhealthy { .. } => {
            return incident::unhealthy_remedy(rollout, state);
        }
        NotReady::TooFewHealthy(_) => peers::RESTORE_INSTANCES,
        NotReady::NoLease => "see which node has the lease in `relupctl status`, then plan again",
        NotReady::NoNodesLeft => "see `relupctl rollout show` for the reasons",
        NotReady::TaskFailed { .. } => {
            "see the task's output in `relupctl rollout show`, fix the cause, then plan again"
        }
        NotReady::TaskTooLong { .. } => {
            "check what the task changed, e.g. in the database, raise `rollout_deadline`, then plan again"
        }
    }
    .to_owned()
}

/// Why a node needs an operator.
#[must_use]
pub fn unresolved(unresolved: &UnresolvedNode) -> String {
    unresolved.reason.words(|stuck| match stuck {
        Stuck::OutOfReach { order: Order::Commit } => {
            "the node is unreachable and has not made the release permanent yet".to_owned()
        }
        Stuck::OutOfReach { .. } => "the node is unreachable and has not rolled back".to_owned(),
        Stuck::NoProgress { order: Order::Commit } => {
            "the node could not make the release permanent; see its daemon log".to_owned()
        }
        Stuck::NoProgress { .. } => "the rollback timed out; see the node's daemon log".to_owned(),
        Stuck::NoRollback { tried, .. } => format!("the rollback failed: {}", last_of_each(tried)),
    })
}

/// The remedy for a node that needs an operator.
#[must_use]
pub fn unresolved_remedy(unresolved: &UnresolvedNode, names: &dyn Names) -> String {
    let FactOrText::Fact(stuck) = &unresolved.reason else { return unresolved.remedy.clone() };
    let node = names.of(unresolved.node);
    match stuck {
        Stuck::OutOfReach { order } | Stuck::NoProgress { order } => {
            let first = match stuck {
                Stuck::OutOfReach { .. } => "restore the node",
                Stuck::NoProgress { .. } | Stuck::NoRollback { .. } => "fix the cause",
            };
            let then = if *order == Order::Commit { "continue" } else { "roll back" };
            format!(
                "{first} and it will {then} automatically; if it is permanently lost, run \
                 `relupctl node remove {node}`"
            )
        }
        Stuck::NoRollback { app, .. } => {
            format!("fix the cause (see the daemon log), then run `relupctl node repair {node} --app {app}`")
        }
    }
}

/// The last error of each rollback strategy.
pub(super) fn last_of_each(tried: &[TriedStrategy]) -> String {
    let is_last = |(index, one): &(usize, &TriedStrategy)| {
        tried[index + 1..].iter().all(|later| later.strategy != one.strategy)
    };
    let last = tried.iter().enumerate().filter(is_last);
    last.map(|(_, one)| format!("{}: {}", one.strategy, one.reason)).collect::<Vec<_>>().join("; ")
}

/// Why a node is upgraded hot or by restart.
#[must_use]
pub fn because(because: &Because) -> String {
    match because {
        Because::First => "nothing is installed yet".to_owned(),
        Because::Policy => "`method = \"restart\"` or --restart requires it".to_owned(),
        Because::Driver => "the app's driver only supports restarts".to_owned(),
        Because::Fake => "the fake driver always supports hot upgrades".to_owned(),
        Because::Unknown { version } => format!("{version} is not in the catalog"),
        Because::CarriesTls { library } => {
            format!("{library} changes, and the TLS connections between nodes depend on it")
        }
        Because::OtherErts { from, to } => {
            let name = |erts: &Option<String>| erts.clone().unwrap_or_else(|| "none".to_owned());
            format!("the ERTS version changes ({} -> {})", name(from), name(to))
        }
        Because::Up { from, to, back } => {
            let back = match back {
                RelupBack::Hot => " and downgrades to it",
                RelupBack::Accepted => ", but cannot downgrade",
                RelupBack::Missing => ", but cannot downgrade, which preflight rejects",
            };
            format!("the relup of {to} upgrades from {from}{back}")
        }
        Because::Down { from, to, back } => {
            let back = match back {
                RelupBack::Hot => " and upgrades from it",
                RelupBack::Accepted => ", but cannot upgrade from it",
                RelupBack::Missing => ", but cannot upgrade again",
            };
            format!("the relup of {from} downgrades to {to}{back}")
        }
        Because::NoRelup { from, to } => format!("there is no relup from {from} to {to}"),
        Because::FailedHot { rollout } => {
            format!(
                "the same hot upgrade failed in rollout {rollout}, possibly on state that the old code left"
            )
        }
        Because::Derived { from, to } => format!("a relup was derived between {from} and {to}"),
        Because::Settings { names } if names.is_empty() => "the current settings are unknown".to_owned(),
        Because::Settings { names } => format!("changed: {}", names.join(", ")),
        Because::Adopted => "the app is not managed by relupd yet".to_owned(),
        Because::Tasks => "the app is stopped for its tasks, which may open its data files".to_owned(),
        Because::Ordered => "a restart was requested".to_owned(),
        Because::HotRequired { against } => {
            format!("only a hot upgrade is allowed, but {}", self::because(against))
        }
    }
}

impl Phase {
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Preparing => "preparing",
            Self::Rolling => "rolling",
            Self::Committing { .. } => "committing",
            Self::Halted { .. } => "halted",
            Self::Reverting { .. } => "reverting",
            Self::Completed => "completed",
            Self::Refused { .. } => "refused",
            Self::Reverted { .. } => "reverted",
            Self::Held { .. } => "held",
            Self::NeedsOperator { .. } => "needs operator",
        }
    }
}
