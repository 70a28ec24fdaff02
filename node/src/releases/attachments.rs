//! Stores and reads what is kept beside a release: its build information, and derived relups.
//!
//! An attachment is one JSON file in a manifest that carries the release's name and version. It is therefore fetched
//! like a release, and deleted together with its release.

use super::{NodeReleases, RequestError};
use bytes::Bytes;
use relupd_analysis::BuildInfo;
use relupd_core::chain;
use relupd_core::ids::Digest;
use relupd_core::state::release::ReleaseId;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, Mode};
use serde::Serialize;
use serde::de::DeserializeOwned;

const PATH: &str = "attachment.json";

impl NodeReleases {
    /// Returns the digest to record in the state. Call [`Self::registered`] once it is recorded.
    pub(crate) async fn store_attachment(
        &self,
        release: &ReleaseId,
        attachment: &(impl Serialize + Sync),
    ) -> Result<Digest, RequestError> {
        let content = Bytes::from(serde_json::to_vec(attachment).map_err(internal)?);
        let digest = Digest::of(&content);
        let kind = EntryKind::File { mode: Mode::from_bits(0o644), size: content.len() as u64, digest };
        let file = ManifestEntry { path: PATH.parse().map_err(internal)?, kind };
        // Every manifest has a `.rel` file.
        let of_release = self.partly_fetched(release, |_| false).await?;
        let identity = [of_release.entry(&of_release.rel_path()), of_release.label()];
        let entries = identity.into_iter().flatten().cloned().chain([file]).collect();
        let manifest =
            Manifest::new(release.name.clone(), release.version.clone(), entries).map_err(internal)?;
        self.hold(&manifest).await;
        self.put(digest, content).await?;
        Ok(self.store.put_manifest(manifest.to_bytes().into()).await?.digest())
    }

    /// Fetches the attachment if this node does not have it.
    pub(super) async fn attachment<T: DeserializeOwned>(
        &self,
        release: &ReleaseId,
        manifest: Digest,
    ) -> Result<T, RequestError> {
        let id = ReleaseId { manifest, ..release.clone() };
        let manifest = self.partly_fetched(&id, |entry| entry.path.as_str() == PATH).await?;
        let content = self.content_of(&manifest, PATH).await?.unwrap_or_default();
        serde_json::from_slice(&content).map_err(internal)
    }

    /// Empty if there is none. Without it an analysis is only more cautious, so an unreachable one counts as empty too.
    pub(crate) async fn build_info(&self, release: &ReleaseId) -> BuildInfo {
        let state = self.cluster.state();
        let record = state.release(&release.name, &release.version).ok();
        let Some(manifest) = record.and_then(|record| record.attachments.build) else {
            return BuildInfo::default();
        };
        self.attachment(release, manifest).await.unwrap_or_else(|error| {
            tracing::warn!(%release, error = chain(&error), "cannot read the release's build information");
            BuildInfo::default()
        })
    }
}

fn internal(source: impl std::error::Error) -> RequestError {
    RequestError::internal("process a release's attachment", &source)
}
