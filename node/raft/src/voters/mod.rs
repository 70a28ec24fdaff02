//! Decides which nodes should be voters, and the next step towards that. Has no side effects.
//!
//! Invariants: the leader never removes its own vote; the voter set shrinks only when an operator has removed or
//! drained a node; after every step, a majority of the voters has had recent contact; only learners that have caught up
//! become voters.

use crate::membership::{MembershipChange, RaftMembership};
use crate::status::MemberStatus;
use relupd_core::duration;
use relupd_core::ids::RaftId;
use relupd_sys::clock::Monotonic;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// More voters make every commit slower and add little safety: seven survive the loss of three.
const MAX_VOTERS: usize = 7;

/// A peer that has been silent for this long is considered unreachable. That is ten heartbeats, at 200 ms each.
pub const MAX_SILENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterSettings {
    /// How long a voter must be silent before a learner replaces it.
    pub replace_after: Duration,
    /// An even number is rounded down to an odd one.
    pub max_voters: usize,
}

impl Default for VoterSettings {
    fn default() -> Self {
        Self { replace_after: Duration::from_secs(600), max_voters: 5 }
    }
}

/// A node in the replicated state. Raft ids are assigned in increasing order, so they show which node joined first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftNode {
    pub id: RaftId,
    /// An operator has removed it. Members that are not in the state at all are left alone.
    pub removed: bool,
    /// It may be shut down soon, so others should vote and lead.
    pub drained: bool,
    /// It runs something that relies on there being one voter, and has to adapt before the cluster grows.
    pub delays_growth: bool,
}

/// How the leader sees another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerContact {
    /// Time since its last message or, if there is none, since this member became leader.
    pub silent_for: Duration,
    /// Whether it has sent anything since this member became leader.
    pub heard: bool,
    /// Whether it has nearly all of the log.
    pub caught_up: bool,
}

/// Everything that the decision depends on, as the leader sees it.
#[derive(Clone, Debug)]
pub struct VoterInput {
    pub leader: RaftId,
    /// The nodes in the replicated state, including removed ones.
    pub nodes: Vec<RaftNode>,
    /// The applied configuration.
    pub membership: RaftMembership,
    pub peers: BTreeMap<RaftId, PeerContact>,
    pub settings: VoterSettings,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum VoterDecision {
    /// Nothing to do.
    Settled,
    /// A change is needed, but has to wait.
    Wait(VoterWait),
    Change(MembershipChange),
    /// The leader itself was removed or drained, and hands leadership to this voter.
    TransferLeadership {
        to: RaftId,
    },
}

/// Why a change has to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterWait {
    JointChange,
    /// There are too few voters, and no learner is ready.
    NoLearnerReady {
        voters: usize,
        wanted: usize,
    },
    /// A voter is silent, but not for long enough yet.
    VoterSilent {
        voter: RaftId,
        silent_for: Duration,
        replace_after: Duration,
    },
    /// A voter is lost, and no learner is ready to replace it.
    NoSubstitute {
        voter: RaftId,
    },
    /// The leader was removed, and no other node can take over.
    NoSuccessor,
    /// Without the removed nodes, too few voters would be reachable.
    NoQuorumWithout {
        silent: Vec<RaftId>,
    },
}

impl fmt::Display for VoterWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::JointChange => f.write_str("a voter change is in progress"),
            Self::NoLearnerReady { voters, wanted } => {
                write!(f, "{voters} of {wanted} voters: no other node is reachable and caught up")
            }
            Self::VoterSilent { voter, silent_for, replace_after } => write!(
                f,
                "voter {voter} has been silent for {} and will be replaced after {}",
                duration::format(Duration::from_secs(silent_for.as_secs())),
                duration::format(*replace_after)
            ),
            Self::NoSubstitute { voter } => {
                write!(f, "no learner can replace lost voter {voter} until a node is added")
            }
            Self::NoSuccessor => {
                f.write_str("the removed node is the leader and no other node is ready to take over")
            }
            Self::NoQuorumWithout { silent } => {
                write!(f, "no quorum without the removed node, until these raft ids return or are removed:")?;
                silent.iter().try_for_each(|id| write!(f, " {id}"))
            }
        }
    }
}

impl VoterInput {
    /// The leader's view; `None` if this member is not the leader.
    #[must_use]
    pub fn from_status(
        status: &MemberStatus,
        nodes: Vec<RaftNode>,
        settings: VoterSettings,
        now: Monotonic,
    ) -> Option<Self> {
        let peers = status.peers.iter().map(|(id, peer)| {
            (
                *id,
                PeerContact {
                    silent_for: now.since(peer.last_contact),
                    heard: peer.heard,
                    caught_up: peer.caught_up,
                },
            )
        });
        (status.leader == Some(status.id)).then(|| Self {
            leader: status.id,
            nodes,
            membership: RaftMembership::clone(&status.membership),
            peers: peers.collect(),
            settings,
        })
    }
}

