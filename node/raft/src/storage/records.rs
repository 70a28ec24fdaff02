//! The records of the state file, and the interface that writes them.

use crate::error::StorageError;
use raft::eraftpb::{Entry, HardState, Snapshot};
use relupd_core::ids::{ClusterId, NodeId, RaftId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// The owner of a state file. It is written in the first transaction and checked on every start. Otherwise a copied or
/// restored directory could vote twice under one raft id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub raft: RaftId,
}

/// Position of the last entry that was removed from the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Truncated {
    pub index: u64,
    pub term: u64,
}

/// What one transaction writes.
#[derive(Debug, Default)]
pub struct Batch<'a> {
    /// Set in the first transaction only.
    pub marker: Option<Owner>,
    pub snapshot: Option<&'a Snapshot>,
    /// Entries after this index are removed before new ones are appended.
    pub drop_after: Option<u64>,
    /// New entries. They replace any with the same index.
    pub entries: &'a [Entry],
    pub hard_state: Option<&'a HardState>,
    /// Entries up to this position are removed.
    pub truncate: Option<Truncated>,
}

/// Everything in the file.
#[derive(Clone, Debug, PartialEq)]
pub struct Content {
    pub owner: Owner,
    pub hard_state: HardState,
    /// Has index 0 if there is none.
    pub snapshot: Snapshot,
    pub truncated: Truncated,
    /// Contiguous. The first one follows `truncated`.
    pub entries: Vec<Entry>,
}

/// A state file. A batch is on disk when `commit` returns, and is atomic across a crash.
pub trait Disk: fmt::Debug + Send {
    /// For error messages.
    fn path(&self) -> &Path;

    /// Returns `None` if the file has no owner yet.
    fn load(&self) -> Result<Option<Content>, StorageError>;

    /// Writes a batch and syncs it. After an error the content of the file is unknown.
    fn commit(&mut self, batch: &Batch<'_>) -> Result<(), StorageError>;

    /// Enables or disables the journal, if this disk has one. While it is enabled, an older relupd cannot open the
    /// file.
    fn use_journal(&mut self, _is_used: bool) -> Result<(), StorageError> {
        Ok(())
    }
}

impl Truncated {
    pub(super) fn encode(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.index.to_be_bytes());
        bytes[8..].copy_from_slice(&self.term.to_be_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (index, term) = bytes.split_first_chunk()?;
        Some(Self { index: u64::from_be_bytes(*index), term: u64::from_be_bytes(term.try_into().ok()?) })
    }
}

pub(super) fn encode(message: &impl protobuf::Message) -> Vec<u8> {
    message.write_to_bytes().expect("raft's messages have no required fields that could be missing")
}
