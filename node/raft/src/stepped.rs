//! A member that the simulator drives event by event. It is the daemon's member without the thread: the caller supplies
//! the time, disk and network.

use crate::error::{MemberError, MemberStartError};
use crate::machine::StateMachine;
use crate::member::{AppliedEntry, Lost, MemberInput, Outbox, RaftMember, Route};
use crate::membership::{MembershipChange, RaftMembership};
use crate::options::Options;
use crate::request::{Payload, Reply, Request, RequestId, refusal};
use crate::status::{Leadership, MemberStatus};
use crate::storage::Storage;
use crate::{Subscriptions, new_member};
use bytes::Bytes;
use raft::eraftpb::Message;
use relupd_core::ids::{NodeId, RaftId};
use relupd_sys::clock::Monotonic;
use std::time::Duration;
use tokio::sync::oneshot;

pub struct SteppedMember<S: StateMachine> {
    member: RaftMember<S>,
    published: Subscriptions<S::View>,
    /// Copies of what was published last, since the simulator reads them for every event.
    latest: (S::View, Leadership),
    /// Whether there was any input since `process_ready`.
    has_work: bool,
}

/// One attempt to get an entry into the log.
#[derive(Debug)]
pub struct ProposalAttempt<O> {
    id: Option<RequestId>,
    /// A request to deliver to the given member's `serve`. Pass the reply to `SteppedMember::placed`.
    pub forward: Option<(RaftId, Bytes)>,
    progress: Progress<O>,
}

#[derive(Debug)]
enum Progress<O> {
    Known(Option<AttemptResult<O>>),
    Watched(oneshot::Receiver<Result<AppliedEntry<O>, Lost>>),
}

#[derive(Debug, PartialEq, Eq)]
pub enum AttemptResult<O> {
    /// Applied locally, with this outcome.
    Applied(O),
    /// The configuration after the change.
    Changed(RaftMembership),
    /// Nothing was done. Another attempt may succeed.
    Untouched,
    /// It may have been applied.
    Uncertain,
    /// Another attempt would be refused as well.
    Refused(String),
}

#[derive(Debug)]
pub struct PendingRead(oneshot::Receiver<u64>);

impl PendingRead {
    /// The applied index, once a leader has confirmed its quorum.
    pub fn poll(&mut self) -> Option<u64> {
        self.0.try_recv().ok()
    }
}

impl<O> ProposalAttempt<O> {
    const fn ended(result: AttemptResult<O>) -> Self {
        Self { id: None, forward: None, progress: Progress::Known(Some(result)) }
    }

    /// The result, if the attempt ended immediately.
    #[must_use]
    pub const fn peek(&self) -> Option<&AttemptResult<O>> {
        match &self.progress {
            Progress::Known(result) => result.as_ref(),
            Progress::Watched(_) => None,
        }
    }

    /// Returns the result once, as soon as it is known.
    pub fn poll(&mut self) -> Option<AttemptResult<O>> {
        match &mut self.progress {
            Progress::Known(result) => result.take(),
            Progress::Watched(answer) => match answer.try_recv() {
                Ok(Ok(AppliedEntry::Command(outcome))) => Some(AttemptResult::Applied(outcome)),
                Ok(Ok(AppliedEntry::Membership(membership))) => Some(AttemptResult::Changed(membership)),
                Ok(Ok(AppliedEntry::Refused(reason))) => Some(AttemptResult::Refused(reason)),
                Ok(Err(Lost::Overwritten)) => Some(AttemptResult::Untouched),
                Ok(Err(Lost::BehindSnapshot)) => Some(AttemptResult::Uncertain),
                Err(oneshot::error::TryRecvError::Empty) => None,
                Err(oneshot::error::TryRecvError::Closed) => {
                    unreachable!("a running member answers every proposal that it drops")
                }
            },
        }
    }
}

impl<S: StateMachine> SteppedMember<S> {
    pub fn new(
        storage: Storage,
        machine: S,
        outbox: Outbox,
        options: Options,
        start_id: u64,
    ) -> Result<Self, MemberStartError> {
        // The caller has no timer finer than a tick, so notices are sent immediately.
        let options = Options { notice_delay: Duration::ZERO, ..options };
        let (member, published) = new_member(storage, machine, outbox, options, start_id)?;
        let latest = (published.views.borrow().clone(), *published.leadership.borrow());
        Ok(Self { member, published, latest, has_work: true })
    }

    /// Call this first.
    pub fn begin(&mut self, now: Monotonic) -> Result<(), MemberError> {
        self.member.begin(now)?;
        self.publish();
        Ok(())
    }

    fn publish(&mut self) {
        self.member.publish_status();
        if self.published.views.has_changed().unwrap_or(true) {
            self.latest.0 = self.published.views.borrow_and_update().clone();
        }
        if self.published.leadership.has_changed().unwrap_or(true) {
            self.latest.1 = *self.published.leadership.borrow_and_update();
        }
    }

    /// Accepts a message from an authenticated peer.
    pub fn receive(&mut self, message: Box<Message>, now: Monotonic) {
        self.handle_input(MemberInput::Message(message), now);
    }

