//! The events of the simulation.

use crate::daemon::CallId;
use crate::intervention::Intervention;
use bytes::Bytes;
use raft::eraftpb::Message;
use std::time::Duration;

#[derive(Debug)]
pub enum SimEvent {
    /// A node has something to do.
    Wake(usize),
    Message {
        to: usize,
        from: usize,
        message: Box<Message>,
        left: Departure,
    },
    Request {
        to: usize,
        from: usize,
        request: Bytes,
        origin: RequestOrigin,
    },
    Reply {
        to: usize,
        from: usize,
        origin: RequestOrigin,
        reply: Option<Bytes>,
    },
    /// A node is no longer busy, and processes its inbox.
    Idle(usize),
    /// An entry of the schedule, by index.
    Scheduled(usize),
    /// The intervention of a trigger whose moment has come.
    Intervention(Box<Intervention>),
    FaultEnds(FaultEnd),
    /// Nodes without a leader announce their address.
    AddressHints,
    /// The nodes of clustered apps affect each other.
    Clusters,
    /// Operators resume their pending work.
    Operators,
}

/// Identifies a request for the daemon that sent it.
#[derive(Clone, Copy, Debug)]
pub struct RequestOrigin {
    pub call: CallId,
    pub number: u32,
    /// The run of the daemon that sent it.
    pub boot: u64,
}

/// When a message was sent, and in which run of the daemon.
#[derive(Clone, Copy, Debug)]
pub struct Departure {
    pub boot: u64,
    pub at: Duration,
}

#[derive(Clone, Debug)]
pub enum FaultEnd {
    StartDaemon(usize),
    PowerOn(usize),
    RestoreLinks {
        links: Vec<(usize, usize)>,
    },
    NormalLatency(usize),
    ReliableNetwork,
    AllFaults,
    FreeDisk(usize),
    FastDisk(usize),
    /// The release root can be written again.
    WritableRoot(usize),
    /// VMs can boot again.
    CanBoot(usize),
    CanFetch(usize),
}

pub(super) struct Due {
    pub(super) at: Duration,
    pub(super) sequence: u64,
    pub(super) event: SimEvent,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}
impl Eq for Due {}
impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}
