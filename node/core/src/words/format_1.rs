//! The sentences that a leader proposes in format 1, which stores text instead of values. They are frozen, like those that
//! `apply` writes, and the pinned digests of format 1 depend on them. Values that format 1 cannot contain use today's words.

use super::failure::{actor, cause};
use super::names::{Names, whole_seconds};
use super::rollout::{self, last_of_each};
use crate::format::{Change, FactOrText};
use crate::state::ClusterState;
use crate::state::app::Order;
use crate::state::command::{Command, Decision, Report};
use crate::state::failure::Failure;
use crate::state::rollout::{
    AbortMode, Because, HaltReason, LeftOut, NotReady, Refusal, RelupBack, Stuck, UnresolvedNode,
};

impl Command {
    /// Converts the command to the cluster's format. Format 1 stores text where later formats store structured values,
    /// which format 1 daemons cannot read.
    #[must_use]
    pub fn written_in(mut self, state: &ClusterState) -> Self {
        if state.format.has(Change::Facts) {
            return self;
        }
        match &mut self {
            Self::SavePlan { steps, .. } => {
                steps.iter_mut().for_each(|step| to_text(&mut step.because, because));
            }
            Self::Decide { decisions, .. } => {
                decisions.iter_mut().for_each(|decision| decision_to_text(decision, state))
            }
            Self::Report { report: Report::Failed { failure }, .. } => failure_to_text(failure),
            _ => {}
        }
        self
    }
}

/// Replaces a structured value with its text.
fn to_text<F>(told: &mut FactOrText<F>, words: impl FnOnce(&F) -> String) {
    *told = FactOrText::Text(told.words(words));
}

fn decision_to_text(decision: &mut Decision, names: &dyn Names) {
    match decision {
        Decision::Skip { reason, .. } => to_text(reason, left_out),
        Decision::Halt { reason } => halt_to_text(reason),
        Decision::Refuse { reasons } => reasons.iter_mut().for_each(|refused: &mut Refusal| {
            if let FactOrText::Fact(why) = &refused.reason {
                let (reason, remedy) = refusal(why);
                (refused.reason, refused.remedy) = (FactOrText::Text(reason), remedy);
            }
        }),
        Decision::CallOperator { nodes } => nodes.iter_mut().for_each(|node: &mut UnresolvedNode| {
            if let FactOrText::Fact(stuck) = &node.reason {
                let (reason, remedy) = unresolved(stuck, &names.of(node.node));
                (node.reason, node.remedy) = (FactOrText::Text(reason), remedy);
            }
        }),
        Decision::Assign { .. }
        | Decision::MarkFailing { .. }
        | Decision::RunTask { .. }
        | Decision::BeginRolling
        | Decision::Promote
        | Decision::BeginCommitting
        | Decision::CommitDecided
        | Decision::BeginReverting
        | Decision::Hold { .. }
        | Decision::Complete
        | Decision::FinishReverting
        | Decision::GiveTurn { .. }
        | Decision::TakeTurn { .. }
        | Decision::ExcuseHarms { .. }
        | Decision::RecordElapsed { .. } => {}
    }
}

fn halt_to_text(reason: &mut HaltReason) {
    match reason {
        HaltReason::NodeFailed { failure, .. } => failure_to_text(failure),
        HaltReason::Aborted { by, .. } => to_text(by, actor),
        HaltReason::NoNodesLeft => {
            let by = FactOrText::Text("relupd: every node was left out or removed".to_owned());
            *reason = HaltReason::Aborted { by, how: AbortMode::Revert };
        }
        HaltReason::NoProgress { .. }
        | HaltReason::Unreachable { .. }
        | HaltReason::RolloutDeadline { .. }
        | HaltReason::Orphaned { .. }
        | HaltReason::PeersFailed { .. }
        | HaltReason::StillFailing { .. }
        | HaltReason::TooFewHealthy(_) => {}
    }
}

fn failure_to_text(failure: &mut Failure) {
    match failure {
        Failure::Install { reason }
        | Failure::Verify { reason }
        | Failure::VmDied { detail: reason }
        | Failure::Commit { reason } => to_text(reason, cause),
        Failure::Health { .. } | Failure::Gate { .. } => {}
    }
}

fn left_out(reason: &LeftOut) -> String {
    match reason {
        LeftOut::OutOfReach { silent_for } => format!("out of reach for {}", whole_seconds(*silent_for)),
        LeftOut::Unhealthy => "not healthy before the rollout".to_owned(),
        LeftOut::HealthUnknown => "health unknown before the rollout".to_owned(),
        LeftOut::Removed => "removed from the cluster".to_owned(),
        // This never occurs in format 1.
        LeftOut::Requested | LeftOut::NotPrepared => String::new(),
    }
}

