//! A content-addressed store for release files: each file is named after the BLAKE3 digest of its content.
//!
//! Invariants:
//! - A file is complete, verified and fsynced before it is renamed to its digest.
//! - Files are immutable, so concurrent writers of the same digest do not interfere.
//! - A file is verified again before it is used. If it is corrupt, it is removed and fetched again.
//! - A failed or interrupted write leaves only a temporary file, which is removed at the next start.

mod fetch;
mod files;
mod protocol;
mod sweep;
mod tree;

pub use fetch::{FetchError, PeerFailure, fetch, fetch_file, fetch_some};
pub use files::Writer;
pub use protocol::{ReplyStream, RequestStream, StorePeers, StoreServeError, StoreServer};

use crate::durable::blocking;
use bytes::Bytes;
use files::Files;
use relupd_core::ids::Digest;
use relupd_release::manifest::{Manifest, ManifestError};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// This node's store. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    files: Arc<Files>,
}

impl Store {
    /// Opens the store in `root`, creates missing directories and cleans up after interrupted writes. Only one daemon
    /// may use a store.
    pub async fn open(root: PathBuf) -> Result<Self, StoreError> {
        let files = blocking(move || Files::open(root)).await?;
        Ok(Self { files: Arc::new(files) })
    }

    pub async fn has(&self, digest: Digest) -> Result<bool, StoreError> {
        Ok(self.missing(vec![digest]).await?.is_empty())
    }

    /// Returns the blobs that the store does not have, in the given order and without duplicates.
    pub async fn missing(&self, digests: Vec<Digest>) -> Result<Vec<Digest>, StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.missing(digests)).await
    }

    /// Stores a blob from memory. Storing an existing blob is not an error. Nothing is stored if the content does not
    /// match the digest or the write fails.
    pub async fn put(&self, digest: Digest, content: Bytes) -> Result<(), StoreError> {
        let size = u64::try_from(content.len()).expect("memory is smaller than 2^64");
        let mut writer = self.writer(digest, size).await?;
        writer.write(content).await?;
        writer.finish().await
    }

    /// Starts writing a blob in chunks. Fails if fewer than `size` bytes are free.
    pub async fn writer(&self, digest: Digest, size: u64) -> Result<Writer, StoreError> {
        Writer::begin(&self.files, StoreKey::Blob(digest), size).await
    }

    /// Checks that `needed` bytes are free.
    pub async fn expect_room(&self, needed: u64) -> Result<(), StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.expect_room(needed)).await
    }

    /// Reads and verifies a blob.
    pub async fn read(&self, digest: Digest) -> Result<Bytes, StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.read(StoreKey::Blob(digest))).await.map(Bytes::from)
    }

    /// Creates a hard link to a blob, outside the store but on the same file system. `to` must not exist. The blob is
    /// not verified: the caller must copy it and verify the copy. Blocks.
    pub fn link(&self, digest: Digest, to: &Path) -> Result<(), StoreError> {
        let from = self.files.path(StoreKey::Blob(digest));
        std::fs::hard_link(&from, to).map_err(StoreError::io("link", &from, 0))
    }

    /// Opens a file and returns its size. The content is not verified: the receiver does that.
    async fn file(&self, wanted: StoreKey) -> Result<Option<(tokio::fs::File, u64)>, StoreError> {
        let files = Arc::clone(&self.files);
        let found = blocking(move || files.find(wanted)).await?;
        Ok(found.map(|(file, size)| (tokio::fs::File::from_std(file), size)))
    }

    /// Validates and stores a manifest.
    pub async fn put_manifest(&self, bytes: Bytes) -> Result<Manifest, StoreError> {
        let wanted = StoreKey::Manifest(Digest::of(&bytes));
        let manifest = parse(wanted, &bytes)?;
        let size = u64::try_from(bytes.len()).expect("memory is smaller than 2^64");
        let mut writer = self.writer_of(wanted, size).await?;
        writer.write(bytes).await?;
        writer.finish().await?;
        Ok(manifest)
    }

    /// Reads, verifies and parses the manifest with this digest.
    pub async fn manifest(&self, digest: Digest) -> Result<Manifest, StoreError> {
        let files = Arc::clone(&self.files);
        let wanted = StoreKey::Manifest(digest);
        blocking(move || parse(wanted, &files.read(wanted)?)).await
    }

    /// Returns the blobs of this release that are not in the store.
    pub async fn missing_of(&self, manifest: &Manifest) -> Result<Vec<Digest>, StoreError> {
        self.missing(manifest.contents().into_keys().collect()).await
    }

    /// Whether every file of this release is in the store.
    pub async fn is_complete(&self, manifest: &Manifest) -> Result<bool, StoreError> {
        Ok(self.missing_of(manifest).await?.is_empty())
    }

    /// Writes a release's files into the directory `into`, verified and synced: once `into` exists, it is complete. An
    /// existing directory is replaced; after an error it is either unchanged or gone. The files are copies, so changing
    /// them does not affect the store.
    pub async fn materialize(&self, manifest: Arc<Manifest>, into: PathBuf) -> Result<(), StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || tree::build(&files, &manifest, &into)).await
    }

    async fn writer_of(&self, wanted: StoreKey, size: u64) -> Result<Writer, StoreError> {
        Writer::begin(&self.files, wanted, size).await
    }
}

