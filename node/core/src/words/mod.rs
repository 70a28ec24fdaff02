//! Human-readable text for the values in the state, the log and the decisions. No state depends on the wording, so it
//! is safe to change. The caller provides the node names.

mod event;
mod failure;
pub(crate) mod names;
mod rejection;
mod rollout;

pub use event::{event, task_end};
pub use failure::{actor, failure, old_instance, seen, torn};
pub use rejection::rejection;
pub use rollout::{
    because, halt_reason, left_out, refusal, refusal_remedy, stranded, stranded_remedy, waiting,
};

use crate::format::{Change, FactOrText};
use crate::ids::NodeId;
use crate::state::ClusterState;
use crate::state::command::{Command, Decision, Report};
use crate::state::rollout::{AbortMode, Failure, HaltReason, Refusal, Stranded};
use failure::cause;
pub use names::{Ids, Names, whole_seconds};
use std::fmt::{self, Display};

impl Names for ClusterState {
    fn of(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.clone())
    }
}

/// Implements `Display` with a function from this module, using node ids instead of names.
macro_rules! displayed_with_ids {
    ($($type:ty => $words:path),* $(,)?) => {
        $(impl Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&$words(self, &Ids))
            }
        })*
    };
}
displayed_with_ids! {
    crate::state::rejection::Rejection => rejection,
    crate::state::rollout::HaltReason => halt_reason,
    crate::rollout::Waiting => waiting,
}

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
            refused.remedy = refusal_remedy(refused);
            refused.reason = FactOrText::Text(refusal(refused));
        }),
        Decision::CallOperator { nodes } => nodes.iter_mut().for_each(|node: &mut Stranded| {
            node.remedy = stranded_remedy(node, names);
            node.reason = FactOrText::Text(stranded(node));
        }),
        Decision::Assign { .. }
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
        | HaltReason::Orphaned { .. } => {}
    }
}

fn failure_to_text(failure: &mut Failure) {
    match failure {
        Failure::Install { reason }
        | Failure::Verify { reason }
        | Failure::VmDied { detail: reason }
        | Failure::Commit { reason } => to_text(reason, cause),
        Failure::Health { .. } => {}
    }
}