/// The reason and the remedy.
fn refusal(why: &NotReady) -> (String, String) {
    const REPAIR: &str = "repair the app first, or set `already_sick` to \"skip\" or \"count\"";
    let (reason, remedy): (&str, &str) = match why {
        NotReady::RolloutDeadline => ("preparing took too long", "plan and start it again"),
        NotReady::CannotFetch { reason } => {
            (reason, "make sure that the node can reach another one that has the release, then plan again")
        }
        NotReady::NotHot { reason, remedy } if remedy.is_empty() => (reason, "allow `method = \"auto\"`"),
        NotReady::NotHot { reason, remedy } => (reason, &format!("{remedy}, or allow `method = \"auto\"`")),
        NotReady::OutOfReach => (
            "the node is out of reach",
            "bring it back, remove it with `relupctl cluster remove NODE`, or set `unreachable = \"skip\"`",
        ),
        NotReady::Slow => (
            "the node did not finish preparing in time",
            "see its daemon's log; if fetching is slow, raise `progress_deadline`",
        ),
        NotReady::Unhealthy => ("the app was not healthy before the rollout", REPAIR),
        NotReady::HealthUnknown => ("the app's health was unknown before the rollout", REPAIR),
        NotReady::TooManyUnhealthy { unhealthy, limit } => (
            &format!("{unhealthy} nodes are sick or of unknown health, but `max_unavailable` is {limit}"),
            "repair them first",
        ),
        NotReady::NoNodesLeft => ("every node was left out", "see `relupctl rollout show` for the reasons"),
        NotReady::TaskFailed { .. } | NotReady::TaskTooLong { .. } | NotReady::TooFewHealthy(_) => {
            (&rollout::unready(why), "")
        }
    };
    (reason.to_owned(), remedy.to_owned())
}

/// The reason and the remedy.
fn unresolved(stuck: &Stuck, node: &str) -> (String, String) {
    let is_commit = matches!(
        stuck,
        Stuck::OutOfReach { order: Order::Commit } | Stuck::NoProgress { order: Order::Commit }
    );
    let (reason, first) = match stuck {
        Stuck::OutOfReach { .. } if is_commit => {
            ("it is out of reach and still has to make the release permanent", "bring it back")
        }
        Stuck::OutOfReach { .. } => ("it is out of reach and has not reverted", "bring it back"),
        Stuck::NoProgress { .. } if is_commit => {
            ("it could not make the release permanent; its daemon's log says why", "fix the cause")
        }
        Stuck::NoProgress { .. } => ("it did not revert in time; its daemon's log says why", "fix the cause"),
        Stuck::NoRollback { app, tried } => {
            let remedy = format!(
                "fix the cause (see its daemon's log), then run `relupctl node repair {node} --app {app}`"
            );
            return (format!("it could not revert: {}", last_of_each(tried)), remedy);
        }
    };
    let then = if is_commit { "continues" } else { "reverts" };
    let remedy = format!(
        "{first}, and it {then} by itself; if it is gone for good, run `relupctl cluster remove {node}`"
    );
    (reason.to_owned(), remedy)
}

fn because(why: &Because) -> String {
    let and = |back: &RelupBack, missing| match back {
        RelupBack::Hot => " and back",
        RelupBack::Accepted => ", but not back",
        RelupBack::Missing => missing,
    };
    match why {
        Because::First => "nothing is installed yet".to_owned(),
        Because::Policy => "the app's policy is restart".to_owned(),
        Because::Driver => "the app's driver can only restart".to_owned(),
        Because::Fake => "the fake driver can always upgrade hot".to_owned(),
        Because::Unknown { version } => format!("{version} is not in the catalog"),
        Because::OtherErts { from, to } => {
            let [from, to] = [from, to].map(|erts| erts.as_deref().unwrap_or("none"));
            format!("the ERTS differs ({from} -> {to})")
        }
        Because::Up { from, to, back } => {
            format!(
                "the relup of {to} leads up from {from}{}",
                and(back, ", but not back, which preflight refuses")
            )
        }
        Because::Down { from, to, back } => {
            format!("the relup of {from} leads down to {to}{}", and(back, ", but not up again"))
        }
        Because::NoRelup { from, to } => format!("no relup leads from {from} to {to}"),
        Because::HotRequired { against } => format!("the app's policy is hot, although {}", because(against)),
        Because::CarriesTls { .. }
        | Because::Derived { .. }
        | Because::FailedHot { .. }
        | Because::Settings { .. }
        | Because::Adopted
        | Because::Ordered => rollout::because(why),
    }
}
