//! A simulated raft state file. Commits are atomic, as with redb; `tests/disk.rs` compares the two. A commit is durable
//! once its duration has passed. If the daemon dies before that, it may or may not survive. The disk can also be slow
//! or full, or fail right before or after a commit becomes durable.

use raft::eraftpb::{Entry, HardState, Snapshot};
use relupd_raft::{Batch, Content, Disk, Owner, StorageError, Truncated};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

/// Content and behaviour of the disk. It outlives the raft member that writes to it.
#[derive(Debug, Default)]
pub struct DiskModel {
    content: Option<Content>,
    /// Commits that the member made, oldest first, which may not have reached the disk yet.
    pending: VecDeque<Commit>,
    /// What has been acknowledged to the member as durable.
    persisted: Persisted,
    /// True time at which the member was last run.
    pub step_began: Duration,
    /// Duration of one commit.
    pub fsync: Duration,
    /// Time used by commits since this field was last reset.
    pub spent: Duration,
    /// Writes fail.
    pub full: bool,
    /// A commit at which the daemon will crash.
    pub crash: Option<Crash>,
    /// How long the crashed daemon stays down.
    pub stays_down: Duration,
}

/// A crash during a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Crash {
    /// The number of commits before the crash.
    pub after: u64,
    /// Whether the interrupted commit reaches the disk.
    pub durable: bool,
    /// How long the daemon stays down.
    pub down: Duration,
}

/// The last index, term and vote on disk, according to completed commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Persisted {
    pub last: u64,
    pub term: u64,
    pub vote: u64,
}

/// The raft member's access to the disk.
#[derive(Clone, Debug, Default)]
pub struct SimulatedDisk {
    model: Arc<Mutex<DiskModel>>,
}

impl SimulatedDisk {
    /// The simulation has one thread, so the lock is always free.
    pub fn model(&self) -> MutexGuard<'_, DiskModel> {
        self.model.try_lock().expect("a simulation is single-threaded, and no guard outlives a statement")
    }
}

/// A batch that is being written.
#[derive(Debug)]
struct Commit {
    began: Duration,
    ends: Duration,
    marker: Option<Owner>,
    snapshot: Option<Snapshot>,
    hard_state: Option<HardState>,
    drop_after: Option<u64>,
    truncate: Option<Truncated>,
    entries: Vec<Entry>,
}

impl Commit {
    fn of(batch: &Batch<'_>, began: Duration, ends: Duration) -> Self {
        Self {
            began,
            ends,
            marker: batch.marker,
            snapshot: batch.snapshot.cloned(),
            hard_state: batch.hard_state.cloned(),
            drop_after: batch.drop_after,
            truncate: batch.truncate,
            entries: batch.entries.to_vec(),
        }
    }

    fn write_to(self, slot: &mut Option<Content>) {
        let Some(owner) = self.marker.or(slot.as_ref().map(|content| content.owner)) else { return };
        let content = slot.get_or_insert_with(|| Content {
            owner,
            hard_state: Default::default(),
            snapshot: Default::default(),
            truncated: Default::default(),
            entries: Vec::new(),
        });
        if let Some(snapshot) = self.snapshot {
            content.snapshot = snapshot;
        }
        if let Some(hard_state) = self.hard_state {
            content.hard_state = hard_state;
        }
        if let Some(last) = self.drop_after {
            let kept = content.entries.partition_point(|entry| entry.index <= last);
            content.entries.truncate(kept);
        }
        if let Some(truncated) = self.truncate {
            content.truncated = truncated;
            let kept = content.entries.partition_point(|entry| entry.index <= truncated.index);
            content.entries.drain(..kept);
        }
        if let Some(first) = self.entries.first() {
            // redb keeps old entries that follow the new ones, unless `drop_after` removes them.
            let follows = content.entries.last().is_none_or(|last| last.index < first.index);
            assert!(follows, "entry {} replaces others, but later ones were not dropped", first.index);
            content.entries.extend(self.entries);
        }
    }
}

