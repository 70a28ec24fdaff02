//! The daemon's interface to the member: its handle, its published status and its exit.

use crate::error::{MemberError, ProposeError, ReadError, ReceiveError, TransferError};
use crate::machine::StateMachine;
use crate::member::{AppliedEntry, MemberInput};
use crate::membership::{MembershipChange, RaftMembership};
use crate::proposer::{HandleInner, Proposer};
use crate::request::{Payload, Reply, Request};
use crate::status::{Leadership, MemberStatus};
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use relupd_core::ids::RaftId;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// Proposes, reads and watches. Cheap to clone.
pub struct Handle<S: StateMachine> {
    shared: Arc<HandleInner<S>>,
}

/// Returns the sender that a raft message claims to be from.
pub(super) fn claimed_sender(message: &[u8]) -> Option<RaftId> {
    let message = Message::parse_from_bytes(message).ok()?;
    (message.from != 0).then_some(RaftId(message.from))
}

impl<S: StateMachine> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

/// Resolves when the member has stopped, on request or because of an error.
#[derive(Debug)]
pub struct Exit(pub(super) oneshot::Receiver<Result<(), MemberError>>);

impl Exit {
    /// Waits for the member to stop. After an error, the daemon must exit too.
    pub async fn wait(self) -> Result<(), MemberError> {
        self.0.await.unwrap_or(Err(MemberError::Panicked))
    }
}

impl<S: StateMachine> Handle<S> {
    pub(super) fn new(shared: HandleInner<S>) -> Self {
        Self { shared: Arc::new(shared) }
    }

    #[must_use]
    pub fn id(&self) -> RaftId {
        self.shared.id
    }

    /// Proposes an entry from any node, and returns the outcome of applying it locally. The entry is retried until its
    /// outcome is known, so it must carry a unique id.
    pub async fn propose(&self, entry: Bytes) -> Result<S::Outcome, ProposeError> {
        match self.proposer().propose(Payload::Command(entry)).await? {
            AppliedEntry::Command(outcome) => Ok(outcome),
            AppliedEntry::Refused(reason) => Err(ProposeError::Refused { reason }),
            AppliedEntry::Membership(_) => {
                unreachable!("a command is not a membership change")
            }
        }
    }

    /// Changes voters and learners, from any node. Returns the configuration right after the change, which is joint if
    /// the change involves more than one id.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<RaftMembership, ProposeError> {
        match self.proposer().propose(Payload::Membership(change)).await? {
            AppliedEntry::Membership(membership) => Ok(membership),
            AppliedEntry::Refused(reason) => Err(ProposeError::Refused { reason }),
            AppliedEntry::Command(_) => unreachable!("a membership change is not a command"),
        }
    }

    /// Waits until a leader has confirmed its quorum after this call, and everything committed by then is applied
    /// locally. Works on every member. Returns the applied index.
    pub async fn read_barrier(&self) -> Result<u64, ReadError> {
        let (waiter, answer) = oneshot::channel();
        self.shared.inbox.send(MemberInput::Read(waiter)).map_err(|_| ReadError::Stopped)?;
        let after = self.shared.options.read_timeout;
        match tokio::time::timeout(after, answer).await {
            Ok(Ok(applied)) => Ok(applied),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::NoQuorum { after }),
        }
    }

    #[must_use]
    pub fn views(&self) -> watch::Receiver<S::View> {
        self.shared.views.clone()
    }

    #[must_use]
    pub fn status(&self) -> watch::Receiver<MemberStatus> {
        self.shared.status.clone()
    }

    /// Changes rarely.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Waits for the member's loop to respond. This needs no quorum or leader, only a thread that is not stuck, e.g.
    /// syncing the state file. Fails if the member has stopped.
    pub async fn pulse(&self) -> Result<(), ReadError> {
        let (waiter, answer) = oneshot::channel();
        self.shared.inbox.send(MemberInput::Pulse(waiter)).map_err(|_| ReadError::Stopped)?;
        answer.await.map_err(|_| ReadError::Stopped)
    }

    /// Transfers leadership to another voter, from any node, and waits until that voter is the leader.
    pub async fn transfer_leadership(&self, to: RaftId) -> Result<(), TransferError> {
        self.proposer().transfer(to).await
    }

    /// Accepts a raft message from an authenticated peer.
    pub fn receive(&self, from: RaftId, message: &[u8]) -> Result<(), ReceiveError> {
        let message = Message::parse_from_bytes(message)
            .map_err(|error| ReceiveError::Malformed { from, reason: error.to_string() })?;
        if message.from != from.0 {
            return Err(ReceiveError::WrongSender { from, claimed: RaftId(message.from) });
        }
        if message.to != self.shared.id.0 {
            let here = self.shared.id;
            return Err(ReceiveError::WrongReceiver { from, meant: RaftId(message.to), here });
        }
        if !is_sent_between_members(message.get_msg_type()) {
            let kind = format!("{:?}", message.get_msg_type());
            return Err(ReceiveError::LocalKind { from, kind });
        }
        self.shared.inbox.send(MemberInput::Message(Box::new(message))).map_err(|_| ReceiveError::Stopped)
    }

    /// Serves a request forwarded by a peer that considers this node the leader.
    pub async fn serve_forward(&self, request: Bytes) -> Bytes {
        let (reply, answer) = oneshot::channel();
        let input = match Request::decode(request) {
            Ok(Request::Propose { id, payload }) => MemberInput::Serve { id, payload, reply },
            Ok(Request::TransferLeadership { to }) => MemberInput::Transfer { to, reply },
            Err(error) => return Reply::Refused(error.to_string()).encode(),
        };
        let stopped = self.shared.inbox.send(input).is_err();
        let answer = if stopped { None } else { answer.await.ok() };
        answer.unwrap_or(Reply::NotLeader).encode()
    }

    /// Reports that the network could not deliver to this peer. Raft then probes it and resends snapshots.
    pub fn report_unreachable(&self, peer: RaftId) {
        // A member that has stopped sends nothing.
        let _ = self.shared.inbox.send(MemberInput::Unreachable(peer));
    }

    /// Stops the member; a leader hands over first. Wait for it with [`Exit`].
    pub fn shutdown(&self) {
        // It may have stopped already.
        let _ = self.shared.inbox.send(MemberInput::Shutdown);
    }

    fn proposer(&self) -> Proposer<'_, S> {
        Proposer::new(&self.shared)
    }
}

/// Whether members send messages of this kind to each other. Proposals and leadership transfers are never sent as raft
/// messages, but as forwarded requests, which get a reply.
fn is_sent_between_members(kind: MessageType) -> bool {
    match kind {
        MessageType::MsgAppend
        | MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgSnapshot
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => true,
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader => false,
    }
}
