//! When a member has to tick, and when it gives up on its leader.

use super::RaftMember;
use super::pacing::LEARNERS_HEARTBEAT;
use crate::error::MemberError;
use crate::machine::StateMachine;
use raft::StateRole;
use relupd_sys::clock::Monotonic;
use std::time::Duration;

impl<S: StateMachine> RaftMember<S> {
    pub(super) fn take_turn_in_election(&mut self) {
        let raft = &mut self.raft.raft;
        if raft.state == StateRole::Follower && raft.leader_id != raft::INVALID_ID {
            let (ticks, voters) = (self.options.election_ticks, self.membership.get_voters());
            let timeout = staggered_timeout(ticks, voters, raft.id, raft.leader_id);
            raft.set_randomized_election_timeout(timeout);
        }
    }

    /// A voter gives up on its leader by starting an election, but in raft-rs a learner keeps its leader forever. Only
    /// a node without a leader announces its address, so a learner that has moved would never be found.
    pub(super) fn forget_silent_leader(&mut self, now: Monotonic) {
        if now >= self.leader_expires() && !self.raft.raft.promotable() && !self.is_leader() {
            self.raft.raft.leader_id = raft::INVALID_ID;
        }
    }

    /// When a learner gives up on its leader, unless a message from it arrives first.
    pub(crate) fn leader_expires(&self) -> Monotonic {
        self.leader_heard + 2 * (LEARNERS_HEARTBEAT + self.options.election_timeout())
    }

    /// Whether ticks can be deferred until the next input or until the leader expires. This is true of a learner that
    /// knows its leader and has nothing to retry or write.
    pub(crate) fn is_resting(&self) -> bool {
        let raft = &self.raft.raft;
        let is_led = !raft.promotable() && raft.leader_id != raft::INVALID_ID;
        let is_done = self.reads.unanswered().next().is_none() && !self.raft.store().has_newer_commit();
        is_led && is_done && self.stop.is_none()
    }

    /// Runs the deferred ticks. They expire the lease of a silent leader, which matters because a learner may receive a
    /// vote request before it learns that it was promoted.
    pub(crate) fn wake(&mut self, rested: Duration, now: Monotonic) -> Result<(), MemberError> {
        let missed =
            rested.min(self.options.election_timeout()).as_nanos() / self.options.tick.as_nanos().max(1);
        (0..missed).try_for_each(|_| self.tick(now))
    }

    /// How many ticks would do nothing but count, so that they can run together with the next one. Waking up is most
    /// of an idle member's work.
    pub(crate) fn deferrable_ticks(&self) -> u32 {
        let (raft, heartbeat) = (&self.raft.raft, self.options.heartbeat_ticks);
        let is_busy =
            self.stop.is_some() || self.reads.unanswered().next().is_some() || self.pacing.is_active();
        let ticks = match raft.state {
            _ if is_busy || raft.leader_id == raft::INVALID_ID => 0,
            StateRole::Leader => heartbeat.saturating_sub(raft.heartbeat_elapsed() + 1),
            // Until the next heartbeat is late.
            _ => heartbeat.saturating_sub(raft.election_elapsed),
        };
        u32::try_from(ticks).unwrap_or(0)
    }
}

/// The election timeout, in ticks, of the voter `me` while it follows `leader`. With random timeouts, two voters sometimes
/// split the vote, and the cluster waits for a second election. So they take turns in the order of their ids. Raft's
/// range has room for three turns, and further voters share the last. If the first election fails anyway, raft's random
/// timeouts apply again.
fn staggered_timeout(election_ticks: usize, voters: &[u64], me: u64, leader: u64) -> usize {
    let rank = voters.iter().filter(|voter| **voter < me && **voter != leader).count();
    // Members tick at different moments. So the first one waits an extra tick, until the others have also given up on
    // the leader, and two ticks between turns guarantee at least one.
    let step = (election_ticks / 3).max(2);
    (election_ticks + 1 + rank * step).min(2 * election_ticks - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_followers_take_turns_within_the_range_that_raft_allows() {
        let turns = |ticks, leader| {
            let followers = [3, 1, 5, 2, 4].into_iter().filter(|voter| *voter != leader);
            let mut turns =
                Vec::from_iter(followers.map(|me| staggered_timeout(ticks, &[3, 1, 5, 2, 4], me, leader)));
            turns.sort_unstable();
            turns
        };
        for leader in 1..=5 {
            assert_eq!(turns(6, leader), [7, 9, 11, 11]);
        }
        assert_eq!(turns(3, 1), [4, 5, 5, 5]);
        assert_eq!(turns(50, 1), [51, 67, 83, 99]);
    }
}
