//! Wraps the daemon's state machine to record every entry, outcome and snapshot for comparing replicas (S8, S12).

use crate::disk::SimulatedDisk;
use bytes::Bytes;
use relupd::cluster::Replicated;
use relupd_core::format::Format;
use relupd_core::ids::{Digest, NodeId};
use relupd_core::state::command::Entry;
use relupd_core::state::{ClusterState, Outcome};
use relupd_raft::stepped::SteppedMember;
use relupd_raft::{MachineError, StateMachine};
use relupd_sys::clock::monotonic;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::Mutex;

/// The daemon's own raft member, with a state machine that records what it does.
pub type SimMember = SteppedMember<RecordedMachine>;

/// Replicas are compared by their whole state at every 64th index.
pub const DIGEST_EVERY: u64 = 64;

/// An entry as one member applied it.
#[derive(Clone, Debug)]
pub struct RecordedEntry {
    pub index: u64,
    pub entry: Arc<Entry>,
    pub outcome: Outcome,
    /// The state after it, every [`DIGEST_EVERY`] entries.
    pub state: Option<Arc<ClusterState>>,
}

#[derive(Clone, Debug)]
pub enum MachineRecord {
    Applied(RecordedEntry),
    /// `index`: the newest entry in the snapshot, if known.
    Snapshot {
        index: Option<u64>,
        state: Digest,
    },
    /// A snapshot replaced the state. The digests of the snapshot and of the restored state must be equal.
    Restored {
        written: Digest,
        state: Digest,
    },
}

/// States shared by a thousand replicas. The first replica at an index applies the entry; the others reuse
/// the result. Runs with few nodes prove that all replicas would get the same result (S8).
#[derive(Clone, Debug)]
pub struct SharedStates(Arc<Mutex<History>>);

#[derive(Debug)]
struct History {
    genesis: (Bytes, Arc<ClusterState>),
    replicas: usize,
    /// By index, until every replica has applied it. Keeping them longer takes gigabytes.
    states: BTreeMap<u64, KeptState>,
    newest: (u64, Arc<ClusterState>),
    /// By index.
    snapshots: BTreeMap<u64, Bytes>,
    /// Wall time of each entry applied.
    times: Vec<Duration>,
}

#[derive(Debug)]
struct KeptState {
    state: Arc<ClusterState>,
    outcome: Outcome,
    applied_by: usize,
}

/// The result of an entry. `entry` is set for the replica that applied it first.
struct SharedStep {
    entry: Option<Entry>,
    state: Arc<ClusterState>,
    outcome: Outcome,
}

/// A replica that is further behind applies entries itself.
const STATES_KEPT: usize = 4096;

/// Replicas take snapshots at about the same indexes.
const SNAPSHOTS_KEPT: usize = 64;

impl SharedStates {
    pub fn new(state: Arc<ClusterState>, bytes: Bytes, replicas: usize) -> Self {
        let history = History {
            replicas,
            newest: (0, Arc::clone(&state)),
            genesis: (bytes, state),
            states: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            times: Vec::new(),
        };
        Self(Arc::new(Mutex::new(history)))
    }

    fn with<T>(&self, work: impl FnOnce(&mut History) -> T) -> T {
        work(&mut self.0.try_lock().expect("single-threaded, and no guard outlives a statement"))
    }

    pub fn newest(&self) -> Arc<ClusterState> {
        self.with(|history| Arc::clone(&history.newest.1))
    }

    pub fn apply_times(&self) -> Vec<Duration> {
        self.with(|history| history.times.clone())
    }

    fn restore(&self, snapshot: &[u8]) -> Option<Arc<ClusterState>> {
        self.with(|history| (history.genesis.0 == snapshot).then(|| Arc::clone(&history.genesis.1)))
    }

    fn snapshot(&self, index: u64, state: &ClusterState) -> Bytes {
        if index == 0 {
            // The index is unknown right after a snapshot was restored.
            return state.encode().into();
        }
        self.with(|history| {
            if history.snapshots.len() > SNAPSHOTS_KEPT {
                history.snapshots.pop_first();
            }
            history.snapshots.entry(index).or_insert_with(|| state.encode().into()).clone()
        })
    }

    fn apply(
        &self,
        index: u64,
        bytes: &[u8],
        before: &Arc<ClusterState>,
        reads: Format,
    ) -> Result<SharedStep, MachineError> {
        self.with(|history| {
            if let Some(kept) = history.states.get_mut(&index) {
                let step =
                    SharedStep { entry: None, state: Arc::clone(&kept.state), outcome: kept.outcome.clone() };
                kept.applied_by += 1;
                if kept.applied_by == history.replicas {
                    history.states.remove(&index);
                }
                return Ok(step);
            }
            let began = monotonic();
            let entry = Entry::decode(bytes, reads)?;
            let mut state = Arc::clone(before);
            let outcome = Arc::make_mut(&mut state).apply(&entry);
            history.times.push(monotonic().since(began));
            let is_new = index > history.newest.0;
            if is_new {
                history.newest = (index, Arc::clone(&state));
                let kept = KeptState { state: Arc::clone(&state), outcome: outcome.clone(), applied_by: 1 };
                history.states.insert(index, kept);
            }
            if history.states.len() > STATES_KEPT {
                history.states.pop_first();
            }
            Ok(SharedStep { entry: is_new.then_some(entry), state, outcome })
        })
    }
}

