//! Linearizable reads: the leader replies with an index, and the read completes once that is applied locally.
//!
//! raft-rs identifies reads by their context, and treats the acknowledgement of one read as covering all earlier ones.
//! A context must therefore be unique within a leader's term. A read that is retried after a lost reply, or duplicated
//! by the network, is queued behind newer reads, and an old acknowledgement would confirm those too. So the leader
//! appends its own number to each incoming context, and strips it from the reply.

use super::RaftMember;
use super::pending_reads::unique_context;
use crate::machine::StateMachine;
use crate::request::RequestId;

impl<S: StateMachine> RaftMember<S> {
    pub(super) fn ask_reads(&mut self) {
        if self.reads.has_new() {
            let id = self.next_id();
            self.reads.ask(id);
            self.ask(id);
        }
    }

    pub(super) fn ask(&mut self, id: RequestId) {
        let context = unique_context(id, self.next_number());
        self.raft.read_index(context);
    }
}