impl Persisted {
    fn update(&mut self, commit: &Commit) {
        if let Some(last) = commit.drop_after {
            self.last = self.last.min(last);
        }
        if let Some(truncated) = commit.truncate {
            self.last = self.last.max(truncated.index);
        }
        if let Some(last) = commit.entries.last() {
            self.last = last.index;
        }
        if let Some(hard_state) = &commit.hard_state {
            (self.term, self.vote) = (hard_state.term, hard_state.vote);
        }
    }
}

impl DiskModel {
    /// The disk time used so far, and what has been acknowledged as durable.
    pub fn persisted(&self) -> (Duration, Persisted) {
        (self.spent, self.persisted)
    }

    /// Crashes the member at this time. The commit in progress may reach the disk; later ones do not.
    pub fn crash_at(&mut self, now: Duration, mut is_written: impl FnMut() -> bool) {
        while let Some(commit) = self.pending.pop_front() {
            let is_over = commit.ends <= now;
            if !is_over && (commit.began > now || !is_written()) {
                break;
            }
            commit.write_to(&mut self.content);
            if !is_over {
                break;
            }
        }
        self.pending.clear();
        self.crash = None;
        self.spent = Duration::ZERO;
    }

    /// Completes the commits up to the one that wrote this entry. A member's step takes no virtual time, so an entry
    /// that it writes and then applies is visible at once, and must survive a crash during the write.
    pub fn finish_through(&mut self, index: u64) {
        let wrote = |commit: &Commit| commit.entries.iter().any(|entry| entry.index == index);
        let Some(last) = self.pending.iter().rposition(wrote) else { return };
        for commit in self.pending.drain(..=last) {
            commit.write_to(&mut self.content);
        }
    }

    /// Completes every commit that has returned.
    fn finish_pending(&mut self) {
        for commit in self.pending.drain(..) {
            commit.write_to(&mut self.content);
        }
    }

    fn write(&mut self, batch: &Batch<'_>) {
        let ends = self.step_began + self.spent;
        let began = ends.saturating_sub(self.fsync);
        while self.pending.front().is_some_and(|earlier| earlier.ends <= self.step_began) {
            let earlier = self.pending.pop_front();
            earlier.into_iter().for_each(|commit| commit.write_to(&mut self.content));
        }
        let commit = Commit::of(batch, began, ends);
        self.persisted.update(&commit);
        self.pending.push_back(commit);
    }
}

impl Disk for SimulatedDisk {
    fn path(&self) -> &Path {
        Path::new("<simulated disk>")
    }

    /// Called after a daemon restart, to read what the previous run wrote.
    fn load(&self) -> Result<Option<Content>, StorageError> {
        let mut guard = self.model();
        let model = &mut *guard;
        model.finish_pending();
        if let Some(content) = &model.content {
            model.persisted = Persisted {
                last: content.entries.last().map_or(content.truncated.index, |last| last.index),
                term: content.hard_state.term,
                vote: content.hard_state.vote,
            };
        }
        Ok(model.content.clone())
    }

    fn commit(&mut self, batch: &Batch<'_>) -> Result<(), StorageError> {
        let mut guard = self.model();
        let model = &mut *guard;
        model.spent += model.fsync;
        if model.full {
            model.finish_pending();
            return Err(failed(io::ErrorKind::StorageFull));
        }
        match &mut model.crash {
            None => model.write(batch),
            Some(Crash { after, .. }) if *after > 0 => {
                *after -= 1;
                model.write(batch);
            }
            Some(Crash { durable, down, .. }) => {
                model.stays_down = *down;
                if *durable {
                    model.write(batch);
                }
                model.crash = None;
                model.finish_pending();
                return Err(failed(io::ErrorKind::Interrupted));
            }
        }
        Ok(())
    }
}

fn failed(kind: io::ErrorKind) -> StorageError {
    let source = Box::new(redb::Error::Io(io::Error::from(kind)));
    StorageError::Write { path: PathBuf::from("<simulated disk>"), source }
}
