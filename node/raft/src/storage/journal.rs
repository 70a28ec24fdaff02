//! The state file's journal. It holds append-only batches, and makes each durable by writing a single block, where a
//! redb transaction would write about seven pages. Its size is fixed, so a sync never writes file system metadata.
//!
//! A downgrade must work even after a crash, so a host that may go back to 0.1.0 uses no journal. While one is in use, the
//! database is flagged, and a daemon that does not know the journal refuses it.
//!
//! Invariants: a record is valid only under the key stored in the state file, and only at the offset where it was
//! written; no write touches a block of an earlier record, so a torn write cannot damage acknowledged data.

use super::records::{Batch, encode};
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// A torn write never damages data outside the block being written.
const BLOCK: usize = 4096;

/// Room for 256 small batches.
const SIZE: usize = 256 * BLOCK;

/// A record is its checksum, the length of its content in four bytes, and the content.
const CHECKSUM: usize = 16;
const HEADER: usize = CHECKSUM + 4;

#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    key: u64,
    /// Where the next record goes.
    end: usize,
}

/// The content of a record on disk.
#[derive(prost::Message)]
struct Encoded {
    #[prost(uint64, optional, tag = 1)]
    drop_after: Option<u64>,
    #[prost(bytes, repeated, tag = 2)]
    entries: Vec<Vec<u8>>,
    #[prost(bytes, optional, tag = 3)]
    hard_state: Option<Vec<u8>>,
}

/// A batch that was read from the journal.
#[derive(Debug)]
pub(super) struct Record {
    drop_after: Option<u64>,
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
}

impl Record {
    fn decode(content: &[u8]) -> io::Result<Self> {
        let Encoded { drop_after, entries, hard_state } = prost::Message::decode(content)?;
        let entries = entries.iter().map(|entry| Entry::parse_from_bytes(entry)).collect::<Result<_, _>>()?;
        let hard_state = hard_state.as_deref().map(HardState::parse_from_bytes).transpose()?;
        Ok(Self { drop_after, entries, hard_state })
    }

    pub(super) fn batch(&self) -> Batch<'_> {
        let Self { drop_after, entries, hard_state } = self;
        Batch { drop_after: *drop_after, entries, hard_state: hard_state.as_ref(), ..Batch::default() }
    }
}

impl Journal {
    pub(super) fn path_for(state_file: &Path) -> PathBuf {
        state_file.with_extension("journal")
    }

    /// Opens the file with a new key, which logically empties it. The old records stay readable with the old key until
    /// the first append.
    pub(super) fn begin(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        if file.metadata()?.len() != SIZE as u64 {
            // Block by block, because the kernel would cache one large write in large pages, and write those back
            // whole.
            (0..SIZE as u64).step_by(BLOCK).try_for_each(|at| file.write_all_at(&[0; BLOCK], at))?;
            file.set_len(SIZE as u64)?;
            file.sync_all()?;
        }
        Ok(Self { file, key: rand::random(), end: 0 })
    }

    pub(super) const fn key(&self) -> u64 {
        self.key
    }

    /// Writes and syncs a batch. Returns false without writing if the batch is not append-only or does not fit.
    pub(super) fn append(&mut self, batch: &Batch<'_>) -> io::Result<bool> {
        let Batch { marker: None, snapshot: None, truncate: None, drop_after, entries, hard_state } = *batch
        else {
            return Ok(false);
        };
        let (entries, hard_state) = (entries.iter().map(encode).collect(), hard_state.map(encode));
        let content = prost::Message::encode_to_vec(&Encoded { drop_after, entries, hard_state });
        let size = (HEADER + content.len()).next_multiple_of(BLOCK);
        if size > SIZE - self.end {
            return Ok(false);
        }
        let length = u32::try_from(content.len()).expect("it fits into the journal").to_be_bytes();
        let mut record = [&checksum(self.key, self.end, &content)[..], &length, &content].concat();
        record.resize(size, 0);
        self.file.write_all_at(&record, self.end as u64)?;
        self.file.sync_data()?;
        self.end += size;
        Ok(true)
    }

    /// Returns the appended records. All of them were acknowledged, so not even the last one may be missing.
    pub(super) fn records(&self, path: &Path) -> io::Result<Vec<Record>> {
        let (records, end) = read(path, self.key)?;
        if end == self.end { Ok(records) } else { Err(damaged(end)) }
    }
}

/// Returns the records that an earlier run appended with this key, and their end offset. A last record torn by a crash
/// is skipped. A bad record followed by a good one cannot be a torn write, so it is an error.
pub(super) fn read(path: &Path, key: u64) -> io::Result<(Vec<Record>, usize)> {
    let bytes = std::fs::read(path)?;
    if bytes.len() != SIZE {
        return Err(damaged(bytes.len()));
    }
    let (mut records, mut end) = (Vec::new(), 0);
    while let Some(content) = content_at(&bytes, key, end) {
        records.push(Record::decode(content)?);
        end += (HEADER + content.len()).next_multiple_of(BLOCK);
    }
    let has_more = (end..SIZE).step_by(BLOCK).any(|at| content_at(&bytes, key, at).is_some());
    if has_more { Err(damaged(end)) } else { Ok((records, end)) }
}

fn content_at(journal: &[u8], key: u64, at: usize) -> Option<&[u8]> {
    let (sum, rest) = journal.get(at..)?.split_first_chunk::<CHECKSUM>()?;
    let (length, rest) = rest.split_first_chunk()?;
    let content = rest.get(..u32::from_be_bytes(*length) as usize)?;
    (*sum == checksum(key, at, content)).then_some(content)
}

fn checksum(key: u64, at: usize, content: &[u8]) -> [u8; CHECKSUM] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&key.to_be_bytes()).update(&(at as u64).to_be_bytes()).update(content);
    let mut sum = [0; CHECKSUM];
    hasher.finalize_xof().fill(&mut sum);
    sum
}

fn damaged(at: usize) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("missing or corrupt data at byte {at}"))
}
