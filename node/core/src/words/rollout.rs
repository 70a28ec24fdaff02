//! Rollouts: what they wait for, why they halt, refuse or need an operator, and what to do about it.

use super::{Names, actor, failure, list, whole_seconds};
use crate::format::Told;
use crate::rollout::Waiting;
use crate::state::app::Order;
use crate::state::rollout::{
    Because, HaltReason, LeftOut, Phase, Refusal, RelupBack, Stranded, Stuck, TriedStrategy, Unready,
};
use std::time::Duration;

/// What the rollout waits for, since when, and the time limit.
#[must_use]
pub fn waiting(waiting: &Waiting, names: &dyn Names) -> String {
    let node_does = |node, what: &str, since: &Duration| {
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
        Waiting::Preparing { node, for_so_long, deadline } => {
            format!("{} {}", node_does(*node, "preparing", for_so_long), limit(deadline))
        }
        Waiting::Fetching { node, for_so_long, reason } => {
            format!("{}: {reason}", node_does(*node, "trying to fetch the release", for_so_long))
        }
        Waiting::Secrets { node } => {
            format!("node {}: the cluster seals the app's secrets for it", names.of(*node))
        }
        Waiting::Task { node, task, for_so_long, deadline } => format!(
            "node {}: running the task {task}; the rollout has taken {} of {}",
            names.of(*node),
            whole_seconds(*for_so_long),
            whole_seconds(*deadline)
        ),
        Waiting::TaskOutOfReach { node, silent_for } => format!(
            "node {} is out of reach for {}, and nobody else can tell whether its task has ended; if it is gone for good, run \
             `relupctl cluster remove {0}`",
            names.of(*node),
            whole_seconds(*silent_for)
        ),
        Waiting::TaskUnknown { rollout, node, task } => format!(
            "nobody can tell whether the task {task} has ended on {}; look at what it works on, then run `relupctl rollout task \
             {rollout} done` or `relupctl rollout task {rollout} again`",
            names.of(*node)
        ),
        Waiting::EarlierTask { node, rollout } => {
            format!("node {}: a task of {rollout} is still running there", names.of(*node))
        }
        Waiting::NobodyForTask { task } => format!("a node within reach that can run the task {task}"),
        Waiting::FirstHealth { node, for_so_long, deadline } => {
            format!("{} {}", node_does(*node, "health unknown", for_so_long), limit(deadline))
        }
        Waiting::Installing { node, for_so_long, deadline } => {
            format!("{} {}", node_does(*node, "installing", for_so_long), limit(deadline))
        }
        Waiting::Baking { node, for_so_long, bake, deadline } => format!(
            "node {}: baking, {} of {} {}",
            names.of(*node),
            whole_seconds(*for_so_long),
            whole_seconds(*bake),
            limit(deadline)
        ),
        Waiting::InFlight { limit, nodes } => {
            format!("{} to finish (`max_in_flight` is {limit})", list(names, nodes))
        }
        Waiting::OutOfReach { node, silent_for, deadline } => {
            format!("{} {}", node_does(*node, "out of reach", silent_for), limit(deadline))
        }
        Waiting::Draining { node, for_so_long, deadline, processes } => {
            let who =
                if processes.is_empty() { String::new() } else { format!(": {}", processes.join("; ")) };
            format!("{} {}{who}", node_does(*node, "draining old code", for_so_long), limit(deadline))
        }
        Waiting::Committing { node, for_so_long } => {
            node_does(*node, "making the release permanent", for_so_long)
        }
        Waiting::Reverting { node, for_so_long, deadline } => {
            format!("{} {}", node_does(*node, "reverting", for_so_long), limit(deadline))
        }
        Waiting::Reinstalling { node, for_so_long } => {
            node_does(*node, "installing again after the release was lost", for_so_long)
        }
        Waiting::Turn { node, limit, after } => format!(
            "node {}: waiting for its turn after {} (`max_in_flight` is {limit})",
            names.of(*node),
            list(names, after)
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
            format!("{} could not be reached for {}", names.of(*node), whole_seconds(*after))
        }
        HaltReason::RolloutDeadline { after } => {
            format!("the rollout took longer than {}", whole_seconds(*after))
        }
        HaltReason::Orphaned { node } => {
            format!("{} had no contact to a leader and reverted by itself", names.of(*node))
        }
        HaltReason::Aborted { by, how: _ } => format!("aborted by {}", by.words(actor)),
        HaltReason::NobodyLeft => "every node was left out or removed".to_owned(),
    }
}

#[must_use]
pub fn left_out(reason: &LeftOut) -> String {
    match reason {
        LeftOut::OutOfReach { silent_for } => format!("out of reach for {}", whole_seconds(*silent_for)),
        LeftOut::Unhealthy => "not healthy before the rollout".to_owned(),
        LeftOut::HealthUnknown => "health unknown before the rollout".to_owned(),
        LeftOut::Removed => "removed from the cluster".to_owned(),
    }
}

/// The name of the check stands before it.
#[must_use]
pub fn refusal(refusal: &Refusal) -> String {
    refusal.reason.words(unready)
}

