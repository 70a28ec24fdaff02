//! Briefly delays commit notices: empty appends that only carry a new commit index. If another entry follows right
//! away, its append carries that index too, which halves the messages for a stream of proposals.
//!
//! Invariant: a notice is sent no later than it is due, unless a later append to that peer has replaced it.

use raft::eraftpb::{Message, MessageType};
use relupd_core::ids::RaftId;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) struct Notices {
    delay: Duration,
    /// Keyed by recipient.
    held: BTreeMap<u64, Message>,
    due: Option<Monotonic>,
    /// The member that proposed last. Its caller waits for the notice.
    proposer: Option<RaftId>,
}

impl Notices {
    pub(super) const fn new(delay: Duration) -> Self {
        Self { delay, held: BTreeMap::new(), due: None, proposer: None }
    }

    pub(super) const fn proposed_by(&mut self, member: RaftId) {
        self.proposer = Some(member);
    }

    /// Returns the message if it should be sent now.
    pub(super) fn take(&mut self, message: Message) -> Option<Message> {
        if message.get_msg_type() != MessageType::MsgAppend {
            return Some(message);
        }
        self.held.remove(&message.to);
        if self.held.is_empty() {
            self.due = None;
        }
        let is_awaited = self.proposer == Some(RaftId(message.to));
        if self.delay.is_zero() || is_awaited || !message.entries.is_empty() {
            return Some(message);
        }
        self.held.insert(message.to, message);
        None
    }

    /// Returns the held notices if they are due. The delay starts at the first call that finds them.
    pub(super) fn release(&mut self, now: Monotonic) -> Vec<Message> {
        let is_due = !self.held.is_empty() && now >= *self.due.get_or_insert(now + self.delay);
        if is_due { self.release_all() } else { Vec::new() }
    }

    pub(super) fn release_all(&mut self) -> Vec<Message> {
        self.due = None;
        std::mem::take(&mut self.held).into_values().collect()
    }

    pub(super) const fn due(&self) -> Option<Monotonic> {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    fn append(to: u64, entries: usize) -> Message {
        let mut message = Message { to, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(vec![Entry::default(); entries].into());
        message
    }

    fn at(millis: u64) -> Monotonic {
        Monotonic::default() + Duration::from_millis(millis)
    }

    fn released(notices: &mut Notices, millis: u64) -> Vec<u64> {
        notices.release(at(millis)).iter().map(|message| message.to).collect()
    }

    #[test]
    fn a_notice_is_sent_when_due_unless_an_entry_follows() {
        let mut notices = Notices::new(Duration::from_millis(2));
        assert_eq!((notices.take(append(2, 0)), notices.take(append(3, 0))), (None, None));
        assert!(released(&mut notices, 10).is_empty());
        assert_eq!(notices.due(), Some(at(12)));
        assert_eq!(notices.take(append(2, 1)), Some(append(2, 1)));
        assert!(released(&mut notices, 11).is_empty());
        assert_eq!(released(&mut notices, 12), [3]);
        assert_eq!(notices.due(), None);
    }

    #[test]
    fn the_proposer_is_notified_immediately() {
        let mut notices = Notices::new(Duration::from_millis(2));
        notices.proposed_by(RaftId(2));
        assert_eq!((notices.take(append(2, 0)), notices.take(append(3, 0))), (Some(append(2, 0)), None));
    }
}
