//! Records what happens to the nodes that a rollout has not changed.

use crate::ids::{NodeId, RolloutId};
use crate::state::apply::DONE;
use crate::state::rejection::Rejection;
use crate::state::rollout::Rollout;
use crate::state::rollout::harm::{Excuse, Harm};
use crate::state::{ClusterState, Outcome};
use std::sync::Arc;

impl ClusterState {
    /// Whether this node's report would be recorded.
    #[must_use]
    pub fn lacks_harms(&self, node: NodeId, rollout: RolloutId, harms: &[Harm]) -> bool {
        let Ok(rollout) = self.rollout(rollout) else { return false };
        let Some(progress) = rollout.nodes.get(&node) else { return false };
        rollout.watches_peers
            && !rollout.phase.is_terminal()
            && harms.iter().any(|harm| progress.lacks_harm(harm))
    }

    pub(in crate::state) fn report_harms(&mut self, node: NodeId, id: RolloutId, harms: &[Harm]) -> Outcome {
        self.present(node)?;
        if !self.lacks_harms(node, id, harms) {
            return DONE;
        }
        let rollout = self.rollout_mut(id)?;
        let excuse = rollout.excuse_for_new_harm();
        let progress = rollout.nodes.get_mut(&node).map(Arc::make_mut).ok_or(Rejection::NoSuchNode(node))?;
        for harm in harms {
            progress.add_harm(Harm { excuse: harm.excuse.or(excuse), ..harm.clone() });
        }
        // The leader must not order the next node on a view without this report.
        rollout.sequence += 1;
        DONE
    }
}

impl Rollout {
    fn excuse_for_new_harm(&self) -> Option<Excuse> {
        if self.plan.exemptions.migrates {
            return Some(Excuse::Migrations);
        }
        if self.nodes.values().all(|progress| progress.touched.is_none()) {
            return Some(Excuse::BeforeChange);
        }
        None
    }

    /// Attributes all that has been reported so far to the loss of this host.
    pub(in crate::state) fn excuse_harms(&mut self, lost: NodeId) {
        for progress in self.nodes.values_mut().filter(|progress| !progress.harms.is_empty()) {
            for harm in &mut Arc::make_mut(progress).harms {
                harm.excuse.get_or_insert(Excuse::HostLost(lost));
            }
        }
    }
}