/// The number of voters for this many nodes: 1, 3, 5 or 7. An even number would need a larger majority without
/// tolerating more failures.
#[must_use]
pub fn wanted_voters(nodes: usize, max_voters: usize) -> usize {
    largest_odd(nodes.min(max_voters).min(MAX_VOTERS))
}

/// The largest odd number up to this one; at least 1.
fn largest_odd(number: usize) -> usize {
    number.saturating_sub(1) / 2 * 2 + 1
}

/// Decides the next step. A change records the configuration that it is based on, because that may have changed by the
/// time it is appended.
pub fn decide(input: &VoterInput) -> VoterDecision {
    match next(input) {
        VoterDecision::Change(change) => VoterDecision::Change(change.decided_on(&input.membership)),
        other @ (VoterDecision::Settled
        | VoterDecision::Wait(_)
        | VoterDecision::TransferLeadership { .. }) => other,
    }
}

fn next(input: &VoterInput) -> VoterDecision {
    if input.membership.is_joint() {
        return VoterDecision::Wait(VoterWait::JointChange);
    }
    let mut waiting = None;
    // An operator's removals come first, then the steps that make the cluster safer.
    let steps =
        [VoterInput::remove, VoterInput::admit, VoterInput::drain, VoterInput::grow, VoterInput::replace];
    for step in steps {
        match step(input) {
            VoterDecision::Settled => {}
            VoterDecision::Wait(reason) => {
                waiting.get_or_insert(reason);
            }
            act @ (VoterDecision::Change(_) | VoterDecision::TransferLeadership { .. }) => return act,
        }
    }
    waiting.map_or(VoterDecision::Settled, VoterDecision::Wait)
}

impl VoterInput {
    /// Removes the nodes that an operator has removed. The same change promotes or demotes others, so that the number
    /// of voters is correct immediately.
    fn remove(&self) -> VoterDecision {
        let removed: BTreeSet<_> =
            self.nodes.iter().filter(|node| node.removed).map(|node| node.id).collect();
        let leaving: BTreeSet<_> =
            removed.iter().copied().filter(|id| self.membership.contains(*id)).collect();
        if leaving.is_empty() {
            return VoterDecision::Settled;
        }
        if leaving.contains(&self.leader) {
            return self.replace_leader(&leaving);
        }
        let staying: BTreeSet<_> = self.membership.voters.difference(&leaving).copied().collect();
        let wanted = self.wanted();
        let excess = staying.len().saturating_sub(wanted);
        let change = MembershipChange {
            voters: self.promoted(staying.len(), wanted),
            learners: self.least_useful(&staying, excess),
            removed: leaving,
            basis: None,
        };
        self.checked(change)
    }

    /// A removed leader hands over first. If it is the only voter, a learner must be promoted before that.
    fn replace_leader(&self, leaving: &BTreeSet<RaftId>) -> VoterDecision {
        let successor = self.membership.voters.difference(leaving).copied().find(|id| self.is_ready(*id));
        if let Some(to) = successor {
            return VoterDecision::TransferLeadership { to };
        }
        match self.ready_learners().next() {
            Some(learner) => self.checked(MembershipChange::promote(learner)),
            None => VoterDecision::Wait(VoterWait::NoSuccessor),
        }
    }

    /// Adds newly joined nodes as learners, one at a time.
    fn admit(&self) -> VoterDecision {
        self.staying()
            .find(|id| !self.membership.contains(*id))
            .map_or(VoterDecision::Settled, |id| VoterDecision::Change(MembershipChange::add_learner(id)))
    }

    /// Moves leadership and votes away from drained nodes, if other nodes are ready.
    fn drain(&self) -> VoterDecision {
        let voters = &self.membership.voters;
        let learner = self.ready_learners().next();
        if self.is_drained(self.leader) {
            let stays =
                |id: &RaftId| self.nodes.iter().any(|node| node.id == *id && !node.removed && !node.drained);
            let ready = |id: &RaftId| stays(id) && self.is_ready(*id);
            return match (voters.iter().copied().find(ready), learner) {
                (Some(to), _) => VoterDecision::TransferLeadership { to },
                (None, Some(learner)) => self.checked(MembershipChange::promote(learner)),
                (None, None) => VoterDecision::Settled,
            };
        }
        match (voters.iter().copied().find(|id| self.is_drained(*id)), learner) {
            (Some(voter), Some(learner)) => self.checked(MembershipChange::swap(voter, learner)),
            // With two voters, quorum needs both, so make the other one the only voter.
            (Some(voter), None) if voters.len().is_multiple_of(2) => {
                self.checked(MembershipChange::add_learner(voter))
            }
            // The drain ended while the vote was being handed over.
            (None, _) if voters.len().is_multiple_of(2) && voters.len() > self.wanted() => {
                let learners = self.least_useful(voters, 1);
                self.checked(MembershipChange { learners, ..MembershipChange::default() })
            }
            (Some(_) | None, _) => VoterDecision::Settled,
        }
    }

