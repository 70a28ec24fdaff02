//! Adjusts the voters while this member is the leader: [`VoterKeeper`] decides, and [`keep_voters`] acts.

use crate::error::{ProposeError, TransferError};
use crate::handle::Handle;
use crate::machine::StateMachine;
use crate::membership::MembershipChange;
use crate::status::MemberStatus;
use crate::voters::{RaftNode, VoterDecision, VoterInput, VoterSettings, VoterWait, decide};
use relupd_core::chain;
use relupd_core::ids::RaftId;
use relupd_net::transport::FailureLog;
use relupd_sys::clock::{Monotonic, monotonic};
use std::time::Duration;

/// How often the members' contact and progress are checked. State changes are handled immediately.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Decides without I/O, so that the simulator can run it.
#[derive(Debug)]
pub struct VoterKeeper {
    settings: VoterSettings,
    due: Monotonic,
    waiting: Option<VoterWait>,
}

/// A failed action is reconsidered at the next decision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum VoterAction {
    Change(MembershipChange),
    TransferLeadership {
        to: RaftId,
    },
    /// Nothing to do until the state changes or [`VoterKeeper::due`] is reached.
    Wait,
}

impl VoterKeeper {
    #[must_use]
    pub fn new(settings: VoterSettings) -> Self {
        Self { settings, due: Monotonic::default(), waiting: None }
    }

    /// Decides what to do now. `nodes` includes removed ones.
    pub fn next_action(
        &mut self,
        status: &MemberStatus,
        nodes: Vec<RaftNode>,
        now: Monotonic,
    ) -> VoterAction {
        let input = VoterInput::from_status(status, nodes, self.settings, now);
        let decision = input.as_ref().map_or(VoterDecision::Settled, decide);
        self.waiting = None;
        match decision {
            VoterDecision::Settled => VoterAction::Wait,
            VoterDecision::Wait(waiting) => {
                self.waiting = Some(waiting);
                VoterAction::Wait
            }
            VoterDecision::Change(change) => VoterAction::Change(change),
            VoterDecision::TransferLeadership { to } => VoterAction::TransferLeadership { to },
        }
    }

    /// Records that the action has finished. Its effect takes a moment to appear in the input of the next decision.
    pub fn acted(&mut self, now: Monotonic) {
        self.due = now + CHECK_INTERVAL;
    }

    /// When to decide again, if nothing changes in the meantime.
    #[must_use]
    pub const fn due(&self) -> Monotonic {
        self.due
    }
}

/// Runs until the member has stopped. `nodes` reads the nodes, including removed ones, from the state.
pub async fn keep_voters<S: StateMachine>(
    handle: Handle<S>,
    nodes: impl Fn(&S::View) -> Vec<RaftNode>,
    settings: VoterSettings,
) {
    let mut leadership = handle.leadership();
    let mut views = handle.views();
    let mut keeper = VoterKeeper::new(settings);
    let mut failures = FailureLog::new(Duration::ZERO);
    let mut last_reason = None;
    // An error means that the member has stopped.
    while leadership.wait_for(|now| now.is_self).await.is_ok() {
        let nodes = nodes(&views.borrow_and_update());
        let action = keeper.next_action(&handle.status().borrow(), nodes, monotonic());
        if let Err(error) = carry_out(&handle, action).await {
            if failures.failed((), &chain(&error), monotonic()) {
                tracing::warn!("{}", chain(&error));
            }
        } else {
            failures.recovered(&());
        }
        keeper.acted(monotonic());
        let reason = keeper.waiting.as_ref().map(VoterWait::to_string);
        if let Some(reason) = reason.as_deref().filter(|reason| last_reason.as_deref() != Some(*reason)) {
            tracing::debug!(reason, "voter change postponed");
        }
        last_reason = reason;
        let _ = tokio::time::timeout(keeper.due().since(monotonic()), views.changed()).await;
    }
}

/// The action had no effect, and will be reconsidered.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
enum ActionError {
    #[error("cannot change the voters ({change}): {error}")]
    #[diagnostic(forward(error))]
    Change { change: Box<MembershipChange>, error: ProposeError },
    #[error("cannot hand over leadership: {0}")]
    #[diagnostic(forward(0))]
    Transfer(TransferError),
}

