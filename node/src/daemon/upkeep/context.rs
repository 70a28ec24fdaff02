//! What all maintenance tasks share.

use super::identity::OwnIdentity;
use crate::apps::open::OpenDrivers;
use crate::apps::settings::NodeSettings;
use crate::cluster::Cluster;
use crate::cluster::signer::CertificateSigner;
use relupd_core::chain;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_raft::ProposeError;
use std::sync::Arc;
use std::time::Duration;

/// Time passes and voters change while the state stays the same.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);

/// The delay after a proposal fails for lack of a quorum.
pub(super) const RETRY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Upkeep {
    pub(crate) cluster: Cluster,
    pub(crate) signer: CertificateSigner,
    pub(crate) identity: Arc<OwnIdentity>,
    pub(crate) node: NodeSettings,
    pub(crate) open: OpenDrivers,
}

impl Upkeep {
    pub(super) fn leads(&self) -> bool {
        self.cluster.leadership().borrow().is_self
    }

    pub(super) async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        match self.cluster.propose(Actor::Agent(self.cluster.me()), command).await? {
            // The state has changed, so the caller runs again.
            Ok(_) | Err(Rejection::KeysChanged) => {}
            Err(rejection) => {
                tracing::warn!(rejection = chain(&rejection), "the cluster rejected an update from this node")
            }
        }
        Ok(())
    }
}
