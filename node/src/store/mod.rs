//! Keeps the files of releases by content: each file's name is the BLAKE3 digest of what it contains.
//!
//! Invariants:
//! - A file was complete, verified and fsynced before it got its digest as name.
//! - Files are never changed. So several writers of the same digest do not disturb each other.
//! - A file is verified again before it is used. If it is damaged, it is removed and fetched again.
//! - A write that fails or is interrupted leaves only a temporary file, which the next start removes.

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

/// The store of this node. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    files: Arc<Files>,
}

impl Store {
    /// Opens the store in `root`. Creates missing directories, and removes what interrupted writes have left.
    /// Only one daemon may use a store.
    ///
    /// # Errors
    /// If the directories cannot be created, listed or cleaned.
    pub async fn open(root: PathBuf) -> Result<Self, StoreError> {
        let files = blocking(move || Files::open(root)).await?;
        Ok(Self { files: Arc::new(files) })
    }

    /// Whether the store has this blob.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub async fn has(&self, digest: Digest) -> Result<bool, StoreError> {
        Ok(self.missing(vec![digest]).await?.is_empty())
    }

    /// The blobs that the store does not have, each one once, in the same order.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub async fn missing(&self, digests: Vec<Digest>) -> Result<Vec<Digest>, StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.missing(digests)).await
    }

    /// Keeps a blob that is in memory. If the store already has it, that is no error.
    ///
    /// # Errors
    /// If the content does not match the digest, or if the disk refuses it. Nothing is kept then.
    pub async fn put(&self, digest: Digest, content: Bytes) -> Result<(), StoreError> {
        let size = u64::try_from(content.len()).expect("memory is smaller than 2^64");
        let mut writer = self.writer(digest, size).await?;
        writer.write(content).await?;
        writer.finish().await
    }

    /// Starts to write a blob piece by piece.
    ///
    /// # Errors
    /// If there is no room for `size` bytes, or if the disk refuses the file.
    pub async fn writer(&self, digest: Digest, size: u64) -> Result<Writer, StoreError> {
        Writer::begin(&self.files, StoreKey::Blob(digest), size).await
    }

    /// Checks that there is room for `needed` bytes.
    ///
    /// # Errors
    /// If there is not, or if the disk cannot be read.
    pub async fn expect_room(&self, needed: u64) -> Result<(), StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.expect_room(needed)).await
    }

    /// Reads and verifies a blob.
    ///
    /// # Errors
    /// If it is missing or damaged, or if it cannot be read.
    pub async fn read(&self, digest: Digest) -> Result<Bytes, StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.read(StoreKey::Blob(digest))).await.map(Bytes::from)
    }

    /// Makes a hard link to a blob, outside the store but on its file system. The blob is not verified: the
    /// caller has to copy it and verify the copy. Blocks.
    ///
    /// # Errors
    /// If the blob is missing, or if something else has the name.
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

    /// Checks a manifest and keeps it.
    ///
    /// # Errors
    /// If it is not valid, or if the disk refuses it.
    pub async fn put_manifest(&self, bytes: Bytes) -> Result<Manifest, StoreError> {
        let wanted = StoreKey::Manifest(Digest::of(&bytes));
        let manifest = parse(wanted, &bytes)?;
        let size = u64::try_from(bytes.len()).expect("memory is smaller than 2^64");
        let mut writer = self.writer_of(wanted, size).await?;
        writer.write(bytes).await?;
        writer.finish().await?;
        Ok(manifest)
    }

    /// Reads the manifest with this digest.
    ///
    /// # Errors
    /// If it is missing, damaged or not valid, or if it cannot be read.
    pub async fn manifest(&self, digest: Digest) -> Result<Manifest, StoreError> {
        let files = Arc::clone(&self.files);
        let wanted = StoreKey::Manifest(digest);
        blocking(move || parse(wanted, &files.read(wanted)?)).await
    }

    /// The contents of this release that are not in the store.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub async fn missing_of(&self, manifest: &Manifest) -> Result<Vec<Digest>, StoreError> {
        self.missing(manifest.contents().into_keys().collect()).await
    }

    /// Whether every file of this release is in the store.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub async fn is_complete(&self, manifest: &Manifest) -> Result<bool, StoreError> {
        Ok(self.missing_of(manifest).await?.is_empty())
    }

    /// Writes the files of a release into the directory `into`, verified and durable: once `into` exists, it
    /// is complete. If it exists already, it is replaced. The files are copies, so that no change to them
    /// reaches the store.
    ///
    /// # Errors
    /// If a file is missing or damaged, or if the disk refuses one. `into` is then unchanged, or gone.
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
    #[error("no room for {needed} bytes in {path}: free space on that file system, then try again")]
    NoSpace { path: PathBuf, needed: u64 },
    /// The received content is not what was announced. Nothing of it was kept.
    #[error("what came as {wanted} is {found}: it was changed or cut off on its way; send it again")]
    Mismatch { wanted: StoreKey, found: WrongContent },
    #[error("{0} is not in the store: fetch the release from a peer, or push it again")]
    Missing(StoreKey),
    /// The file on disk has changed since it was written. It was removed.
    #[error("{wanted} had rotted on disk in {path} and was removed: fetch it again, and check the disk")]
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
            Self::Digest(digest) => write!(f, "other content ({})", digest.short()),
            Self::MoreThan { announced } => write!(f, "longer than the announced {announced} bytes"),
            Self::Only { bytes, announced } => write!(f, "only {bytes} of the announced {announced} bytes"),
        }
    }
}

impl StoreError {
    /// Converts the error of a call on `path`. `needed` is the number of bytes that were to be written.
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
