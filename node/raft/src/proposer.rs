//! Delivers a proposal to the current leader, retrying until the outcome is known or the timeout expires.

use crate::error::{ForwardError, ProposeError, TransferError};
use crate::machine::StateMachine;
use crate::member::{AppliedEntry, Lost, MemberInput, Route};
use crate::network::RaftNetwork;
use crate::options::Options;
use crate::request::{Payload, Reply, Request, RequestId};
use crate::status::{Leadership, MemberStatus};
use relupd_core::ids::RaftId;
use relupd_sys::failure::LogFailure as _;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

pub(super) struct Proposer<'a, S: StateMachine> {
    shared: &'a HandleInner<S>,
}

enum Attempt<O> {
    Done(AppliedEntry<O>),
    /// Nothing was done.
    Untouched,
    /// Some leader may have it in its log.
    Uncertain,
    Refused(String),
    Stopped,
}

type Answer<O> = oneshot::Receiver<Result<AppliedEntry<O>, Lost>>;

impl<'a, S: StateMachine> Proposer<'a, S> {
    pub(super) fn new(shared: &'a HandleInner<S>) -> Self {
        Self { shared }
    }

    pub(super) async fn propose(&self, payload: Payload) -> Result<AppliedEntry<S::Outcome>, ProposeError> {
        let after = self.shared.options.propose_timeout;
        // True from when an attempt may have reached a leader's log until it is known not to be there.
        let mut uncertain = false;
        match tokio::time::timeout(after, self.attempts(payload, &mut uncertain)).await {
            Ok(Attempt::Done(applied)) => Ok(applied),
            Ok(Attempt::Refused(reason)) => Err(ProposeError::Refused { reason }),
            Ok(Attempt::Stopped) if !uncertain => Err(ProposeError::Stopped),
            Ok(Attempt::Stopped | Attempt::Untouched | Attempt::Uncertain) => Err(ProposeError::Unknown),
            Err(_) if uncertain => Err(ProposeError::Unknown),
            Err(_) => Err(ProposeError::NoQuorum { after }),
        }
    }

    async fn attempts(&self, payload: Payload, uncertain: &mut bool) -> Attempt<S::Outcome> {
        let mut pauses = self.pauses();
        loop {
            let was_uncertain = *uncertain;
            match self.attempt(payload.clone(), uncertain).await {
                last @ (Attempt::Done(_) | Attempt::Refused(_) | Attempt::Stopped) => return last,
                Attempt::Untouched => *uncertain = was_uncertain,
                Attempt::Uncertain => *uncertain = true,
            }
            pauses.next().await;
        }
    }

    async fn attempt(&self, payload: Payload, uncertain: &mut bool) -> Attempt<S::Outcome> {
        let (routed, route) = oneshot::channel();
        let (waiter, answer) = oneshot::channel();
        let input = MemberInput::Propose { payload: payload.clone(), routed, waiter };
        if self.shared.inbox.send(input).is_err() {
            return Attempt::Stopped;
        }
        match route.await {
            Ok(Route::Here) => {
                *uncertain = true;
                outcome(answer).await
            }
            Ok(Route::Forward { to, id }) => {
                *uncertain = true;
                self.forward(to, id, payload, answer).await
            }
            Ok(Route::Later) => Attempt::Untouched,
            Ok(Route::Refused(reason)) => Attempt::Refused(reason),
            Err(_) => Attempt::Stopped,
        }
    }

    async fn forward(
        &self,
        to: RaftId,
        id: RequestId,
        payload: Payload,
        mut answer: Answer<S::Outcome>,
    ) -> Attempt<S::Outcome> {
        let request = Request::Propose { id, payload }.encode();
        let reply = tokio::select! {
            biased;
            // The entry was applied before the reply arrived, or the reply was lost.
            applied = &mut answer => return finished(applied),
            reply = self.shared.network.forward(to, request) => reply,
            () = self.lost_leader(to) => return Attempt::Uncertain,
        };
        match reply.map(Reply::decode) {
            Ok(Ok(Reply::Accepted(at))) => {
                if self.shared.inbox.send(MemberInput::Placed { id, at }).is_err() {
                    return Attempt::Stopped;
                }
                outcome(answer).await
            }
            Ok(Ok(Reply::NotLeader | Reply::Busy | Reply::Transferring)) => Attempt::Untouched,
            Ok(Ok(Reply::Refused(reason))) => Attempt::Refused(reason),
            Ok(Err(error)) => {
                tracing::debug!(%to, %error, "cannot decode the leader's reply to a proposal");
                Attempt::Uncertain
            }
            Err(error @ ForwardError::NotSent { .. }) => {
                tracing::debug!(%error, "cannot forward a proposal");
                Attempt::Untouched
            }
            Err(error @ ForwardError::NoAnswer { .. }) => {
                tracing::debug!(%error, "no reply to a forwarded proposal");
                Attempt::Uncertain
            }
        }
    }

