//! Linearizable reads that wait for their index, and the contexts that identify them.

use crate::request::RequestId;
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

pub(crate) type ReadWaiter = oneshot::Sender<u64>;

/// Reads that arrive together share one request: its reply is valid for every read that started before it was sent.
#[derive(Default)]
pub(super) struct Reads {
    arrived: Vec<ReadWaiter>,
    asked: BTreeMap<RequestId, Vec<ReadWaiter>>,
    /// Answered by the leader, waiting for this index to be applied.
    confirmed: BTreeMap<u64, Vec<ReadWaiter>>,
}

impl Reads {
    pub(super) fn add(&mut self, waiter: ReadWaiter) {
        self.arrived.push(waiter);
    }

    pub(crate) fn has_new(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Groups all newly arrived reads under this request id.
    pub(super) fn ask(&mut self, id: RequestId) {
        self.asked.insert(id, std::mem::take(&mut self.arrived));
    }

    /// Requests to retry. They can be lost with the leader or on the network, and raft silently drops them while there
    /// is no leader.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = RequestId> {
        self.asked.keys().copied()
    }

    /// The leader has confirmed its quorum and sent its commit index.
    pub(super) fn answer(&mut self, id: RequestId, index: u64) {
        if let Some(waiters) = self.asked.remove(&id) {
            self.confirmed.entry(index).or_default().extend(waiters);
        }
    }

    /// Everything up to this index is applied and visible.
    pub(super) fn applied(&mut self, index: u64) {
        while let Some(first) = self.confirmed.first_entry().filter(|first| *first.key() <= index) {
            for waiter in first.remove() {
                // The caller may have given up.
                let _ = waiter.send(index);
            }
        }
    }

    /// Drops reads whose callers have given up.
    pub(super) fn sweep(&mut self) {
        self.asked.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.is_closed());
            !waiters.is_empty()
        });
    }
}

/// The context of a read requested by this member.
pub(crate) fn unique_context(id: RequestId, number: u64) -> Vec<u8> {
    let mut context = id.to_bytes();
    context.extend(number.to_be_bytes());
    context
}

/// The request that a context belongs to.
pub(super) fn request_of(context: &[u8]) -> Option<RequestId> {
    RequestId::from_bytes(context.get(..RequestId::LENGTH)?)
}

/// Makes the context of a peer's read unique.
pub(super) fn make_context_unique(message: &mut Message, number: u64) {
    if message.get_msg_type() == MessageType::MsgReadIndex
        && let Some(entry) = message.entries.first_mut()
        && let Some(id) = request_of(&entry.data)
    {
        entry.data = unique_context(id, number).into();
    }
}

/// Restores the requesting peer's original context in a reply.
pub(super) fn restore_context(message: &mut Message) {
    if message.get_msg_type() == MessageType::MsgReadIndexResp
        && let Some(entry) = message.entries.first_mut()
        && let Some(id) = request_of(&entry.data)
    {
        entry.data = id.to_bytes().into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use super::{Reads, make_context_unique, request_of, restore_context};
    use raft::eraftpb::Entry;
    use relupd_core::ids::RaftId;

    #[test]
    fn a_read_waits_for_its_index_to_be_applied() {
        let id = RequestId { origin: RaftId(1), start_id: 1, number: 1 };
        let mut reads = Reads::default();
        let (waiter, mut answer) = oneshot::channel();
        reads.add(waiter);
        reads.ask(id);
        reads.answer(id, 10);
        reads.applied(9);
        assert!(answer.try_recv().is_err());
        reads.applied(11);
        assert_eq!(answer.try_recv(), Ok(11));
    }

    #[test]
    fn a_read_that_arrives_after_the_request_gets_a_request_of_its_own() {
        let first = RequestId { origin: RaftId(1), start_id: 1, number: 1 };
        let mut reads = Reads::default();
        let (early, _early) = oneshot::channel();
        let (late, mut late_answer) = oneshot::channel();
        reads.add(early);
        reads.ask(first);
        reads.add(late);
        reads.answer(first, 10);
        reads.applied(10);
        assert!(late_answer.try_recv().is_err());
        assert!(reads.has_new());
    }

    fn message(kind: MessageType, data: Vec<u8>) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.entries.push(Entry { data: data.into(), ..Entry::default() });
        message
    }

    #[test]
    fn a_repeated_read_gets_another_context_and_its_answer_the_old_one() {
        let id = RequestId { origin: RaftId(2), start_id: 7, number: 3 };
        let mut first = message(MessageType::MsgReadIndex, id.to_bytes());
        let mut again = first.clone();
        make_context_unique(&mut first, 10);
        make_context_unique(&mut again, 11);
        assert_ne!(first.entries[0].data, again.entries[0].data);
        let mut forwarded = again.clone();
        make_context_unique(&mut forwarded, 12);
        assert_eq!(forwarded.entries[0].data, unique_context(id, 12));
        assert_eq!(request_of(&forwarded.entries[0].data), Some(id));
        let mut answer = message(MessageType::MsgReadIndexResp, unique_context(id, 12));
        restore_context(&mut answer);
        assert_eq!(answer.entries[0].data, id.to_bytes());
    }

    #[test]
    fn other_messages_are_not_changed() {
        let mut entries = message(MessageType::MsgAppend, vec![1; 24]);
        make_context_unique(&mut entries, 1);
        restore_context(&mut entries);
        assert_eq!(entries.entries[0].data, vec![1; 24]);
    }
}
