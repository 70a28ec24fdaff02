//! The context that a daemon's components share during one step.

use super::calls::{Caller, Calls};
use super::host_tasks::HostTasks;
use super::output::{CallId, DaemonOutput};
use crate::clock::Clock;
use crate::coverage::{Coverage, Named};
use crate::host::SimulatedApp;
use crate::machine::SimMember;
use crate::random::Random;
use crate::trace::{Trace, WallTimes};
use jiff::Timestamp;
use relupd::agent::ledger_file;
use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::ids::{AppName, CommandId, Digest, NodeId};
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Command, Entry};
use relupd_sys::clock::Monotonic;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The defaults of `relupd_raft::Options`.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
pub const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// When this daemon last had contact with a leader that had proved its quorum. Mirrors `QuorumContact`.
#[derive(Clone, Copy, Debug)]
pub struct LastContact {
    pub last: Monotonic,
}

impl LastContact {
    pub fn proved(&mut self, at: Monotonic) {
        self.last = self.last.max(at);
    }

    pub fn age(&self, now: Monotonic) -> Duration {
        now.since(self.last)
    }
}

/// A node's files, except for raft's state file. They survive a daemon restart.
#[derive(Debug, Default)]
pub struct NodeFiles {
    /// As encoded on disk.
    pub ledgers: BTreeMap<AppName, Vec<u8>>,
    pub tasks: HostTasks,
    /// Digests of the manifests whose files are in the local store.
    pub fetched: BTreeSet<Digest>,
    /// Writes fail.
    pub full: bool,
    /// Fetching a release fails.
    pub cannot_fetch: bool,
    /// Added to the time of each write.
    pub fsync: Duration,
}

pub struct Context<'a> {
    pub me: NodeId,
    pub place: usize,
    /// True time.
    pub at: Duration,
    /// The same moment on the daemon's clock.
    pub now: Monotonic,
    pub clock: &'a Clock,
    pub wall_ms: i64,
    pub host_boot: &'a String,
    pub apps: &'a mut BTreeMap<AppName, SimulatedApp>,
    pub ledgers: &'a mut BTreeMap<AppName, Vec<u8>>,
    pub tasks: &'a mut HostTasks,
    pub fetched: &'a mut BTreeSet<Digest>,
    pub disk_full: bool,
    pub cannot_fetch: bool,
    pub ledger_fsync: Duration,
    /// No other daemon can be reached.
    pub is_isolated: bool,
    pub calls: &'a mut Calls,
    pub member: &'a mut SimMember,
    pub contact: &'a mut LastContact,
    pub random: &'a mut Random,
    pub outputs: &'a mut Vec<DaemonOutput>,
    pub coverage: &'a mut Coverage,
    pub wall_times: &'a mut WallTimes,
    /// The newest index applied on any node.
    pub newest: u64,
    pub trace: &'a mut Trace,
}

impl Context<'_> {
    pub fn app(&self, app: &AppName) -> Option<&SimulatedApp> {
        self.apps.get(app)
    }

    pub fn log(&mut self, text: impl FnOnce() -> String) {
        self.trace.log(self.at, self.place, text);
    }

    pub fn wall(&self) -> Timestamp {
        Timestamp::from_millisecond(self.wall_ms).unwrap_or(Timestamp::UNIX_EPOCH)
    }

    /// Counts an agent's task for coverage.
    pub fn count<T: Named>(&mut self, task: &T) {
        self.coverage.reach(task);
        self.trace.mix(number(task.name()));
    }

    /// Proposes as this node's agent.
    pub fn propose(&mut self, caller: Caller, command: Command) -> CallId {
        self.propose_as(caller, Actor::Agent(self.me), command)
    }

    pub fn propose_as(&mut self, caller: Caller, actor: Actor, command: Command) -> CallId {
        let random = u128::from(self.random.next_u64()) << 64 | u128::from(self.random.next_u64());
        let millis = u64::try_from(self.wall_ms).unwrap_or_default();
        let id = CommandId::from_parts(millis, random);
        let state = self.member.view();
        let entry = Entry { id, actor, at: self.wall(), command };
        self.calls.propose(caller, id, entry.encode(state.format).into(), self.now, PROPOSE_TIMEOUT)
    }

    pub fn read(&mut self, caller: Caller) -> CallId {
        self.calls.read(caller, self.member, self.now, READ_TIMEOUT, self.newest)
    }

    /// Returns whether the ledger was written.
    pub fn write_ledger(&mut self, app: &AppName, entry: &LedgerEntry) -> bool {
        if self.disk_full {
            return false;
        }
        let Ok(bytes) = ledger_file::encode(entry) else { return false };
        self.ledgers.insert(app.clone(), bytes);
        true
    }

    /// How long it takes to write and sync one of the daemon's files.
    pub fn fsync(&mut self) -> Duration {
        self.ledger_fsync + Duration::from_micros(self.random.between(200, 4000))
    }

    pub fn fetch_time(&mut self) -> Duration {
        Duration::from_millis(self.random.between(20, 800))
    }

    pub fn can_fetch(&mut self) -> bool {
        !self.is_isolated && !self.disk_full && !self.cannot_fetch
    }
}

fn number(name: &str) -> u64 {
    name.bytes().fold(7, |sum: u64, byte| sum.wrapping_mul(31) ^ u64::from(byte))
}
