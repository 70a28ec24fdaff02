//! The network between daemons: it delays, duplicates, reorders and loses messages, requests and replies.

use crate::intervention::MessageFaults;
use crate::random::Random;
use raft::eraftpb::{Message, MessageType};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A link is identified by the indexes of its sender and receiver.
#[derive(Debug)]
pub struct Network {
    pub message_faults: MessageFaults,
    /// Links that transmit nothing, in this direction.
    cut: BTreeSet<(usize, usize)>,
    /// Added to the latency of all messages from and to these hosts.
    slow: BTreeMap<usize, Duration>,
    /// The next snapshot to these hosts is lost.
    lost_snapshots: BTreeSet<usize>,
    random: Random,
}

impl Network {
    pub fn new(random: Random) -> Self {
        Self {
            message_faults: MessageFaults::default(),
            cut: BTreeSet::new(),
            slow: BTreeMap::new(),
            lost_snapshots: BTreeSet::new(),
            random,
        }
    }

    /// Cuts only this direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    pub fn restore(&mut self, from: usize, to: usize) {
        self.cut.remove(&(from, to));
    }

    pub fn slow_down(&mut self, host: usize, by: Duration) {
        self.slow.insert(host, by);
    }

    pub fn speed_up(&mut self, host: usize) {
        self.slow.remove(&host);
    }

    /// The next snapshot to each of this many hosts is lost.
    pub fn lose_snapshots(&mut self, hosts: usize) {
        self.lost_snapshots = (0..hosts).collect();
    }

    /// Whether the message is a snapshot that is lost. The next one to the same host gets through.
    pub(super) fn loses_snapshot(&mut self, to: usize, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgSnapshot && self.lost_snapshots.remove(&to)
    }

    pub fn end_faults(&mut self) {
        self.message_faults = MessageFaults::default();
        self.cut.clear();
        self.slow.clear();
        self.lost_snapshots.clear();
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// The latency of each copy of a message; none if it is lost.
    pub fn send(&mut self, from: usize, to: usize) -> [Option<Duration>; 2] {
        if !self.reaches(from, to) || self.random.chance(self.message_faults.loss) {
            return [None, None];
        }
        let first = self.latency(from, to);
        let second = self.random.chance(self.message_faults.duplication).then(|| self.latency(from, to));
        [Some(first), second]
    }

    fn latency(&mut self, from: usize, to: usize) -> Duration {
        let base = Duration::from_micros(self.random.between(150, 600));
        let slow = [from, to].iter().filter_map(|host| self.slow.get(host)).sum::<Duration>();
        let reordered = if self.random.chance(self.message_faults.reordering) {
            let longest = u64::try_from(self.message_faults.delay.as_micros()).unwrap_or(u64::MAX);
            Duration::from_micros(self.random.below(longest))
        } else {
            Duration::ZERO
        };
        base + slow + reordered
    }
}
