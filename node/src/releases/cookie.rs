//! Compares the cookies of two releases.

use super::{NodeReleases, RequestError};
use relupd_core::checks::cookie::{CookieFiles, Fingerprint};
use relupd_core::state::release::ReleaseId;
use relupd_release::manifest::{EntryKind, ManifestEntry};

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
        let old = self.cookie_fingerprint(from, &old).await?;
        let new = self.cookie_fingerprint(to, &new).await?;
        Ok(old != new)
    }

    async fn cookie_fingerprint(
        &self,
        release: &ReleaseId,
        files: &CookieFiles,
    ) -> Result<Fingerprint, RequestError> {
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
        Ok(files.fingerprint(&texts))
    }
}
