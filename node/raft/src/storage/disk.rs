//! The record-level interface to the state file, and its redb implementation. The simulator supplies its own.
//!
//! redb stores the log, hard state and snapshot in one database. Every batch is one synced transaction, so the three
//! are always consistent after a crash. While a journal is in use, append-only batches go there instead. The next
//! transaction merges them into the database and, in the same sync, gives the journal a new key.

use super::journal::{self, Journal, Record};
use super::records::{Batch, Content, Disk, Owner, Truncated, encode};
use crate::error::StorageError;
use protobuf::Message as _;
use raft::eraftpb::Entry;
use redb::ReadableDatabase as _;
use redb::ReadableTable as _;
use redb::{Database, ReadTransaction, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

const MARKER: &str = "marker";
const HARD_STATE: &str = "hard_state";
const SNAPSHOT: &str = "snapshot";
const TRUNCATED: &str = "truncated";

/// redb's page cache. Reads come from memory, so the cache serves writes only.
const CACHE_BYTES: usize = 512 << 10;

/// The file formats. A file with any other number is refused.
const STANDALONE: u32 = 1;
const WITH_JOURNAL: u32 = 2;

#[derive(Debug, Serialize, Deserialize)]
struct Marker {
    format: u32,
    owner: Owner,
    /// The key of the journal's records. The file is not complete without them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    journal: Option<u64>,
}

#[derive(Debug)]
pub struct RedbDisk {
    path: PathBuf,
    database: Database,
    /// Includes the owner, which is stored in the same record as the journal's key.
    journal: Option<(Owner, Journal)>,
    /// False for a test backend.
    has_directory: bool,
}

impl RedbDisk {
    /// Opens or creates the file, and replays any journal left by a crash.
    pub(super) fn open(path: &Path) -> Result<Self, StorageError> {
        let failed = |source| StorageError::Open { path: path.to_owned(), source: Box::new(source) };
        let is_new = !path.exists();
        let database = Database::builder().set_cache_size(CACHE_BYTES).create(path).map_err(failed)?;
        let disk = Self { path: path.to_owned(), database, journal: None, has_directory: true };
        if is_new {
            disk.sync_directory()?;
        }
        if let Some(Marker { owner, journal: Some(key), format: _ }) = disk.marker()? {
            let left =
                journal::read(&Journal::path_for(path), key).map_err(|error| disk.journal_error(error))?;
            disk.write(&left.0, &Batch { marker: Some(owner), ..Batch::default() }, None)?;
        }
        Ok(disk)
    }

    /// Syncing a file does not make its directory entry durable.
    fn sync_directory(&self) -> Result<(), StorageError> {
        let directory = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))
            .and_then(|directory| directory.sync_all())
            .map_err(|source| StorageError::SyncDirectory { path: self.path.clone(), source })
    }

    /// Uses the test's own backend, which may fail.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_backend(backend: impl redb::StorageBackend) -> Result<Self, StorageError> {
        let path = PathBuf::from("<test backend>");
        let database = Database::builder()
            .create_with_backend(backend)
            .map_err(|source| StorageError::Open { path: path.clone(), source: Box::new(source) })?;
        Ok(Self { path, database, journal: None, has_directory: false })
    }

    /// Writes the journal's records and then the batch in one transaction. `key` is stored in the batch's marker.
    fn write(&self, records: &[Record], batch: &Batch<'_>, key: Option<u64>) -> Result<(), StorageError> {
        let write = || {
            let transaction = self.database.begin_write()?;
            let earlier: Vec<_> = records.iter().map(Record::batch).collect();
            write_meta(&transaction, earlier.iter().chain([batch]), key)?;
            write_log(&transaction, earlier.iter().chain([batch]))?;
            Ok(transaction.commit()?)
        };
        write().map_err(|source| self.write_error(source))
    }

    /// Moves the journal's records into the database, followed by the batch. Continues with an empty journal or none.
    fn checkpoint(&mut self, owner: Owner, batch: &Batch<'_>, reopen: bool) -> Result<(), StorageError> {
        let path = Journal::path_for(&self.path);
        let records = self.journal.as_ref().map(|(_, journal)| journal.records(&path)).transpose();
        let records = records.map_err(|error| self.journal_error(error))?.unwrap_or_default();
        let next = reopen.then(|| Journal::begin(&path)).transpose();
        let next = next.map_err(|error| self.write_error(error.into()))?;
        if self.journal.is_none() {
            self.sync_directory()?;
        }
        self.write(&records, &Batch { marker: Some(owner), ..*batch }, next.as_ref().map(Journal::key))?;
        self.journal = next.map(|journal| (owner, journal));
        Ok(())
    }

    fn marker(&self) -> Result<Option<Marker>, StorageError> {
        let transaction = self.database.begin_read().map_err(|error| self.read_error(error.into()))?;
        let Some(bytes) = self.meta(&transaction, MARKER)? else { return Ok(None) };
        let marker: Marker = ciborium::from_reader(&bytes[..])
            .map_err(|error| self.damaged(format!("invalid marker: {error}")))?;
        match marker.format {
            STANDALONE | WITH_JOURNAL => Ok(Some(marker)),
            found => Err(StorageError::Format { path: self.path.clone(), found, known: WITH_JOURNAL }),
        }
    }

    fn meta(&self, transaction: &ReadTransaction, key: &str) -> Result<Option<Vec<u8>>, StorageError> {
        let table = match transaction.open_table(META) {
            Ok(table) => table,
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            Err(error) => return Err(self.read_error(error.into())),
        };
        let value = table.get(key).map_err(|error| self.read_error(error.into()))?;
        Ok(value.map(|value| value.value().to_vec()))
    }

    fn message<M: protobuf::Message>(
        &self,
        transaction: &ReadTransaction,
        key: &str,
    ) -> Result<M, StorageError> {
        let Some(bytes) = self.meta(transaction, key)? else { return Ok(M::new()) };
        M::parse_from_bytes(&bytes).map_err(|error| self.damaged(format!("invalid {key}: {error}")))
    }

    fn entries(&self, transaction: &ReadTransaction, after: u64) -> Result<Vec<Entry>, StorageError> {
        let table = match transaction.open_table(LOG) {
            Ok(table) => table,
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
            Err(error) => return Err(self.read_error(error.into())),
        };
        let mut entries = Vec::new();
        for row in table.iter().map_err(|error| self.read_error(error.into()))? {
            let (key, value) = row.map_err(|error| self.read_error(error.into()))?;
            let expected = after + entries.len() as u64 + 1;
            let entry = Entry::parse_from_bytes(value.value())
                .map_err(|error| self.damaged(format!("invalid log entry {expected}: {error}")))?;
            if key.value() != expected || entry.index != expected {
                return Err(self.damaged(format!("expected log entry {expected}, found {}", key.value())));
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn read_error(&self, source: redb::Error) -> StorageError {
        StorageError::Read { path: self.path.clone(), source: Box::new(source) }
    }

    fn write_error(&self, source: redb::Error) -> StorageError {
        StorageError::Write { path: self.path.clone(), source: Box::new(source) }
    }

    fn journal_error(&self, error: io::Error) -> StorageError {
        if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) {
            self.damaged(format!("journal {}: {error}", Journal::path_for(&self.path).display()))
        } else {
            self.read_error(error.into())
        }
    }

    fn damaged(&self, what: String) -> StorageError {
        StorageError::Damaged { path: self.path.clone(), what }
    }
}

impl Disk for RedbDisk {
    fn path(&self) -> &Path {
        &self.path
    }

    fn load(&self) -> Result<Option<Content>, StorageError> {
        assert!(self.journal.is_none(), "the file is loaded before a journal is used");
        let Some(marker) = self.marker()? else { return Ok(None) };
        let transaction = self.database.begin_read().map_err(|error| self.read_error(error.into()))?;
        let truncated = match self.meta(&transaction, TRUNCATED)? {
            Some(bytes) => {
                Truncated::decode(&bytes).ok_or_else(|| self.damaged("invalid log start".into()))?
            }
            None => Truncated::default(),
        };
        Ok(Some(Content {
            owner: marker.owner,
            hard_state: self.message(&transaction, HARD_STATE)?,
            snapshot: self.message(&transaction, SNAPSHOT)?,
            truncated,
            entries: self.entries(&transaction, truncated.index)?,
        }))
    }

    fn commit(&mut self, batch: &Batch<'_>) -> Result<(), StorageError> {
        let Some((owner, journal)) = &mut self.journal else { return self.write(&[], batch, None) };
        let owner = *owner;
        match journal.append(batch) {
            Ok(true) => Ok(()),
            Ok(false) => self.checkpoint(owner, batch, true),
            Err(error) => Err(self.write_error(error.into())),
        }
    }

    fn use_journal(&mut self, is_used: bool) -> Result<(), StorageError> {
        if is_used == self.journal.is_some() || !self.has_directory {
            return Ok(());
        }
        let marker = self.marker()?.ok_or_else(|| StorageError::Empty { path: self.path.clone() })?;
        self.checkpoint(marker.owner, &Batch::default(), is_used)
    }
}

fn write_meta<'a>(
    transaction: &WriteTransaction,
    batches: impl Iterator<Item = &'a Batch<'a>>,
    journal: Option<u64>,
) -> Result<(), redb::Error> {
    let mut meta = transaction.open_table(META)?;
    let mut hard_state = None;
    for batch in batches {
        if let Some(owner) = batch.marker {
            let format = if journal.is_some() { WITH_JOURNAL } else { STANDALONE };
            let mut bytes = Vec::new();
            ciborium::into_writer(&Marker { format, owner, journal }, &mut bytes)
                .expect("writing plain ids to memory cannot fail");
            meta.insert(MARKER, &bytes[..])?;
        }
        if let Some(snapshot) = batch.snapshot {
            meta.insert(SNAPSHOT, &encode(snapshot)[..])?;
        }
        if let Some(truncated) = batch.truncate {
            meta.insert(TRUNCATED, &truncated.encode()[..])?;
        }
        hard_state = batch.hard_state.or(hard_state);
    }
    if let Some(hard_state) = hard_state {
        meta.insert(HARD_STATE, &encode(hard_state)[..])?;
    }
    Ok(())
}

fn write_log<'a>(
    transaction: &WriteTransaction,
    batches: impl Iterator<Item = &'a Batch<'a>>,
) -> Result<(), redb::Error> {
    let mut log = transaction.open_table(LOG)?;
    for batch in batches {
        if let Some(last) = batch.drop_after {
            log.retain_in(last + 1.., |_, _| false)?;
        }
        if let Some(truncated) = batch.truncate {
            log.retain_in(..=truncated.index, |_, _| false)?;
        }
        for entry in batch.entries {
            log.insert(entry.index, &encode(entry)[..])?;
        }
    }
    Ok(())
}