    pub(super) async fn transfer(&self, to: RaftId) -> Result<(), TransferError> {
        let after = self.shared.options.propose_timeout;
        let attempts = async {
            let mut pauses = self.pauses();
            loop {
                if self.shared.leadership.has_changed().is_err() {
                    return Err(TransferError::Stopped);
                }
                let leader = self.shared.leadership.borrow().leader;
                match leader {
                    Some(leader) if leader == to => return Ok(()),
                    Some(leader) => self.ask_for_transfer(leader, to).await?,
                    None => {}
                }
                pauses.next().await;
            }
        };
        tokio::time::timeout(after, attempts).await.unwrap_or(Err(TransferError::NotTakenOver { to, after }))
    }

    /// Success is only visible as a change of leader.
    async fn ask_for_transfer(&self, leader: RaftId, to: RaftId) -> Result<(), TransferError> {
        let answer = if leader == self.shared.id {
            let (reply, answer) = oneshot::channel();
            self.shared
                .inbox
                .send(MemberInput::Transfer { to, reply })
                .map_err(|_| TransferError::Stopped)?;
            answer.await.map_err(|_| TransferError::Stopped)?
        } else {
            let request = Request::TransferLeadership { to }.encode();
            let forwarded = self.shared.network.forward(leader, request).await;
            // The caller asks again until the leader changes or the time is up.
            let reply = forwarded.ok_or_debug("cannot ask the leader for a transfer");
            let reply =
                reply.and_then(|reply| Reply::decode(reply).ok_or_debug("cannot decode the leader's reply"));
            reply.unwrap_or(Reply::NotLeader)
        };
        match answer {
            Reply::Refused(reason) => Err(TransferError::Refused { to, reason }),
            Reply::Accepted(_) | Reply::Transferring | Reply::NotLeader | Reply::Busy => Ok(()),
        }
    }

    /// Resolves when this member sees a different leader, or none.
    async fn lost_leader(&self, leader: RaftId) {
        let mut leadership = self.shared.leadership.clone();
        // An error means that the member has stopped, which the caller detects separately.
        let _ = leadership.wait_for(|now| now.leader != Some(leader)).await;
    }

    fn pauses(&self) -> Pauses {
        Pauses::new(&self.shared.leadership, &self.shared.options)
    }
}

/// Backoff between attempts: one tick, then two, and so on. A change of leader ends a pause early.
struct Pauses {
    leadership: watch::Receiver<Leadership>,
    next: Duration,
    longest: Duration,
}

impl Pauses {
    fn new(leadership: &watch::Receiver<Leadership>, options: &Options) -> Self {
        let mut leadership = leadership.clone();
        // A clone reports the last change as new, however old it is.
        leadership.mark_unchanged();
        Self { leadership, next: options.tick, longest: options.election_timeout() }
    }

    async fn next(&mut self) {
        let _ = tokio::time::timeout(self.next, self.leadership.changed()).await;
        self.next = self.longest.min(self.next * 2);
    }
}

async fn outcome<O>(answer: Answer<O>) -> Attempt<O> {
    finished(answer.await)
}

fn finished<O>(answer: Result<Result<AppliedEntry<O>, Lost>, oneshot::error::RecvError>) -> Attempt<O> {
    match answer {
        Ok(Ok(applied)) => Attempt::Done(applied),
        Ok(Err(Lost::Overwritten)) => Attempt::Untouched,
        Ok(Err(Lost::BehindSnapshot)) => Attempt::Uncertain,
        Err(_) => Attempt::Stopped,
    }
}

pub(super) struct HandleInner<S: StateMachine> {
    pub(super) id: RaftId,
    pub(super) options: Options,
    pub(super) inbox: Sender<MemberInput<S::Outcome>>,
    pub(super) network: Arc<dyn RaftNetwork>,
    pub(super) views: watch::Receiver<S::View>,
    pub(super) status: watch::Receiver<MemberStatus>,
    pub(super) leadership: watch::Receiver<Leadership>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn only_a_new_change_of_leadership_ends_a_pause_early() {
        let now = |term| Leadership { term, leader: None, is_self: false };
        let (leads, leadership) = watch::channel(now(0));
        leads.send_replace(now(1));
        let mut pauses = Pauses::new(&leadership, &Options::default());
        assert_eq!(pauses.next().now_or_never(), None);
        leads.send_replace(now(2));
        assert_eq!(pauses.next().now_or_never(), Some(()));
        assert_eq!(pauses.next().now_or_never(), None);
    }
}
