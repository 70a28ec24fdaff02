//! The voters and learners of the raft configuration, and changes to them.

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use relupd_core::ids::RaftId;
use std::collections::BTreeSet;
use std::fmt;

/// The raft configuration as applied on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMembership {
    pub voters: BTreeSet<RaftId>,
    /// Members that receive the log but do not vote.
    pub learners: BTreeSet<RaftId>,
    /// The voters of the old configuration during a joint change; otherwise empty.
    pub outgoing: BTreeSet<RaftId>,
    /// Old voters that become learners when the joint change completes.
    pub learners_next: BTreeSet<RaftId>,
}

impl RaftMembership {
    /// Whether a joint change is in progress. Until it completes, both the old and the new voters must agree.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    #[must_use]
    pub fn contains(&self, id: RaftId) -> bool {
        [&self.voters, &self.learners, &self.outgoing, &self.learners_next]
            .iter()
            .any(|set| set.contains(&id))
    }
}

impl fmt::Display for RaftMembership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &BTreeSet<RaftId>| ids.iter().map(RaftId::to_string).collect::<Vec<_>>().join(" ");
        write!(f, "voters {}", list(&self.voters))?;
        if !self.learners.is_empty() {
            write!(f, ", learners {}", list(&self.learners))?;
        }
        if self.is_joint() {
            write!(f, ", replacing voters {}", list(&self.outgoing))?;
        }
        Ok(())
    }
}

fn ids(raw: &[u64]) -> BTreeSet<RaftId> {
    raw.iter().copied().map(RaftId).collect()
}

impl From<&ConfState> for RaftMembership {
    fn from(state: &ConfState) -> Self {
        Self {
            voters: ids(state.get_voters()),
            learners: ids(state.get_learners()),
            outgoing: ids(state.get_voters_outgoing()),
            learners_next: ids(state.get_learners_next()),
        }
    }
}

impl From<&RaftMembership> for ConfState {
    fn from(membership: &RaftMembership) -> Self {
        let raw = |ids: &BTreeSet<RaftId>| ids.iter().map(|id| id.0).collect::<Vec<_>>();
        let mut state = Self::default();
        state.set_voters(raw(&membership.voters));
        state.set_learners(raw(&membership.learners));
        state.set_voters_outgoing(raw(&membership.outgoing));
        state.set_learners_next(raw(&membership.learners_next));
        state
    }
}

/// A configuration change. With more than one id it is a joint change: both the old and the new voters must agree until
/// it completes, so the cluster is never weaker in between.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// Members that become voters.
    pub voters: BTreeSet<RaftId>,
    /// Members that join as learners, or that stop voting.
    pub learners: BTreeSet<RaftId>,
    /// Members that leave.
    pub removed: BTreeSet<RaftId>,
    /// The configuration that the change is based on. The change is refused if the configuration has changed since.
    pub basis: Option<RaftMembership>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub(super) enum InvalidChange {
    #[error("the change is empty")]
    Empty,
    #[error("the change lists raft id {0} more than once")]
    Ambiguous(RaftId),
    #[error("the change would leave no voters")]
    NoVoterLeft,
    #[error("the configuration has changed since this change was computed")]
    Stale,
}

impl MembershipChange {
    #[must_use]
    pub fn add_learner(id: RaftId) -> Self {
        Self { learners: BTreeSet::from([id]), ..Self::default() }
    }

    #[must_use]
    pub fn promote(learner: RaftId) -> Self {
        Self { voters: BTreeSet::from([learner]), ..Self::default() }
    }

    /// Promotes the learner and demotes the voter.
    #[must_use]
    pub fn swap(voter: RaftId, learner: RaftId) -> Self {
        Self { voters: BTreeSet::from([learner]), learners: BTreeSet::from([voter]), ..Self::default() }
    }

    #[must_use]
    pub fn remove(id: RaftId) -> Self {
        Self { removed: BTreeSet::from([id]), ..Self::default() }
    }

    /// Makes the change valid for this configuration only.
    #[must_use]
    pub fn decided_on(self, basis: &RaftMembership) -> Self {
        Self { basis: Some(basis.clone()), ..self }
    }

    /// Returns the configuration after this change.
    pub(super) fn applied_to(&self, current: &RaftMembership) -> Result<RaftMembership, InvalidChange> {
        if self.basis.as_ref().is_some_and(|basis| basis != current) {
            return Err(InvalidChange::Stale);
        }
        let mut named = BTreeSet::new();
        for id in self.voters.iter().chain(&self.learners).chain(&self.removed) {
            if !named.insert(*id) {
                return Err(InvalidChange::Ambiguous(*id));
            }
        }
        if named.is_empty() {
            return Err(InvalidChange::Empty);
        }
        let voters: BTreeSet<_> = current.voters.difference(&named).chain(&self.voters).copied().collect();
        let learners = current.learners.difference(&named).chain(&self.learners).copied().collect();
        if voters.is_empty() {
            return Err(InvalidChange::NoVoterLeft);
        }
        Ok(RaftMembership { voters, learners, ..RaftMembership::default() })
    }