/// Entries and snapshots are decoded once for all replicas.
#[derive(Clone, Debug, Default)]
pub struct Decoded {
    /// By index.
    entries: Arc<Mutex<BTreeMap<u64, DecodedEntry>>>,
    snapshots: Arc<Mutex<BTreeMap<(Digest, Format), DecodedSnapshot>>>,
}

/// The state, and its digest.
type DecodedSnapshot = (ClusterState, Digest);

#[derive(Clone, Debug)]
struct DecodedEntry {
    bytes: Vec<u8>,
    reads: Format,
    entry: Arc<Entry>,
}

/// Replicas are rarely further apart.
const DECODED_KEPT: usize = 64;

impl Decoded {
    /// The first replica that needs a snapshot restores it.
    fn snapshot(
        &self,
        bytes: &[u8],
        written: Digest,
        reads: Format,
        replica: &mut Replicated,
    ) -> Result<DecodedSnapshot, MachineError> {
        let mut known = self.snapshots.try_lock().expect("single-threaded, and no guard outlives a call");
        if let Some(decoded) = known.get(&(written, reads)) {
            return Ok(decoded.clone());
        }
        replica.restore(bytes)?;
        let state = ClusterState::clone(&replica.view());
        let digest = state.digest();
        Ok(known.entry((written, reads)).or_insert((state, digest)).clone())
    }

    fn entry(&self, index: u64, bytes: &[u8], reads: Format) -> Result<Arc<Entry>, MachineError> {
        let mut known = self.entries.try_lock().expect("single-threaded, and no guard outlives a call");
        if let Some(decoded) = known.get(&index)
            && decoded.bytes == bytes
            && decoded.reads == reads
        {
            return Ok(Arc::clone(&decoded.entry));
        }
        let entry = Arc::new(Entry::decode(bytes, reads)?);
        known.insert(index, DecodedEntry { bytes: bytes.to_vec(), reads, entry: Arc::clone(&entry) });
        if known.len() > DECODED_KEPT {
            known.pop_first();
        }
        Ok(entry)
    }
}

pub struct RecordedMachine {
    inner: Inner,
    decoded: Decoded,
    /// The newest format that this daemon reads.
    reads: Format,
    /// The last applied entry; `None` before the first one, and after a snapshot was restored.
    newest: Option<u64>,
    records: Sender<MachineRecord>,
    disk: SimulatedDisk,
}

enum Inner {
    Own(Replicated),
    Shared { history: SharedStates, applied: u64, state: Arc<ClusterState> },
}

impl RecordedMachine {
    pub fn new(
        awaited: ClusterState,
        reads: Format,
        shared: Option<SharedStates>,
        decoded: Decoded,
        records: Sender<MachineRecord>,
        disk: SimulatedDisk,
    ) -> Self {
        let inner = match shared {
            Some(history) => Inner::Shared { history, applied: 0, state: Arc::new(awaited) },
            None => Inner::Own(Replicated::reading(awaited, reads)),
        };
        Self { inner, decoded, reads, newest: None, records, disk }
    }

    fn send(&self, record: MachineRecord) {
        // Fails only if the daemon was dropped during startup.
        let _ = self.records.send(record);
    }
}

impl StateMachine for RecordedMachine {
    type View = Arc<ClusterState>;
    type Outcome = Outcome;

    fn admit(from: NodeId, entry: &[u8]) -> Result<(), MachineError> {
        Replicated::admit(from, entry)
    }

    fn apply(&mut self, index: u64, bytes: &[u8]) -> Result<Outcome, MachineError> {
        self.disk.model().finish_through(index);
        let inner = match &mut self.inner {
            Inner::Shared { history, applied, state } => {
                let SharedStep { entry, state: after, outcome } =
                    history.apply(index, bytes, state, self.reads)?;
                (*applied, *state) = (index, Arc::clone(&after));
                if let Some(entry) = entry {
                    self.send(MachineRecord::Applied(RecordedEntry {
                        index,
                        entry: Arc::new(entry),
                        outcome: outcome.clone(),
                        state: Some(after),
                    }));
                }
                return Ok(outcome);
            }
            Inner::Own(inner) => inner,
        };
        let entry = self.decoded.entry(index, bytes, self.reads)?;
        let outcome = inner.apply_decoded(Arc::clone(&entry));
        let state = index.is_multiple_of(DIGEST_EVERY).then(|| inner.view());
        self.newest = Some(index);
        self.send(MachineRecord::Applied(RecordedEntry { index, entry, outcome: outcome.clone(), state }));
        Ok(outcome)
    }

    fn snapshot(&self) -> Bytes {
        match &self.inner {
            Inner::Own(inner) => {
                let bytes = inner.snapshot();
                self.send(MachineRecord::Snapshot { index: self.newest, state: Digest::of(&bytes) });
                bytes
            }
            Inner::Shared { history, applied, state } => history.snapshot(*applied, state),
        }
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        match &mut self.inner {
            Inner::Own(inner) => {
                let written = Digest::of(snapshot);
                let (restored, state) = self.decoded.snapshot(snapshot, written, self.reads, inner)?;
                *inner = Replicated::reading(restored, self.reads);
                self.newest = None;
                self.send(MachineRecord::Restored { written, state });
            }
            Inner::Shared { history, applied, state } => {
                *applied = 0;
                *state = match history.restore(snapshot) {
                    Some(genesis) => genesis,
                    None => Arc::new(ClusterState::decode(snapshot, self.reads)?),
                };
            }
        }
        Ok(())
    }

    fn view(&self) -> Arc<ClusterState> {
        match &self.inner {
            Inner::Own(inner) => inner.view(),
            Inner::Shared { state, .. } => Arc::clone(state),
        }
    }
}
