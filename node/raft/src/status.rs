//! The status that a member publishes.

use crate::membership::RaftMembership;
use raft::StateRole;
use relupd_core::ids::RaftId;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    Follower,
    /// Requesting votes or pre-votes.
    Candidate,
}

impl From<StateRole> for RaftRole {
    fn from(role: StateRole) -> Self {
        match role {
            StateRole::Leader => Self::Leader,
            StateRole::Follower => Self::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Self::Candidate,
        }
    }
}

/// The leader as far as this member knows. It changes rarely, so waiting for a change is cheap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader of this term, once it is known.
    pub leader: Option<RaftId>,
    /// Whether this member is the leader. Only a linearizable read proves that it still is.
    pub is_self: bool,
}

/// The state of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: RaftId,
    pub role: RaftRole,
    pub term: u64,
    /// The leader of this term, once it is known.
    pub leader: Option<RaftId>,
    /// Index of the last entry known to be committed.
    pub commit: u64,
    /// Index of the last entry applied locally.
    pub applied: u64,
    /// The applied configuration. Shared, because it may have a thousand members and the status is rebuilt every step.
    pub membership: Arc<RaftMembership>,
    /// All other members, while this one is the leader; otherwise empty.
    pub peers: BTreeMap<RaftId, PeerStatus>,
}

/// What the leader knows about another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// When its last raft message arrived or, if none has, when this member became leader. A change of leader can thus
    /// extend a deadline that depends on contact, but never shorten it.
    pub last_contact: Monotonic,
    /// Whether it has sent anything since this member became leader. If not, it may have been down for a long time.
    pub heard: bool,
    /// The last entry known to be on its disk.
    pub matched: u64,
    /// It has nearly all committed entries, so it can vote without delaying commits.
    pub caught_up: bool,
}
