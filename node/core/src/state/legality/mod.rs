//! Which decisions and orders a rollout allows in its current phase. Checked when a decision is applied, so
//! that a stale or faulty proposer cannot break an invariant.

use super::app::{Assignment, Order};
use super::command::Decision;
use super::rejection::{Rejection, Superseded};
use super::rollout::{HaltReason, NodeProgress, Phase, Rollout, Stage, Step, Turn};
use crate::driver::Check;
use crate::ids::{Generation, NodeId};
use crate::spec::Permanent;
use crate::state::app::failing::Failing;
use std::sync::Arc;

impl Phase {
    /// Why the rollout halted, if it did.
    #[must_use]
    pub const fn reason(&self) -> Option<&HaltReason> {
        match self {
            Self::Halted { reason }
            | Self::Reverting { reason }
            | Self::Reverted { reason }
            | Self::Held { reason, .. } => Some(reason),
            Self::NeedsOperator { reason, .. } => reason.as_ref(),
            Self::Preparing
            | Self::Rolling
            | Self::Committing { .. }
            | Self::Completed
            | Self::Refused { .. } => None,
        }
    }
}

impl Rollout {
    pub(crate) fn permits(&self, decision: &Decision) -> bool {
        let (preparing, rolling) =
            (matches!(self.phase, Phase::Preparing), matches!(self.phase, Phase::Rolling));
        let forward = preparing || rolling || matches!(self.phase, Phase::Committing { .. });
        match decision {
            // Checked by `order`, which knows the node.
            Decision::Assign { .. } => true,
            Decision::RecordElapsed { .. } => !self.phase.is_terminal(),
            Decision::GiveTurn { node } => self.turn_of(*node) == Some(Turn::Asked),
            Decision::TakeTurn { node, .. } => self.turn_of(*node) == Some(Turn::Given),
            Decision::Skip { node, .. } => {
                forward && self.nodes.get(node).is_some_and(|progress| progress.touched.is_none())
            }
            Decision::MarkFailing { node, .. } if rolling && self.watches_peers => {
                self.nodes.get(node).is_some_and(|progress| progress.touched.is_none())
            }
            Decision::ExcuseHarms { .. } => forward && self.watches_peers,
            // Before format 15, the order of the nodes does not change once they are upgrading.
            Decision::MarkFailing { node, .. } => {
                let may_mark = |progress: &Arc<NodeProgress>| {
                    progress.touched.is_none() && (preparing || (rolling && progress.failing.is_some()))
                };
                self.failing_first && self.nodes.get(node).is_some_and(may_mark)
            }
            Decision::RunTask { task, node } => {
                let is_prepared = self.all(|step| matches!(step, Step::Prepared { .. }));
                preparing
                    && is_prepared
                    && self.next_task().is_some_and(|next| {
                        next.task.name == *task && next.node.is_none_or(|own| own == *node)
                    })
            }
            Decision::BeginRolling => {
                preparing
                    && self.all(|step| matches!(step, Step::Prepared { .. }))
                    && self.next_task().is_none()
            }
            Decision::Refuse { .. } => preparing,
            Decision::Promote => rolling,
            Decision::BeginCommitting => {
                rolling
                    && self.has_participants()
                    && self.all(|step| matches!(step, Step::Healthy { .. } | Step::Committed))
            }
            // S6: nothing becomes permanent before every node has reported, from the same VM boot, that it is
            // healthy and ready.
            Decision::CommitDecided => {
                matches!(self.phase, Phase::Committing { decided: false })
                    && self.has_participants()
                    && self.all(|step| matches!(step, Step::ReadyToCommit { .. } | Step::Committed))
            }
            Decision::Halt { .. } => forward,
            Decision::BeginReverting | Decision::Hold { .. } => matches!(self.phase, Phase::Halted { .. }),
            Decision::Complete => {
                matches!(self.phase, Phase::Committing { decided: true })
                    && self.all(|step| matches!(step, Step::Committed))
            }
            Decision::FinishReverting => {
                matches!(self.phase, Phase::Reverting { .. })
                    && self
                        .nodes
                        .values()
                        .filter(|progress| progress.touched.is_some())
                        .all(|progress| progress.is_back())
            }
            Decision::CallOperator { .. } => {
                matches!(self.phase, Phase::Reverting { .. } | Phase::Committing { decided: true })
            }
        }
    }