fn unready(why: &Unready) -> String {
    match why {
        Unready::RolloutDeadline => "preparing took too long".to_owned(),
        Unready::CannotFetch { reason } | Unready::NotHot { reason, .. } => reason.clone(),
        Unready::OutOfReach => "the node is out of reach".to_owned(),
        Unready::Slow => "the node did not finish preparing in time".to_owned(),
        Unready::Unhealthy => "the app was not healthy before the rollout".to_owned(),
        Unready::HealthUnknown => "the app's health was unknown before the rollout".to_owned(),
        Unready::TooManyUnhealthy { unhealthy, limit } => {
            format!("{unhealthy} nodes are sick or of unknown health, but `max_unavailable` is {limit}")
        }
        Unready::NobodyLeft => "every node was left out".to_owned(),
        Unready::TaskFailed { reason } => reason.clone(),
        Unready::TaskTooLong { task } => {
            format!("the task {task} did not end in time; its node is told to end it")
        }
    }
}

/// How to avoid the next refusal.
#[must_use]
pub fn refusal_remedy(refusal: &Refusal) -> String {
    let Told::Fact(why) = &refusal.reason else { return refusal.remedy.clone() };
    match why {
        Unready::RolloutDeadline => "plan and start it again",
        Unready::CannotFetch { .. } => {
            "make sure that the node can reach another one that has the release, then plan again"
        }
        Unready::NotHot { remedy, .. } if remedy.is_empty() => "allow `method = \"auto\"`",
        Unready::NotHot { remedy, .. } => return format!("{remedy}, or allow `method = \"auto\"`"),
        Unready::OutOfReach => {
            "bring it back, remove it with `relupctl cluster remove NODE`, or set `unreachable = \"skip\"`"
        }
        Unready::Slow => "see its daemon's log; if fetching is slow, raise `progress_deadline`",
        Unready::Unhealthy | Unready::HealthUnknown => {
            "repair the app first, or set `already_sick` to \"skip\" or \"count\""
        }
        Unready::TooManyUnhealthy { .. } => "repair them first",
        Unready::NobodyLeft => "see `relupctl rollout show` for the reasons",
        Unready::TaskFailed { .. } => {
            "its output is in `relupctl rollout show`; correct the task or what it works on, then plan again"
        }
        Unready::TaskTooLong { .. } => {
            "look at what it works on, for example the database; raise `rollout_deadline`, then plan again"
        }
    }
    .to_owned()
}

/// Why a node needs an operator.
#[must_use]
pub fn stranded(stranded: &Stranded) -> String {
    stranded.reason.words(|stuck| match stuck {
        Stuck::OutOfReach { order: Order::Commit } => {
            "it is out of reach and still has to make the release permanent".to_owned()
        }
        Stuck::OutOfReach { .. } => "it is out of reach and has not reverted".to_owned(),
        Stuck::NoProgress { order: Order::Commit } => {
            "it could not make the release permanent; its daemon's log says why".to_owned()
        }
        Stuck::NoProgress { .. } => "it did not revert in time; its daemon's log says why".to_owned(),
        Stuck::NoRollback { tried, .. } => format!("it could not revert: {}", last_of_each(tried)),
    })
}

/// What the operator has to do there.
#[must_use]
pub fn stranded_remedy(stranded: &Stranded, names: &dyn Names) -> String {
    let Told::Fact(stuck) = &stranded.reason else { return stranded.remedy.clone() };
    let node = names.of(stranded.node);
    match stuck {
        Stuck::OutOfReach { order } | Stuck::NoProgress { order } => {
            let first = match stuck {
                Stuck::OutOfReach { .. } => "bring it back",
                Stuck::NoProgress { .. } | Stuck::NoRollback { .. } => "fix the cause",
            };
            let then = if *order == Order::Commit { "continues" } else { "reverts" };
            format!(
                "{first}, and it {then} by itself; if it is gone for good, run `relupctl cluster remove {node}`"
            )
        }
        Stuck::NoRollback { app, .. } => {
            format!(
                "fix the cause (see its daemon's log), then run `relupctl node repair {node} --app {app}`"
            )
        }
    }
}

/// The last result of each rung.
fn last_of_each(tried: &[TriedStrategy]) -> String {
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
        Because::Policy => "the app's policy is restart".to_owned(),
        Because::Driver => "the app's driver can only restart".to_owned(),
        Because::Fake => "the fake driver can always upgrade hot".to_owned(),
        Because::Unknown { version } => format!("{version} is not in the catalog"),
        Because::CarriesTls { library } => {
            format!("{library} changes, and carries the TLS connections between the nodes")
        }
        Because::OtherErts { from, to } => {
            let name = |erts: &Option<String>| erts.clone().unwrap_or_else(|| "none".to_owned());
            format!("the ERTS differs ({} -> {})", name(from), name(to))
        }
        Because::Up { from, to, back } => {
            let back = match back {
                RelupBack::Hot => " and back",
                RelupBack::Accepted => ", but not back",
                RelupBack::Missing => ", but not back, which preflight refuses",
            };
            format!("the relup of {to} leads up from {from}{back}")
        }
        Because::Down { from, to, back } => {
            let back = match back {
                RelupBack::Hot => " and back",
                RelupBack::Accepted => ", but not back",
                RelupBack::Missing => ", but not up again",
            };
            format!("the relup of {from} leads down to {to}{back}")
        }
        Because::NoRelup { from, to } => format!("no relup leads from {from} to {to}"),
        Because::Settings { names } if names.is_empty() => "it runs with unknown settings".to_owned(),
        Because::Settings { names } => format!("changed: {}", names.join(", ")),
        Because::Adopted => "it runs without relupd so far".to_owned(),
        Because::Ordered => "a restart was ordered".to_owned(),
        Because::Insists { against } => {
            format!("the app's policy is hot, although {}", self::because(against))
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
