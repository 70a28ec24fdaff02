//! Stores the ledger on disk: one small file per app, replaced atomically. The file is a BLAKE3 digest followed by the
//! CBOR that it covers.

use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::ids::{AppName, Generation};
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const FORMAT: u16 = 1;

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum LedgerError {
    #[error("cannot {what} ledger {path} (the app was not changed)")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "ledger {path} is unreadable ({reason}); it was saved as {kept}, and earlier orders will not be retried"
    )]
    Unreadable { path: PathBuf, reason: Unreadable, kept: PathBuf },
    #[error("writing ledger {path} was interrupted (the app was not changed)")]
    Interrupted { path: PathBuf },
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u16,
    entry: LedgerEntry,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub enum Unreadable {
    #[error("only {0} bytes")]
    Short(usize),
    #[error("checksum mismatch")]
    Checksum,
    #[error("{0}")]
    Content(String),
    #[error("it has format {0}, but this daemon supports {FORMAT}")]
    Format(u16),
}

/// The ledger file of one app.
#[derive(Clone, Debug)]
pub struct LedgerFile {
    folder: PathBuf,
    path: PathBuf,
}

impl LedgerFile {
    /// The ledger of `app` in the daemon's state directory.
    #[must_use]
    pub fn new(state: &Path, app: &AppName) -> Self {
        let folder = state.join("ledger");
        let path = folder.join(format!("{app}.cbor"));
        Self { folder, path }
    }

    /// Reads the ledger. An unreadable one is never reset silently: it is saved under another name, and reported with
    /// the result. Its replacement records that orders up to `newest` may have been started.
    ///
    /// On a file system error, the caller must leave the app alone.
    pub fn load(
        &self,
        newest: Option<Generation>,
    ) -> Result<(LedgerEntry, Option<LedgerError>), LedgerError> {
        let bytes = durable::if_found(fs::read(&self.path)).map_err(|source| self.io("read", source))?;
        let Some(bytes) = bytes else { return Ok((LedgerEntry::default(), None)) };
        match recover(&bytes, newest) {
            (entry, None) => Ok((entry, None)),
            (entry, Some(reason)) => {
                let kept = self.free_name();
                fs::copy(&self.path, &kept).map_err(|source| self.io("back up", source))?;
                self.store(&entry)?;
                Ok((entry, Some(LedgerError::Unreadable { path: self.path.clone(), reason, kept })))
            }
        }
    }

    /// Writes the ledger durably. If this fails, the effect must not be started.
    pub fn store(&self, entry: &LedgerEntry) -> Result<(), LedgerError> {
        let bytes = encode(entry).map_err(|source| self.io("encode", source))?;
        fs::create_dir_all(&self.folder).map_err(|source| self.io("create a directory for", source))?;
        durable::replace(&self.path, &bytes, 0o600).map_err(|source| self.io("write", source))
    }

    /// Runs [`Self::store`] on a blocking thread.
    pub async fn store_async(&self, entry: LedgerEntry) -> Result<(), LedgerError> {
        let file = self.clone();
        let written = tokio::task::spawn_blocking(move || file.store(&entry)).await;
        written.unwrap_or_else(|_| Err(LedgerError::Interrupted { path: self.path.clone() }))
    }

    fn io(&self, what: &'static str, source: io::Error) -> LedgerError {
        LedgerError::Io { what, path: self.path.clone(), source }
    }

    fn free_name(&self) -> PathBuf {
        let mut number = 1_u32;
        loop {
            let name = self.path.with_extension(format!("unreadable-{number}"));
            if !name.exists() {
                return name;
            }
            number += 1;
        }
    }
}

/// Decodes a ledger. If it is unreadable, returns the reason and an entry which records that orders up to `newest` may
/// have been started.
#[must_use]
pub fn recover(bytes: &[u8], newest: Option<Generation>) -> (LedgerEntry, Option<Unreadable>) {
    match decode(bytes) {
        Ok(entry) => (entry, None),
        Err(reason) => (LedgerEntry { lost_up_to: newest, ..LedgerEntry::default() }, Some(reason)),
    }
}

/// Encodes a ledger. CBOR can represent every entry, so this does not fail in practice.
pub fn encode(entry: &LedgerEntry) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    let stored = Stored { format: FORMAT, entry: entry.clone() };
    ciborium::into_writer(&stored, &mut body).map_err(|error| io::Error::other(error.to_string()))?;
    let mut bytes = blake3::hash(&body).as_bytes().to_vec();
    bytes.extend_from_slice(&body);
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> Result<LedgerEntry, Unreadable> {
    let (sum, body) = bytes.split_at_checked(blake3::OUT_LEN).ok_or(Unreadable::Short(bytes.len()))?;
    if blake3::hash(body).as_bytes() != sum {
        return Err(Unreadable::Checksum);
    }
    let stored: Stored =
        ciborium::from_reader(body).map_err(|error| Unreadable::Content(error.to_string()))?;
    if stored.format == FORMAT { Ok(stored.entry) } else { Err(Unreadable::Format(stored.format)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(folder: &Path) -> LedgerFile {
        LedgerFile::new(folder, &"shop".parse().unwrap())
    }

    #[test]
    fn a_stored_ledger_is_loaded() {
        let folder = tempfile::tempdir().unwrap();
        let entry = LedgerEntry { repaired: 3, ..LedgerEntry::default() };
        file(folder.path()).store(&entry).unwrap();
        let (loaded, problem) = file(folder.path()).load(None).unwrap();
        assert_eq!(loaded, entry);
        assert!(problem.is_none());
    }

    #[test]
    fn an_unreadable_ledger_is_reported_saved_and_never_silently_reset() {
        let folder = tempfile::tempdir().unwrap();
        let file = file(folder.path());
        file.store(&LedgerEntry::default()).unwrap();
        let mut bytes = fs::read(&file.path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file.path, &bytes).unwrap();

        let (entry, problem) = file.load(Some(Generation(7))).unwrap();
        let Some(LedgerError::Unreadable { kept, .. }) = problem else { panic!("{problem:?}") };
        assert_eq!(fs::read(kept).unwrap(), bytes);
        assert!(entry.lost(Generation(7)) && !entry.lost(Generation(8)));

        let (again, problem) = file.load(None).unwrap();
        assert_eq!(again, entry, "the loss is remembered");
        assert!(problem.is_none());
    }
}
