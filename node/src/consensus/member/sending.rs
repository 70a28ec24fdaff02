//! Sends messages to the other members, and limits the rate of appends to learners. For every entry a leader
//! tells each peer twice (the entry, its commit), and each peer answers: with a thousand learners that is
//! four thousand messages per entry. Nobody waits for a learner, so the appends of a short interval are
//! joined into one message.
//!
//! Invariants: held messages are sent in order or joined to the one before, and never dropped while this
//! member leads; the first append after a quiet interval is not delayed.

use super::{RaftMember, reads};
use crate::clock::Monotonic;
use crate::consensus::{Options, StateMachine};
use raft::eraftpb::{Message, MessageType};
use relupd_core::ids::RaftId;
use std::collections::BTreeMap;
use std::time::Duration;

impl<S: StateMachine> RaftMember<S> {
    pub(super) fn send(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            reads::restore_context(&mut message);
            if self.is_needless_heartbeat(&message) || is_misjoined(&message) {
                continue;
            }
            let to_learner = self.known_membership.learners.contains(&RaftId(message.to));
            let unpaced = self.pacing.take(message, to_learner);
            if let Some(message) = unpaced.and_then(|message| self.notices.take(message)) {
                (self.outbox)(message);
            }
        }
    }

    pub(super) fn send_held(&mut self, now: Monotonic) {
        if !self.is_leader() {
            // Appends of a former leader are worthless.
            self.pacing.clear();
        }
        for message in self.notices.release(now).into_iter().chain(self.pacing.due(now)) {
            (self.outbox)(message);
        }
    }

    pub(super) fn send_notices_now(&mut self) {
        self.notices.release_all().into_iter().for_each(&mut self.outbox);
    }

    /// When `process_ready` has to be called without any input, if that is before the next tick.
    pub(in crate::consensus) const fn notices_due(&self) -> Option<Monotonic> {
        self.notices.due()
    }

    /// For every linearizable read raft-rs sends a heartbeat to all peers, but counts only the answers of
    /// voters. With a thousand learners that would be a thousand messages per read, so learners get only the
    /// periodic heartbeat, and not even each of these.
    fn is_needless_heartbeat(&self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgHeartbeat
            || self.raft.raft.prs().conf().voters().contains(message.to)
        {
            return false;
        }
        if self.is_heartbeat_tick { self.may_skip_heartbeat(message.to) } else { !message.context.is_empty() }
    }

    /// A learner starts no election, so it needs few heartbeats: they only show each side that the other is there. One
    /// that lacks entries gets every heartbeat, because raft sends entries again when it answers.
    fn may_skip_heartbeat(&self, learner: u64) -> bool {
        let raft = &self.raft.raft;
        let has_all = raft.prs().get(learner).is_some_and(|peer| peer.matched == raft.raft_log.last_index());
        let are_many = self.known_membership.learners.len() > FEW_LEARNERS;
        are_many && has_all && !is_learners_turn(self.ticks, &self.options)
    }
}

/// So many learners get every periodic heartbeat: with five voters, a cluster of sixteen.
const FEW_LEARNERS: usize = 11;

/// The longest time between two heartbeats to one of many learners. It is well below the two seconds after
/// which a node is out of reach, and below the transport's keep-alive, which would cost as much.
pub(super) const LEARNERS_HEARTBEAT: Duration = Duration::from_millis(800);

/// Whether the periodic heartbeat of this tick is one that all learners get.
fn is_learners_turn(ticks: u64, options: &Options) -> bool {
    let heartbeat_ticks = options.heartbeat_ticks as u128;
    let every = LEARNERS_HEARTBEAT.as_nanos() / (options.tick.as_nanos() * heartbeat_ticks).max(1);
    (u128::from(ticks) / heartbeat_ticks).is_multiple_of(every.max(1))
}

/// raft-rs 0.7 may join entries to an append message that still waits to be sent. If that message was empty
/// and the peer has refused another one meanwhile, the entries do not follow the message's index, and the
/// peer's raft panics on an overflow. Dropping such a message is safe: raft sends the entries again.
pub(super) fn is_misjoined(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend
        && message.entries.first().is_some_and(|first| first.index != message.index + 1)
}

/// To all learners together.
const APPENDS_PER_SECOND: u32 = 5000;

/// Shorter intervals would save little: up to 250 learners get every append at once.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);

const MAX_ENTRIES: usize = 1024;

/// Append messages that wait for the next interval.
#[derive(Default)]
pub(super) struct Pacing {
    /// Time between two appends to one learner; `None` with few learners.
    pause: Option<Duration>,
    sent: Option<Monotonic>,
    held: BTreeMap<u64, Message>,
}