    /// Whether the rollout is advancing and can be paused: it has neither halted nor decided to commit.
    pub(crate) const fn goes_forward(&self) -> bool {
        matches!(self.phase, Phase::Preparing | Phase::Rolling | Phase::Committing { decided: false })
    }

    /// A rollout without nodes must not commit a release.
    pub(crate) fn has_participants(&self) -> bool {
        self.nodes.values().any(|progress| !matches!(progress.step, Step::Skipped { .. }))
    }

    /// Whether the predicate holds for every node that is not skipped.
    fn all(&self, holds: impl Fn(&Step) -> bool) -> bool {
        self.nodes
            .values()
            .all(|progress| holds(&progress.step) || matches!(progress.step, Step::Skipped { .. }))
    }

    /// Nodes in progress: ordered to upgrade or taking their turn, with no result yet (S2).
    #[must_use]
    pub fn in_flight(&self) -> Vec<NodeId> {
        self.nodes
            .iter()
            .filter(|(_, progress)| progress.step.is_in_flight())
            .map(|(node, _)| *node)
            .collect()
    }

    /// Whether the rollout is running, or has ended with nodes that still have to roll back or commit.
    #[must_use]
    pub fn needs_leader(&self) -> bool {
        let owed = |progress: &Arc<NodeProgress>| progress.step.turn().is_some();
        !self.phase.is_terminal()
            || (matches!(self.phase, Phase::NeedsOperator { .. }) && self.nodes.values().any(owed))
    }

    pub(crate) fn turn_of(&self, node: NodeId) -> Option<Turn> {
        self.nodes.get(&node)?.step.turn()
    }

    pub(crate) fn set_turn(&mut self, node: NodeId, given: Turn) {
        if let Some(Step::Committing { turn, .. } | Step::Reverting { turn, .. }) =
            self.nodes.get_mut(&node).map(|progress| &mut Arc::make_mut(progress).step)
        {
            *turn = given;
        }
    }

    /// Records that the node is failing, and moves it ahead of the waiting nodes that are not.
    pub(crate) fn mark_failing(&mut self, node: NodeId, how: Failing) {
        if let Some(progress) = self.nodes.get_mut(&node) {
            Arc::make_mut(progress).failing = Some(how);
        }
        // The positions decide which nodes are the canary, and in which order orphans roll back.
        let mut fixed = Vec::new();
        if self.phase == Phase::Rolling && self.watches_peers {
            fixed.extend(self.canary_nodes().into_iter().map(|(node, _)| node));
            fixed.extend(self.touched_newest_first());
        }
        let mut moving = Vec::new();
        for (node, progress) in &mut self.nodes {
            if !fixed.contains(node) {
                moving.push(progress);
            }
        }
        let mut positions = Vec::from_iter(moving.iter().map(|progress| progress.position));
        positions.sort_unstable();
        moving.sort_by_key(|progress| (progress.failing.is_none(), progress.position));
        for (progress, position) in moving.into_iter().zip(positions) {
            if progress.position != position {
                Arc::make_mut(progress).position = position;
            }
        }
    }

    /// Whether the node's app was out of service, so that `max_in_flight` does not limit its upgrade (S2). With
    /// `min_healthy`, that includes every instance that may have to start together with others to form a quorum.
    #[must_use]
    pub fn was_down(&self, node: NodeId) -> bool {
        let Some(progress) = self.nodes.get(&node) else { return false };
        if self.spec.min_healthy.is_some() {
            return progress.failing.is_some() || self.from_of(node).is_none();
        }
        progress.failing == Some(Failing::Down)
    }