fn parse(wanted: StoreKey, bytes: &[u8]) -> Result<Manifest, StoreError> {
    Manifest::parse(bytes).map_err(|source| StoreError::InvalidManifest { wanted, source })
}

/// Identifies a file in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StoreKey {
    /// The manifest of a release.
    Manifest(Digest),
    /// The content of a release's file.
    Blob(Digest),
}

impl StoreKey {
    /// The digest that the content must have.
    #[must_use]
    pub const fn digest(self) -> Digest {
        match self {
            Self::Manifest(digest) | Self::Blob(digest) => digest,
        }
    }
}

impl fmt::Display for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest(digest) => write!(f, "manifest {}", digest.short()),
            Self::Blob(digest) => write!(f, "blob {}", digest.short()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("not enough space for {needed} bytes in {path}; hint: free disk space there, then try again")]
    NoSpace { path: PathBuf, needed: u64 },
    /// The received content is not what was announced. None of it was stored.
    #[error("{wanted} was corrupted or truncated in transit: received {found}; hint: send it again")]
    Mismatch { wanted: StoreKey, found: WrongContent },
    #[error("{0} is not in the store; hint: fetch the release from a peer, or push it again")]
    Missing(StoreKey),
    /// The file on disk has changed since it was written. It was removed.
    #[error("{wanted} at {path} was corrupt and has been removed; hint: fetch it again, and check the disk")]
    Rotted { wanted: StoreKey, path: PathBuf },
    /// The content has the right digest, but is not a manifest.
    #[error("{wanted} is not valid")]
    InvalidManifest {
        wanted: StoreKey,
        #[source]
        source: ManifestError,
    },
    #[error("cannot {what} {path}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// How received content differs from what was announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongContent {
    Digest(Digest),
    MoreThan { announced: u64 },
    Only { bytes: u64, announced: u64 },
}

impl fmt::Display for WrongContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest(digest) => write!(f, "different content ({})", digest.short()),
            Self::MoreThan { announced } => write!(f, "more than the announced {announced} bytes"),
            Self::Only { bytes, announced } => write!(f, "only {bytes} of the announced {announced} bytes"),
        }
    }
}

impl StoreError {
    /// Converts an I/O error on `path`. `needed` is the size of the attempted write.
    fn io(what: &'static str, path: &Path, needed: u64) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { path, needed },
            _ => Self::Io { what, path, source },
        }
    }
}

#[cfg(test)]
mod tests;