impl Pacing {
    pub(super) fn set_learners(&mut self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let pause = Duration::from_secs(1) / APPENDS_PER_SECOND * count;
        self.pause = (pause > SHORTEST_PAUSE).then_some(pause);
    }

    pub(super) const fn is_active(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns what to send now: the message itself, or the held one that it cannot be joined to.
    fn take(&mut self, message: Message, to_learner: bool) -> Option<Message> {
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        if self.pause.is_none() || !to_learner || !is_append {
            return Some(message);
        }
        let Some(held) = self.held.get_mut(&message.to) else {
            self.held.insert(message.to, message);
            return None;
        };
        if !follows(held, &message) || held.entries.len() + message.entries.len() > MAX_ENTRIES {
            return Some(std::mem::replace(held, message));
        }
        held.commit = held.commit.max(message.commit);
        held.entries.extend(message.entries);
        None
    }

    /// Returns the held messages, if the interval is over.
    fn due(&mut self, now: Monotonic) -> impl Iterator<Item = Message> {
        let is_due = match (self.sent, self.pause) {
            (Some(sent), Some(pause)) => now.since(sent) >= pause,
            (None, _) | (_, None) => true,
        };
        let due = if is_due { std::mem::take(&mut self.held) } else { BTreeMap::new() };
        if !due.is_empty() {
            self.sent = Some(now);
        }
        due.into_values()
    }

    fn clear(&mut self) {
        self.held.clear();
    }
}

/// Whether `later` begins where `earlier` ends.
fn follows(earlier: &Message, later: &Message) -> bool {
    later.term == earlier.term && later.index == earlier.index + earlier.entries.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    const MANY: usize = 1000;

    fn append(term: u64, after: u64, count: u64, commit: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.to, message.term, message.index, message.commit) = (9, term, after, commit);
        let entries = (after + 1..=after + count).map(|index| Entry { index, term, ..Entry::default() });
        message.set_entries(entries.collect());
        message
    }

    fn pacing(learners: usize) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.set_learners(learners);
        pacing
    }

    fn at(millis: u64) -> Monotonic {
        Monotonic::default() + Duration::from_millis(millis)
    }

    #[test]
    fn many_learners_get_every_fourth_heartbeat_and_all_if_these_are_slow() {
        let turns = |first: u64, options: &Options| {
            (first..first + 40).step_by(2).filter(|ticks| is_learners_turn(*ticks, options)).count()
        };
        assert_eq!([0, 1, 7].map(|first| turns(first, &Options::default())), [5; 3]);
        assert_eq!(turns(1, &Options { tick: Duration::from_millis(500), ..Options::default() }), 20);
    }

    #[test]
    fn a_few_learners_get_every_append_at_once() {
        let mut pacing = pacing(100);
        assert!(pacing.take(append(1, 5, 1, 5), true).is_some());
        assert!(!pacing.is_active());
    }

    #[test]
    fn voters_get_every_append_at_once() {
        assert!(pacing(MANY).take(append(1, 5, 1, 5), false).is_some());
    }

    #[test]
    fn the_first_append_after_a_pause_goes_at_once_and_the_rest_together() {
        let mut pacing = pacing(MANY);
        assert!(pacing.take(append(1, 5, 1, 5), true).is_none());
        assert_eq!(pacing.due(at(1000)).count(), 1);
        for (after, count, commit) in [(6, 0, 6), (6, 1, 6), (7, 2, 6), (9, 0, 9)] {
            assert!(pacing.take(append(1, after, count, commit), true).is_none());
            assert_eq!(pacing.due(at(1199)).count(), 0);
        }
        let due: Vec<_> = pacing.due(at(1200)).collect();
        let [one] = due.as_slice() else { panic!("{due:?}") };
        let entries: Vec<_> = one.entries.iter().map(|entry| entry.index).collect();
        assert_eq!((one.index, entries, one.commit), (6, vec![7, 8, 9], 9));
    }

    #[test]
    fn an_append_that_does_not_follow_is_not_joined() {
        let mut pacing = pacing(MANY);
        for other in [append(1, 5, 1, 5), append(1, 8, 1, 5), append(2, 6, 1, 5)] {
            assert!(pacing.take(append(1, 5, 1, 5), true).is_none());
            let sent = pacing.take(other.clone(), true).expect("the earlier one goes first");
            assert_eq!((sent.index, sent.entries.len()), (5, 1));
            assert_eq!(pacing.due(at(0)).next(), Some(other));
            pacing.sent = None;
        }
    }
}