    /// Moves the node to the next step and returns its assignment.
    pub(crate) fn order(
        &mut self,
        node: NodeId,
        order: Order,
        generation: Generation,
    ) -> Result<Assignment, Rejection> {
        let (from, to) = (self.from_of(node).cloned(), self.plan.to.clone());
        let per_node = self.spec.upgrade.permanent == Permanent::PerNode;
        let Some(progress) = self.nodes.get_mut(&node).map(Arc::make_mut) else {
            return Err(Rejection::Superseded(Superseded::NotInRollout { node, rollout: self.id }));
        };
        let next = match (order, &self.phase, &progress.step) {
            (Order::Prepare, Phase::Preparing, Step::Planned) => {
                Step::Preparing { generation, cannot_fetch: None }
            }
            (Order::Upgrade, Phase::Rolling, Step::Prepared { checks }) => {
                progress.checks = checks.iter().map(Check::in_brief).collect();
                progress.touched.get_or_insert(generation);
                Step::Upgrading { generation, stage: Stage::Assigned }
            }
            (Order::Drain, Phase::Committing { decided: false }, Step::Healthy { boot_nonce }) => {
                Step::Draining { generation, boot_nonce: boot_nonce.clone() }
            }
            (Order::Drain, Phase::Rolling, Step::Healthy { boot_nonce }) if per_node => {
                Step::Draining { generation, boot_nonce: boot_nonce.clone() }
            }
            (Order::Commit, Phase::Committing { decided: true }, Step::ReadyToCommit { .. }) => {
                Step::Committing { generation, turn: Turn::NotAsked }
            }
            (Order::Commit, Phase::Rolling, Step::ReadyToCommit { .. }) if per_node => {
                Step::Committing { generation, turn: Turn::NotAsked }
            }
            // S7: only touched nodes roll back.
            (Order::Revert, Phase::Reverting { .. }, step)
                if progress.touched.is_some()
                    && !matches!(step, Step::Reverting { .. } | Step::Reverted { .. }) =>
            {
                progress.has_failed = self.watches_peers && matches!(step, Step::Failed { .. });
                Step::Reverting { generation, turn: Turn::Asked, tried: Vec::new() }
            }
            (order, _, _) => return Err(Rejection::Superseded(Superseded::Order { node, order })),
        };
        progress.step = next;
        progress.had_its_turn = false;
        let (position, method) = (progress.position, progress.method);
        Ok(Assignment { generation, rollout: self.id, order, from, to, method, position })
    }
}

impl Step {
    /// Whether the node runs the new version and has passed its health checks.
    #[must_use]
    pub const fn is_proved(&self) -> bool {
        matches!(
            self,
            Self::Healthy { .. }
                | Self::Draining { .. }
                | Self::ReadyToCommit { .. }
                | Self::Committing { .. }
                | Self::Committed
        )
    }

    /// Whether the node is ordered to upgrade or taking its turn, and has not reported a result.
    #[must_use]
    pub const fn is_in_flight(&self) -> bool {
        matches!(self, Self::Upgrading { .. }) || matches!(self.turn(), Some(Turn::Given))
    }

    /// This step after the node has requested its turn. A turn that was already granted is kept.
    pub(crate) fn asked(&self) -> Self {
        let mut asked = self.clone();
        if let Self::Committing { turn, .. } | Self::Reverting { turn, .. } = &mut asked
            && *turn == Turn::NotAsked
        {
            *turn = Turn::Asked;
        }
        asked
    }

    /// The node's turn, if its order needs one.
    #[must_use]
    pub const fn turn(&self) -> Option<Turn> {
        match self {
            Self::Committing { turn, .. } | Self::Reverting { turn, .. } => Some(*turn),
            Self::Planned
            | Self::Preparing { .. }
            | Self::Prepared { .. }
            | Self::PrepareFailed { .. }
            | Self::Skipped { .. }
            | Self::Upgrading { .. }
            | Self::Healthy { .. }
            | Self::Failed { .. }
            | Self::Draining { .. }
            | Self::ReadyToCommit { .. }
            | Self::Committed
            | Self::Reverted { .. }
            | Self::RevertFailed { .. } => None,
        }
    }
}

impl NodeProgress {
    /// The preflight results known so far.
    #[must_use]
    pub fn preflight(&self) -> &[Check] {
        match &self.step {
            Step::Prepared { checks } | Step::PrepareFailed { checks } => checks,
            Step::Planned
            | Step::Preparing { .. }
            | Step::Skipped { .. }
            | Step::Upgrading { .. }
            | Step::Healthy { .. }
            | Step::Failed { .. }
            | Step::Draining { .. }
            | Step::ReadyToCommit { .. }
            | Step::Committing { .. }
            | Step::Committed
            | Step::Reverting { .. }
            | Step::Reverted { .. }
            | Step::RevertFailed { .. } => &self.checks,
        }
    }

    /// Whether the node runs `from` again, or has left the cluster.
    #[must_use]
    pub const fn is_back(&self) -> bool {
        matches!(self.step, Step::Reverted { .. } | Step::Skipped { .. })
    }
}

#[cfg(test)]
mod tests;
