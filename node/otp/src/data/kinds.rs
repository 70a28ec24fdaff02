//! Recognizes the files of databases.

use relupd_core::storage::{DataFile, DataKind};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The second word of a DETS file (`dets_v9.erl`).
const DETS_MAGIC: &[u8] = &[0x00, 0xab, 0xcd, 0xef];

const SQLITE_MAGIC: &[u8] = b"SQLite format ";

/// SQLite keeps changes in these files next to a database.
const JOURNALS: [&str; 3] = ["-journal", "-shm", "-wal"];

/// The databases that have a directory, and the files that are always in it. The last are LevelDB and RocksDB.
const DIRECTORIES: [(DataKind, &[&str]); 3] = [
    (DataKind::Mnesia, &["schema.DAT"]),
    (DataKind::Raft, &["meta.dets", "names.dets"]),
    (DataKind::Database, &["CURRENT", "LOCK"]),
];

/// The database that the file at `path` belongs to, if any. Its content is read from `content`.
pub(super) fn database(path: &Path, content: &Path) -> Option<DataFile> {
    let directory = path.parent()?;
    let has_all = |names: &[&str]| names.iter().all(|name| directory.join(name).is_file());
    if let Some((kind, _)) = DIRECTORIES.into_iter().find(|(_, names)| has_all(names)) {
        return Some(DataFile { kind, path: directory.to_owned() });
    }
    // CubDB moves its data to a new file with each compaction.
    if path.extension().is_some_and(|extension| extension == "cub") {
        return Some(DataFile { kind: DataKind::Database, path: directory.to_owned() });
    }
    let mut start = [0; SQLITE_MAGIC.len()];
    File::open(content).and_then(|file| file.read_exact_at(&mut start, 0)).ok()?;
    let kind = match start {
        _ if start[4..].starts_with(DETS_MAGIC) => DataKind::Dets,
        _ if start == SQLITE_MAGIC => DataKind::Database,
        _ => return None,
    };
    Some(DataFile { kind, path: path.to_owned() })
}

/// The database whose journal has this name.
pub(super) fn owner_of_journal(path: &Path) -> Option<PathBuf> {
    let name = path.to_str()?;
    JOURNALS.iter().find_map(|ending| name.strip_suffix(ending)).map(PathBuf::from)
}
