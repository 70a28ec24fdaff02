//! A member's timing and limits.

use std::time::Duration;

/// Timing and sizes of one member. All members of a cluster must use the same timing.
#[derive(Clone, Debug)]
pub struct Options {
    /// Raft's unit of time. A member that was starved of CPU catches up by only a heartbeat interval and a tick, so on a
    /// busy machine elections are delayed instead of all firing at once.
    pub tick: Duration,
    /// Ticks without a leader before an election. The first voter waits one tick longer, and the first tick may fire
    /// immediately, so a lost leader is replaced after 600 to 700 ms, or 200 ms later if that voter's log is behind.
    pub election_ticks: usize,
    /// Ticks between heartbeats: 2 x 100 ms = 200 ms. A heartbeat may be 400 ms late, or one lost and the next 200 ms
    /// late, before a follower starts an election. Apart from gossip, ticks and heartbeats are most of an idle daemon's
    /// work. Three ticks of 50 ms would leave the same margin, but cost twice the ticks and a third more heartbeats.
    pub heartbeat_ticks: usize,
    /// Applied entries between snapshots. At roughly 500 bytes per entry, that is about 1 MB of log.
    pub snapshot_every: u64,
    /// Entries retained before a snapshot, so that a member can catch up from the log after a short outage.
    pub keep_entries: u64,
    /// How long a proposal tries to reach a leader and waits for its outcome.
    pub propose_timeout: Duration,
    /// How long a linearizable read waits for a quorum.
    pub read_timeout: Duration,
    /// A snapshot that is not acknowledged within this time is sent again.
    pub snapshot_retry: Duration,
    /// How long a leader waits for a successor during shutdown.
    pub handover_timeout: Duration,
    /// How long a commit notice is delayed in the hope that it can piggyback on the next entry.
    pub notice_delay: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            election_ticks: 6,
            heartbeat_ticks: 2,
            snapshot_every: 2048,
            keep_entries: 512,
            propose_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            snapshot_retry: Duration::from_secs(10),
            handover_timeout: Duration::from_secs(2),
            notice_delay: Duration::from_millis(2),
        }
    }
}

impl Options {
    /// The time without a leader after which a member may start an election.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.tick.saturating_mul(u32::try_from(self.election_ticks).unwrap_or(u32::MAX))
    }
}
