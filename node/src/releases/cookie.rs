//! Reads the files that set a release's cookie and node name.

use super::{NodeReleases, RequestError};
use relupd_core::checks::cookie::CookieFiles;
use relupd_core::state::release::ReleaseId;
use relupd_release::manifest::{EntryKind, ManifestEntry};
use std::time::Duration;

/// The only copy of a release may be on a dead host.
const FETCH_TIMEOUT: Duration = Duration::from_secs(6);

impl NodeReleases {
    /// Fetches only the manifests, and the start files if they may set different cookies.
    pub(crate) async fn cookies_differ(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
    ) -> Result<bool, RequestError> {
        let old = CookieFiles::of(&self.partly_fetched(from, |_| false).await?);
        let new = CookieFiles::of(&self.partly_fetched(to, |_| false).await?);
        if old == new {
            return Ok(false);
        }
        let old = old.fingerprint(&self.texts_of(from, &old).await?);
        let new = new.fingerprint(&self.texts_of(to, &new).await?);
        Ok(old != new)
    }

    /// The contents of the release's `vm.args` and `env.sh`. `None` if no host provides them in time.
    pub(crate) async fn start_texts(&self, release: &ReleaseId) -> Option<Vec<String>> {
        let read = async {
            self.texts_of(release, &CookieFiles::of(&self.partly_fetched(release, |_| false).await?)).await
        };
        tokio::time::timeout(FETCH_TIMEOUT, read).await.ok()?.ok()
    }

    async fn texts_of(&self, release: &ReleaseId, files: &CookieFiles) -> Result<Vec<String>, RequestError> {
        let is_start_file = |entry: &ManifestEntry| match &entry.kind {
            EntryKind::File { digest, .. } => files.start_files.contains(digest),
            EntryKind::Symlink { .. } | EntryKind::Directory => false,
        };
        self.partly_fetched(release, is_start_file).await?;
        let mut texts = Vec::new();
        for digest in &files.start_files {
            let content = self.store.read(*digest).await?;
            texts.push(String::from_utf8_lossy(&content).into_owned());
        }
        Ok(texts)
    }
}
