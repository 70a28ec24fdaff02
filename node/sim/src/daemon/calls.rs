//! A daemon's pending proposals and linearizable reads. A proposal is retried against the current leader until its
//! outcome is known or it times out. `relupd_raft::Handle` does the same asynchronously.

use super::output::{CallId, DaemonOutput};
use crate::machine::SimMember;
use bytes::Bytes;
use relupd_core::ids::{AppName, CommandId, RaftId};
use relupd_core::state::Outcome;
use relupd_raft::MembershipChange;
use relupd_raft::stepped::{AttemptResult, PendingRead, ProposalAttempt};
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    Agent(AppName),
    /// A report whose outcome is ignored, such as one about an installation in progress.
    StageReport,
    Reconciler,
    Voters,
    Contact,
    Upkeep,
    /// The task of this app.
    Task(AppName),
    /// The lease keeper of this app.
    Lease(AppName),
    Scheduler,
    /// A run of a schedule.
    Run,
    /// With the client's number.
    Operator(u64),
}

#[derive(Debug)]
pub enum CallResult {
    /// Applied on this node.
    Command(Outcome),
    /// The membership was changed.
    Changed,
    /// A leader proved its quorum after `asked`.
    Read { asked: Monotonic },
    /// No quorum in time, or refused. A proposal may still have been applied.
    Failed,
}

#[derive(Debug)]
enum Proposed {
    Command { id: CommandId, entry: Bytes },
    Membership(MembershipChange),
}

#[derive(Debug)]
struct Proposal {
    caller: Caller,
    proposed: Proposed,
    until: Monotonic,
    attempt: Option<ProposalAttempt<Outcome>>,
    /// The leader that the current attempt was forwarded to.
    leader: Option<RaftId>,
    /// Counts attempts, so that a late reply is not mistaken for the reply to a newer one.
    number: u32,
    retry_at: Monotonic,
}

#[derive(Debug)]
struct ReadCall {
    caller: Caller,
    asked: Monotonic,
    until: Monotonic,
    read: PendingRead,
    /// The newest index applied on any node when the read was requested.
    newest: u64,
}

#[derive(Debug, Default)]
pub struct Calls {
    next: CallId,
    proposals: BTreeMap<CallId, Proposal>,
    reads: BTreeMap<CallId, ReadCall>,
}

impl Calls {
    pub fn propose(
        &mut self,
        caller: Caller,
        id: CommandId,
        entry: Bytes,
        now: Monotonic,
        timeout: Duration,
    ) -> CallId {
        self.begin(caller, Proposed::Command { id, entry }, now, timeout)
    }

    pub fn change_membership(
        &mut self,
        caller: Caller,
        change: MembershipChange,
        now: Monotonic,
        timeout: Duration,
    ) -> CallId {
        self.begin(caller, Proposed::Membership(change), now, timeout)
    }

    fn begin(&mut self, caller: Caller, proposed: Proposed, now: Monotonic, timeout: Duration) -> CallId {
        let id = self.number();
        let (until, retry_at) = (now + timeout, now);
        let proposal = Proposal { caller, proposed, until, attempt: None, leader: None, number: 0, retry_at };
        self.proposals.insert(id, proposal);
        id
    }