    /// Advances raft's clock by one tick. `election_timeout` replaces the one that raft-rs draws from a global RNG.
    pub fn tick(&mut self, election_timeout: usize, now: Monotonic) -> Result<(), MemberError> {
        self.has_work = true;
        self.member.set_election_timeout(election_timeout);
        self.member.tick(now)
    }

    fn handle_input(&mut self, input: MemberInput<S::Outcome>, now: Monotonic) {
        self.has_work = true;
        self.member.handle_input(input, now);
    }

    /// Acts on the input. Call this after every other call.
    pub fn process_ready(&mut self, now: Monotonic) -> Result<(), MemberError> {
        if self.has_work {
            self.member.process_ready(now)?;
            self.publish();
            self.has_work = false;
        }
        Ok(())
    }

    pub fn propose(&mut self, entry: Bytes, now: Monotonic) -> ProposalAttempt<S::Outcome> {
        self.attempt(Payload::Command(entry), now)
    }

    pub fn change_membership(
        &mut self,
        change: MembershipChange,
        now: Monotonic,
    ) -> ProposalAttempt<S::Outcome> {
        self.attempt(Payload::Membership(change), now)
    }

    fn attempt(&mut self, payload: Payload, now: Monotonic) -> ProposalAttempt<S::Outcome> {
        let (routed, mut route) = oneshot::channel();
        let (waiter, answer) = oneshot::channel();
        self.handle_input(MemberInput::Propose { payload: payload.clone(), routed, waiter }, now);
        match route.try_recv() {
            Ok(Route::Here) => {
                ProposalAttempt { id: None, forward: None, progress: Progress::Watched(answer) }
            }
            Ok(Route::Forward { to, id }) => {
                let request = Request::Propose { id, payload }.encode();
                let progress = Progress::Watched(answer);
                ProposalAttempt { id: Some(id), forward: Some((to, request)), progress }
            }
            Ok(Route::Refused(reason)) => ProposalAttempt::ended(AttemptResult::Refused(reason)),
            Ok(Route::Later) | Err(_) => ProposalAttempt::ended(AttemptResult::Untouched),
        }
    }

    /// Serves a request forwarded by an authenticated peer.
    pub fn serve(&mut self, peer: NodeId, request: Bytes, now: Monotonic) -> Bytes {
        if let Some(reason) = refusal::<S>(peer, &request) {
            return Reply::Refused(reason).encode();
        }
        let (reply, mut answer) = oneshot::channel();
        let input = match Request::decode(request) {
            Ok(Request::Propose { id, payload }) => MemberInput::Serve { id, payload, reply },
            Ok(Request::TransferLeadership { to }) => MemberInput::Transfer { to, reply },
            Err(error) => return Reply::Refused(error.to_string()).encode(),
        };
        self.handle_input(input, now);
        answer.try_recv().unwrap_or(Reply::NotLeader).encode()
    }

    /// Handles the leader's reply to a forwarded request; `None` if there will be no reply.
    pub fn placed(
        &mut self,
        attempt: &mut ProposalAttempt<S::Outcome>,
        reply: Option<Bytes>,
        now: Monotonic,
    ) {
        let (Some(id), Progress::Watched(_)) = (attempt.id, &attempt.progress) else { return };
        let ended = match reply.map(Reply::decode) {
            Some(Ok(Reply::Accepted(at))) => {
                self.handle_input(MemberInput::Placed { id, at }, now);
                return;
            }
            Some(Ok(Reply::NotLeader | Reply::Busy | Reply::Transferring)) => AttemptResult::Untouched,
            Some(Ok(Reply::Refused(reason))) => AttemptResult::Refused(reason),
            Some(Err(_)) | None => AttemptResult::Uncertain,
        };
        // The entry may have been applied before the reply arrived.
        if let Some(known) = attempt.poll() {
            attempt.progress = Progress::Known(Some(known));
        } else {
            attempt.progress = Progress::Known(Some(ended));
        }
    }

    pub fn read(&mut self, now: Monotonic) -> PendingRead {
        let (waiter, answer) = oneshot::channel();
        self.handle_input(MemberInput::Read(waiter), now);
        PendingRead(answer)
    }

    pub fn transfer(&mut self, to: RaftId, now: Monotonic) {
        let (reply, _answer) = oneshot::channel();
        self.handle_input(MemberInput::Transfer { to, reply }, now);
    }

    /// The network could not deliver to this peer.
    pub fn unreachable(&mut self, peer: RaftId, now: Monotonic) {
        self.handle_input(MemberInput::Unreachable(peer), now);
    }

    #[must_use]
    pub fn view(&self) -> S::View {
        self.latest.0.clone()
    }

    #[must_use]
    pub const fn state(&self) -> &S::View {
        &self.latest.0
    }

    #[must_use]
    pub fn status(&self) -> MemberStatus {
        self.published.status.borrow().clone()
    }

    #[must_use]
    pub const fn leadership(&self) -> Leadership {
        self.latest.1
    }
}
