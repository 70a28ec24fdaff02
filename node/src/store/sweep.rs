//! Garbage collection. Only files that are known to be unused are deleted, because this node may hold the only copy of
//! anything else.

use super::files::Files;
use super::key::{StoreError, StoreKey};
use super::{Store, parse};
use relupd_core::ids::Digest;
use relupd_core::state::release::ReleaseId;
use relupd_release::manifest::Manifest;
use relupd_sys::durable::blocking;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;

/// The first bytes of every Debian package.
const PACKAGE: &[u8] = b"!<arch>\ndebian-binary";

impl Store {
    /// Deletes the manifests of removed releases and the blobs that only they reference, except those that `is_spared`
    /// selects. After an error, the next sweep picks up where this one stopped.
    ///
    /// Does not read the `skipped` manifests, which must be of removed releases. Returns the other removed ones.
    pub async fn sweep(
        &self,
        skipped: BTreeSet<Digest>,
        is_removed: impl Fn(&Manifest) -> bool + Send + 'static,
        is_spared: impl Fn(StoreKey) -> bool + Send + 'static,
    ) -> Result<Vec<ReleaseId>, StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || {
            let mut needed = BTreeSet::new();
            let mut blobs = BTreeSet::new();
            let mut removed = Vec::new();
            for key in
                files.list(StoreKey::Manifest)?.into_iter().filter(|key| !skipped.contains(&key.digest()))
            {
                let manifest = parse(key, &files.read(key)?)?;
                if is_removed(&manifest) {
                    blobs.extend(blobs_of(&manifest));
                    removed.push(ReleaseId {
                        name: manifest.name().clone(),
                        version: manifest.version().clone(),
                        manifest: key.digest(),
                    });
                } else {
                    needed.extend(blobs_of(&manifest));
                }
            }
            // Delete manifests last, because the next sweep needs them to find their blobs.
            let manifests = removed.iter().map(|release| StoreKey::Manifest(release.manifest));
            let surplus = blobs.difference(&needed).copied().chain(manifests);
            surplus.filter(|key| !is_spared(*key)).try_for_each(|key| files.delete(key))?;
            Ok(removed)
        })
        .await
    }

    /// Deletes all relupd packages except this one. The installer keeps its own package for rollback.
    pub async fn keep_only_package(&self, kept: Digest) -> Result<(), StoreError> {
        let files = Arc::clone(&self.files);
        blocking(move || {
            let mut others = files.list(StoreKey::Blob)?;
            others.remove(&StoreKey::Blob(kept));
            for key in files.list(StoreKey::Manifest)? {
                for blob in blobs_of(&parse(key, &files.read(key)?)?) {
                    others.remove(&blob);
                }
            }
            others.into_iter().filter(|key| is_package(&files, *key)).try_for_each(|key| files.delete(key))
        })
        .await
    }
}

fn blobs_of(manifest: &Manifest) -> impl Iterator<Item = StoreKey> {
    manifest.contents().into_keys().map(StoreKey::Blob)
}

fn is_package(files: &Files, key: StoreKey) -> bool {
    let mut head = [0; PACKAGE.len()];
    File::open(files.path(key)).and_then(|mut file| file.read_exact(&mut head)).is_ok() && head == PACKAGE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn deletes_older_packages_but_not_the_files_of_an_unfinished_push() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().to_owned()).await.unwrap();
        let contents = [
            [PACKAGE, b"old"].concat(),
            [PACKAGE, b"new"].concat(),
            b"FOR1 a module of some length".to_vec(),
        ];
        let digests = contents.each_ref().map(|content| Digest::of(content));
        for (digest, content) in digests.into_iter().zip(contents) {
            store.put(digest, content.into()).await.unwrap();
        }
        store.keep_only_package(digests[1]).await.unwrap();
        assert_eq!(store.missing(digests.into()).await.unwrap(), [digests[0]]);
    }
}