    pub fn read(
        &mut self,
        caller: Caller,
        member: &mut SimMember,
        now: Monotonic,
        timeout: Duration,
        newest: u64,
    ) -> CallId {
        let id = self.number();
        let read = member.read(now);
        self.reads.insert(id, ReadCall { caller, asked: now, until: now + timeout, read, newest });
        id
    }

    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.reads.is_empty()
    }

    /// Abandons the call. An entry that is already in a log stays there.
    pub fn forget(&mut self, id: CallId) {
        self.proposals.remove(&id);
        self.reads.remove(&id);
    }

    fn number(&mut self) -> CallId {
        self.next += 1;
        self.next
    }

    /// The reply to a forwarded proposal; `None` if none will come.
    pub fn replied(
        &mut self,
        member: &mut SimMember,
        id: CallId,
        number: u32,
        reply: Option<Bytes>,
        now: Monotonic,
    ) {
        let Some(proposal) = self.proposals.get_mut(&id).filter(|proposal| proposal.number == number) else {
            return;
        };
        if let Some(attempt) = &mut proposal.attempt {
            member.placed(attempt, reply, now);
            proposal.leader = None;
        }
    }

    /// Starts attempts that are due, and returns the calls that have completed.
    pub fn step(
        &mut self,
        member: &mut SimMember,
        now: Monotonic,
        tick: Duration,
        outputs: &mut Vec<DaemonOutput>,
    ) -> Vec<(CallId, Caller, CallResult)> {
        let mut answered = Vec::new();
        let leader = member.leadership().leader;
        for (id, proposal) in &mut self.proposals {
            if let Some(answer) = proposal.step(*id, member, leader, now, tick, outputs) {
                answered.push((*id, proposal.caller.clone(), answer));
            }
        }
        for (id, read_call) in &mut self.reads {
            if let Some(applied) = read_call.read.poll() {
                outputs.push(DaemonOutput::Read { applied, newest: read_call.newest });
                answered.push((*id, read_call.caller.clone(), CallResult::Read { asked: read_call.asked }));
            } else if now >= read_call.until {
                answered.push((*id, read_call.caller.clone(), CallResult::Failed));
            }
        }
        for (id, _, _) in &answered {
            self.forget(*id);
        }
        answered
    }

    /// When the next attempt or timeout is due.
    pub fn next_due(&self) -> Option<Monotonic> {
        let proposals = self.proposals.values().map(|proposal| match proposal.attempt {
            None => proposal.retry_at.min(proposal.until),
            Some(_) => proposal.until,
        });
        proposals.chain(self.reads.values().map(|read_call| read_call.until)).min()
    }
}

impl Proposal {
    fn step(
        &mut self,
        id: CallId,
        member: &mut SimMember,
        leader: Option<RaftId>,
        now: Monotonic,
        tick: Duration,
        outputs: &mut Vec<DaemonOutput>,
    ) -> Option<CallResult> {
        if let Some(attempt) = &mut self.attempt {
            let ended = attempt.poll();
            // Do not wait for a reply from a leader that has been replaced.
            let lost = self.leader.is_some() && self.leader != leader;
            match ended {
                Some(AttemptResult::Applied(outcome)) => {
                    if let Proposed::Command { id: command, .. } = &self.proposed {
                        outputs.push(DaemonOutput::Answered { command: *command, outcome: outcome.clone() });
                    }
                    return Some(CallResult::Command(outcome));
                }
                Some(AttemptResult::Changed(_)) => return Some(CallResult::Changed),
                Some(AttemptResult::Refused(_)) => return Some(CallResult::Failed),
                Some(AttemptResult::Untouched | AttemptResult::Uncertain) => self.retry(now + tick),
                None if lost => self.retry(now + tick),
                None => {}
            }
        }
        if now >= self.until {
            return Some(CallResult::Failed);
        }
        if self.attempt.is_none() && now >= self.retry_at {
            self.number += 1;
            let mut attempt = match &self.proposed {
                Proposed::Command { entry, .. } => member.propose(entry.clone(), now),
                Proposed::Membership(change) => member.change_membership(change.clone(), now),
            };
            if let Some((to, request)) = attempt.forward.take() {
                self.leader = Some(to);
                outputs.push(DaemonOutput::Forward { to, request, call: id, number: self.number });
            }
            if let Some(AttemptResult::Untouched | AttemptResult::Uncertain) = attempt.peek() {
                self.retry(now + tick);
            } else {
                self.attempt = Some(attempt);
            }
        }
        None
    }

    fn retry(&mut self, at: Monotonic) {
        (self.attempt, self.leader, self.retry_at) = (None, None, at);
    }
}
