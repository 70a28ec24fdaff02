//! Finds out whether the cluster still has the files of a release. The catalog cannot tell, because it outlives the
//! files: a backup has none, and the nodes that had them may have been removed.

use super::NodeReleases;
use crate::store::fetch::{FetchError, PeerFailure, fetch_file, fetch_some};
use relupd_core::ids::NodeId;
use relupd_core::state::release::ReleaseId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    Available,
    /// Only a node that does not respond could have the files.
    Unreachable,
    /// Every node lacks a file.
    Lost,
}

impl NodeReleases {
    /// Does not ask silent nodes, so that a dead host costs no waiting.
    pub(crate) async fn availability(
        &self,
        release: &ReleaseId,
        is_silent: impl Fn(NodeId) -> bool + Send,
    ) -> Availability {
        let (silent, peers): (Vec<NodeId>, Vec<NodeId>) =
            self.others().into_iter().partition(|node| is_silent(*node));
        match self.fetch_sample(release, &peers).await {
            // A problem of this node's store says nothing about the release, and the next real fetch reports it.
            Ok(()) | Err(FetchError::Store(_)) => Availability::Available,
            Err(FetchError::Unavailable { asked, .. }) => {
                let all_lack_it = asked.iter().all(|(_, failure)| *failure == PeerFailure::NotFound);
                if all_lack_it && silent.is_empty() { Availability::Lost } else { Availability::Unreachable }
            }
        }
    }

    /// Fetches the manifest and the smallest missing file. A node that only planned a rollout has just the manifest.
    async fn fetch_sample(&self, release: &ReleaseId, peers: &[NodeId]) -> Result<(), FetchError> {
        let manifest = fetch_some(&self.store, &*self.peers, peers, release.manifest, |_| false).await?;
        let (missing, sizes) = (self.store.missing_of(&manifest).await?, manifest.contents());
        let smallest = missing.into_iter().min_by_key(|file| sizes[file]);
        let Some(file) = smallest else { return Ok(()) };
        fetch_file(&self.store, &*self.peers, peers, file, sizes[&file]).await
    }
}
