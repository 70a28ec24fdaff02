//! Limits the rate of heartbeats and appends to learners.

use crate::options::Options;
use raft::eraftpb::{Message, MessageType};
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// Up to this many learners get every periodic heartbeat. With five voters, that is a cluster of sixteen.
pub(crate) const FEW_LEARNERS: usize = 11;

/// The longest interval between heartbeats to a learner when there are many. It is well below the two seconds after
/// which a node is unreachable, and below the transport's keep-alive, which would cost just as much.
pub(super) const LEARNERS_HEARTBEAT: Duration = Duration::from_millis(800);

/// raft-rs 0.7 may batch entries into an append that is still queued. If that append was empty and the peer has since
/// rejected another one, the entries do not follow the message's index, and the peer's raft panics on an overflow.
/// Dropping such a message is safe, because raft resends the entries.
pub(super) fn is_misjoined(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend
        && message.entries.first().is_some_and(|first| first.index != message.index + 1)
}

/// The total across all learners.
const APPENDS_PER_SECOND: u32 = 5000;

/// Shorter intervals would save little, so up to 250 learners get every append immediately.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);

const MAX_ENTRIES: usize = 1024;

/// Appends that are held until the next interval.
#[derive(Default)]
pub(super) struct Pacing {
    /// Time between appends to one learner; `None` with few learners.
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

    /// Returns what to send now: the message itself, or the held one if the two cannot be merged.
    pub(super) fn take(&mut self, message: Message, to_learner: bool) -> Option<Message> {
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

    /// Returns the held messages if the interval is over.
    pub(super) fn due(&mut self, now: Monotonic) -> impl Iterator<Item = Message> {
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

    pub(super) fn clear(&mut self) {
        self.held.clear();
    }
}

/// Whether `later` starts where `earlier` ends.
fn follows(earlier: &Message, later: &Message) -> bool {
    later.term == earlier.term && later.index == earlier.index + earlier.entries.len() as u64
}

/// Whether this tick's periodic heartbeat goes to all learners.
pub(crate) fn is_learner_heartbeat_due(ticks: u64, options: &Options) -> bool {
    let heartbeat_ticks = options.heartbeat_ticks as u128;
    let every = LEARNERS_HEARTBEAT.as_nanos() / (options.tick.as_nanos() * heartbeat_ticks).max(1);
    (u128::from(ticks) / heartbeat_ticks).is_multiple_of(every.max(1))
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
    fn many_learners_get_every_fourth_heartbeat_unless_heartbeats_are_slow() {
        let turns = |first: u64, options: &Options| {
            (first..first + 40).step_by(2).filter(|ticks| is_learner_heartbeat_due(*ticks, options)).count()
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