    fn is_drained(&self, id: RaftId) -> bool {
        self.nodes.iter().any(|node| node.id == id && node.drained)
    }

    /// Promotes learners until there are enough voters.
    fn grow(&self) -> VoterDecision {
        let (voters, wanted) = (self.membership.voters.len(), self.wanted());
        if voters >= wanted {
            return VoterDecision::Settled;
        }
        let promoted = self.promoted(voters, wanted);
        if promoted.is_empty() {
            return VoterDecision::Wait(VoterWait::NoLearnerReady { voters, wanted });
        }
        self.checked(MembershipChange { voters: promoted, ..MembershipChange::default() })
    }

    /// Replaces a lost voter with a learner. The lost one becomes a learner, in case it returns.
    fn replace(&self) -> VoterDecision {
        let mut silent: Vec<_> =
            self.membership.voters.iter().copied().filter(|id| !self.is_recent(*id)).collect();
        silent.sort_by_key(|id| Reverse(self.silence(*id)));
        let Some(voter) = silent.first().copied() else { return VoterDecision::Settled };
        let (silent_for, replace_after) = (self.silence(voter), self.settings.replace_after);
        if silent_for < replace_after {
            return VoterDecision::Wait(VoterWait::VoterSilent { voter, silent_for, replace_after });
        }
        match self.ready_learners().next() {
            Some(learner) => self.checked(MembershipChange::swap(voter, learner)),
            None => VoterDecision::Wait(VoterWait::NoSubstitute { voter }),
        }
    }

    fn wanted(&self) -> usize {
        if self.membership.voters.len() < 3 && self.nodes.iter().any(|node| node.delays_growth) {
            return 1;
        }
        wanted_voters(self.staying().count(), self.settings.max_voters)
    }

    /// The nodes of the cluster, in the order in which they joined.
    fn staying(&self) -> impl Iterator<Item = RaftId> {
        let staying: BTreeSet<_> =
            self.nodes.iter().filter(|node| !node.removed).map(|node| node.id).collect();
        staying.into_iter()
    }

    /// Learners that could vote right away, in the order in which they joined.
    fn ready_learners(&self) -> impl Iterator<Item = RaftId> {
        let is_free = |id: &RaftId| self.membership.learners.contains(id) && !self.is_drained(*id);
        self.staying().filter(move |id| is_free(id) && self.is_ready(*id))
    }

    /// The learners to promote, so that the number of voters is odd and as close to `wanted` as possible.
    fn promoted(&self, voters: usize, wanted: usize) -> BTreeSet<RaftId> {
        let possible = largest_odd(wanted.min(voters + self.ready_learners().count()));
        self.ready_learners().take(possible.saturating_sub(voters)).collect()
    }

    /// The voters to demote: silent ones first, then those that joined last. Never the leader.
    fn least_useful(&self, voters: &BTreeSet<RaftId>, count: usize) -> BTreeSet<RaftId> {
        let mut others: Vec<_> = voters.iter().copied().filter(|id| *id != self.leader).collect();
        others.sort_by_key(|id| (self.is_recent(*id), Reverse(*id)));
        others.into_iter().take(count).collect()
    }

    /// Returns the change only if the new voters have a reachable quorum. Otherwise the cluster would get stuck
    /// halfway.
    fn checked(&self, change: MembershipChange) -> VoterDecision {
        match change.applied_to(&self.membership) {
            Ok(RaftMembership { voters, .. }) => {
                let silent: Vec<_> = voters.iter().copied().filter(|id| !self.is_recent(*id)).collect();
                if (voters.len() - silent.len()) * 2 > voters.len() {
                    VoterDecision::Change(change)
                } else {
                    VoterDecision::Wait(VoterWait::NoQuorumWithout { silent })
                }
            }
            // Never reached, because the leader keeps its vote in all changes above. Doing nothing is safe.
            Err(_) => VoterDecision::Wait(VoterWait::NoSuccessor),
        }
    }

    fn is_ready(&self, id: RaftId) -> bool {
        self.is_recent(id) && self.peers.get(&id).is_some_and(|peer| peer.caught_up)
    }

    fn is_recent(&self, id: RaftId) -> bool {
        id == self.leader
            || self.peers.get(&id).is_some_and(|peer| peer.heard && peer.silent_for < MAX_SILENCE)
    }

    fn silence(&self, id: RaftId) -> Duration {
        // Raft reports every peer that it knows, so a missing one is new.
        self.peers.get(&id).map_or(Duration::ZERO, |peer| peer.silent_for)
    }
}

#[cfg(test)]
mod tests;
