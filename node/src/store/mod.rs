//! A content-addressed store for release files: each file is named after the BLAKE3 digest of its content.
//!
//! Releases are stored file by file because two builds differ in few files, while their compressed archives share
//! nothing.
//!
//! Invariants:
//! - A file is complete, verified and fsynced before it is renamed to its digest.
//! - Files are immutable, so concurrent writers of the same digest do not interfere.
//! - A file is verified again before it is used. If it is corrupt, it is removed and fetched again.
//! - A failed or interrupted write leaves only a temporary file, which is removed at the next start.

pub mod fetch;
mod files;
pub(crate) mod key;
mod protocol;
pub mod server;
mod sharing;
mod sweep;
mod tree;

pub use files::Writer;
pub use protocol::{ReplyStream, RequestStream, StorePeers};
pub use sharing::SharedFiles;

use bytes::Bytes;
use files::Files;
pub use key::{StoreError, StoreKey, WrongContent};
use relupd_core::ids::Digest;
use relupd_release::manifest::Manifest;
use relupd_sys::durable::blocking;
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
    pub async fn require_free_space(&self, needed: u64) -> Result<(), StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.require_free_space(needed)).await
    }

    /// Reads and verifies a blob.
    pub async fn read(&self, digest: Digest) -> Result<Bytes, StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || files.read(StoreKey::Blob(digest))).await.map(Bytes::from)
    }

    /// The same for a caller that is already on a blocking thread.
    pub(crate) fn read_blocking(&self, digest: Digest) -> Result<Vec<u8>, StoreError> {
        self.files.read(StoreKey::Blob(digest))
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
        self.materialize_sharing(manifest, into, SharedFiles::default()).await
    }

    /// The same, with links to the files that another tree already has.
    pub async fn materialize_sharing(
        &self,
        manifest: Arc<Manifest>,
        into: PathBuf,
        shared: SharedFiles,
    ) -> Result<(), StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || tree::build(&files, &manifest, &into, shared)).await
    }

    async fn writer_of(&self, wanted: StoreKey, size: u64) -> Result<Writer, StoreError> {
        Writer::begin(&self.files, wanted, size).await
    }
}

fn parse(wanted: StoreKey, bytes: &[u8]) -> Result<Manifest, StoreError> {
    Manifest::parse(bytes).map_err(|source| StoreError::InvalidManifest { wanted, source })
}

#[cfg(test)]
mod tests;