async fn carry_out<S: StateMachine>(handle: &Handle<S>, action: VoterAction) -> Result<(), ActionError> {
    match action {
        VoterAction::Wait => {}
        VoterAction::Change(change) => {
            if let Err(error) = handle.change_membership(change.clone()).await {
                return Err(ActionError::Change { change: Box::new(change), error });
            }
            tracing::info!(%change, "changed the voters");
        }
        VoterAction::TransferLeadership { to } => {
            let transferred = handle.transfer_leadership(to).await;
            transferred.map_err(ActionError::Transfer)?;
            tracing::info!(%to, "handed over leadership because this node was removed or drained");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Storage;
    use crate::tests::{Cluster, entry, fast, owner};
    use std::collections::BTreeSet;
    use tokio::task::JoinHandle;

    /// A number below 1000 is a node that has joined; that number plus 1000 removes the node.
    fn nodes(numbers: &[u64]) -> Vec<RaftNode> {
        let removed = |id: u64| numbers.contains(&(1000 + id));
        numbers
            .iter()
            .filter(|number| **number < 1000)
            .map(|id| RaftNode {
                id: RaftId(*id),
                removed: removed(*id),
                drained: false,
                delays_growth: false,
            })
            .collect()
    }

    fn keep(cluster: &Cluster, id: RaftId, settings: VoterSettings) -> JoinHandle<()> {
        tokio::spawn(keep_voters(cluster.handle(id), |view| nodes(view), settings))
    }

    fn set(ids: &[u64]) -> BTreeSet<RaftId> {
        ids.iter().copied().map(RaftId).collect()
    }

    async fn until_voters(cluster: &Cluster, at: RaftId, voters: &[u64], learners: &[u64]) {
        let (voters, learners) = (set(voters), set(learners));
        cluster
            .until(at, |status| {
                let now = &status.membership;
                !now.is_joint() && now.voters == voters && now.learners == learners
            })
            .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn voters_are_adjusted_when_nodes_join_leave_or_fail() {
        let mut cluster = Cluster::of(1, fast()).await;
        let first = cluster.handle(RaftId(1));
        // Long enough that a member is not considered lost on a busy machine.
        let mut keepers = vec![keep(&cluster, RaftId(1), VoterSettings::default())];
        first.propose(entry(1)).await.expect("a quorum");
        for id in 2..=4 {
            cluster.run(Storage::join(&cluster.path(RaftId(id)), owner(id)).expect("a new file"));
            keepers.push(keep(&cluster, RaftId(id), VoterSettings::default()));
            first.propose(entry(id)).await.expect("a quorum");
            let (voters, learners) = [(vec![1], vec![2]), (vec![1, 2, 3], vec![]), (vec![1, 2, 3], vec![4])]
                [usize::try_from(id).expect("small") - 2]
                .clone();
            until_voters(&cluster, RaftId(1), &voters, &learners).await;
        }
        drop(first);

        for keeper in keepers {
            keeper.abort();
            let _ = keeper.await;
        }
        let soon = VoterSettings { replace_after: Duration::from_secs(3), ..VoterSettings::default() };
        for id in 2..=4 {
            drop(keep(&cluster, RaftId(id), soon));
        }
        cluster.crash(RaftId(1)).await;
        until_voters(&cluster, RaftId(2), &[2, 3, 4], &[1]).await;

        cluster.handle(RaftId(4)).propose(entry(1001)).await.expect("a quorum");
        until_voters(&cluster, RaftId(2), &[2, 3, 4], &[]).await;

        let leader = cluster.leader().await;
        let proposer = cluster.ids().into_iter().find(|id| *id != leader).expect("three members");
        cluster.handle(proposer).propose(entry(1000 + leader.0)).await.expect("a quorum");
        cluster
            .until(proposer, |status| {
                let now = &status.membership;
                !now.is_joint() && !now.contains(leader) && now.voters.len() == 1 && now.learners.len() == 1
            })
            .await;
    }
}