    pub(super) fn to_conf_change(&self) -> ConfChangeV2 {
        let single = |kind| {
            move |id: &RaftId| {
                let mut change = ConfChangeSingle::default();
                change.set_change_type(kind);
                change.node_id = id.0;
                change
            }
        };
        let mut change = ConfChangeV2::default();
        change.set_changes(
            self.voters
                .iter()
                .map(single(ConfChangeType::AddNode))
                .chain(self.learners.iter().map(single(ConfChangeType::AddLearnerNode)))
                .chain(self.removed.iter().map(single(ConfChangeType::RemoveNode)))
                .collect(),
        );
        if let Some(basis) = &self.basis {
            // Raft stores the context and does not interpret it.
            let basis = ConfState::from(basis).write_to_bytes().expect("a conf state has no required fields");
            change.set_context(basis.into());
        }
        change
    }

    pub(super) fn from_conf_change(change: &ConfChangeV2) -> Self {
        let of = |kind: ConfChangeType| {
            change
                .get_changes()
                .iter()
                .filter(|single| single.get_change_type() == kind)
                .map(|single| RaftId(single.node_id))
                .collect()
        };
        Self {
            voters: of(ConfChangeType::AddNode),
            learners: of(ConfChangeType::AddLearnerNode),
            removed: of(ConfChangeType::RemoveNode),
            basis: (!change.get_context().is_empty()).then(|| {
                // An unreadable basis becomes an empty configuration, which never matches the current one.
                let basis = ConfState::parse_from_bytes(change.get_context()).unwrap_or_default();
                RaftMembership::from(&basis)
            }),
        }
    }
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (what, ids) in [("voter", &self.voters), ("learner", &self.learners), ("remove", &self.removed)] {
            for id in ids {
                write!(f, "{separator}{what} {id}")?;
                separator = ", ";
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(raw: &[u64]) -> BTreeSet<RaftId> {
        ids(raw)
    }

    #[test]
    fn a_change_round_trips() {
        let (voters, learners, removed) = (set(&[4]), set(&[2]), set(&[3]));
        let change = MembershipChange { voters, learners, removed, basis: None };
        assert_eq!(MembershipChange::from_conf_change(&change.to_conf_change()), change);
        assert_eq!(change.to_string(), "voter 4, learner 2, remove 3");
        let current =
            RaftMembership { voters: set(&[1, 2, 3]), learners: set(&[4]), ..RaftMembership::default() };
        let decided = change.decided_on(&current);
        assert_eq!(MembershipChange::from_conf_change(&decided.to_conf_change()), decided);
    }

    #[test]
    fn a_configuration_is_shown_by_raft_ids() {
        let voters = RaftMembership { voters: set(&[1, 2, 3]), ..RaftMembership::default() };
        assert_eq!(voters.to_string(), "voters 1 2 3");
        let joint = RaftMembership { learners: set(&[4]), outgoing: set(&[1, 5]), ..voters };
        assert_eq!(joint.to_string(), "voters 1 2 3, learners 4, replacing voters 1 5");
    }

    #[test]
    fn refuses_a_change_based_on_another_configuration() {
        let current =
            RaftMembership { voters: set(&[1, 2, 3]), learners: set(&[4]), ..RaftMembership::default() };
        let change = MembershipChange::remove(RaftId(3)).decided_on(&current);
        assert!(change.applied_to(&current).is_ok());
        let since =
            RaftMembership { voters: set(&[1, 3, 4]), learners: set(&[2]), ..RaftMembership::default() };
        assert_eq!(change.applied_to(&since), Err(InvalidChange::Stale));
        assert!(MembershipChange::remove(RaftId(3)).applied_to(&since).is_ok());
    }

    #[test]
    fn refuses_to_leave_no_voter() {
        let current = RaftMembership { voters: set(&[1]), learners: set(&[2]), ..RaftMembership::default() };
        assert_eq!(MembershipChange::remove(RaftId(1)).applied_to(&current), Err(InvalidChange::NoVoterLeft));
        let swap = MembershipChange { voters: set(&[2]), removed: set(&[1]), ..MembershipChange::default() };
        assert_eq!(swap.applied_to(&current).expect("one voter stays").voters, set(&[2]));
    }

    #[test]
    fn refuses_an_empty_change_or_a_duplicate_id() {
        let current = RaftMembership { voters: set(&[1]), ..RaftMembership::default() };
        let twice = MembershipChange { voters: set(&[2]), removed: set(&[2]), ..MembershipChange::default() };
        assert_eq!(twice.applied_to(&current), Err(InvalidChange::Ambiguous(RaftId(2))));
        assert_eq!(MembershipChange::default().applied_to(&current), Err(InvalidChange::Empty));
    }
}
