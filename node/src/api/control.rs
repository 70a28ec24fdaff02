//! The API's view of the daemon: the handles of the running member, and the few things that only the daemon
//! itself can do.

use crate::cluster::{CertificateSigner, Cluster, SecretKeeper};
use crate::history::EventHistory;
use crate::inquiry::Inquiries;
use crate::membership::GossipView;
use crate::preflight::PreflightPeers;
use crate::releases::NodeReleases;
use crate::upgrade::{UpgradeClient, Upgrades};
use async_trait::async_trait;
use bytes::Bytes;
use relupd_core::ids::{ClusterId, NodeId};
use relupd_core::rollout::reconciler::Waits;
use relupd_core::state::command::Actor;
use relupd_core::state::rejection::Rejection;
use std::collections::BTreeSet;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The parts of a running member that the services use.
pub struct MemberHandles {
    pub cluster: Cluster,
    pub signer: CertificateSigner,
    pub secrets: SecretKeeper,
    pub releases: Arc<NodeReleases>,
    /// Upgrades of relupd on this host.
    pub upgrades: Arc<Upgrades>,
    /// The same on other hosts.
    pub upgrade_peers: UpgradeClient,
    pub preflight_peers: Arc<dyn PreflightPeers>,
    pub history: EventHistory,
    /// The output of apps, on every host.
    pub inquiries: Inquiries,
    pub gossip: watch::Receiver<Arc<GossipView>>,
    /// Why rollouts do not go on. Empty unless this node leads.
    pub waits: watch::Receiver<Waits>,
}

/// The daemon, as far as the API needs it beside the running member.
#[async_trait]
pub trait ControlPlane: Send + Sync + 'static {
    /// This node's id. It is chosen at the first start, before there is a cluster.
    fn me(&self) -> NodeId;

    /// The name under which this host joins a cluster.
    fn host_name(&self) -> String;

    /// The running member; `None` outside a cluster.
    fn member(&self) -> Option<Arc<MemberHandles>>;

    /// If this node was removed from its cluster: how it joins again.
    fn removed(&self) -> Option<String> {
        None
    }

    /// Problems between this host and the others, each with its remedy.
    async fn troubles(&self) -> Vec<String> {
        Vec::new()
    }

    /// Looks for another node of the cluster at this address, and from then on uses the address if a node
    /// proves to be there.
    async fn find_node(&self, address: SocketAddr) -> Result<NodeId, ControlError>;

    /// Makes a cluster of this one node.
    async fn init_cluster(&self) -> Result<ClusterId, ControlError>;

    /// Joins the token's cluster. Returns once the cluster's state has arrived here.
    async fn join_cluster(&self, token: &str) -> Result<ClusterId, ControlError>;

    /// Makes this node the only voter after the quorum was lost, and removes the lost nodes. The daemon
    /// restarts for it after this returns.
    async fn recover(&self, actor: Actor, lost: &BTreeSet<NodeId>) -> Result<(), ControlError>;

    /// This node's identity and the state that is applied here, as one file. It is a secret.
    async fn backup(&self) -> Result<Bytes, ControlError>;

    /// Makes this host, which is in no cluster, the node of a backup and the only node of its cluster. The
    /// daemon restarts for it after this returns.
    async fn restore(&self, actor: Actor, backup: &[u8]) -> Result<ClusterId, ControlError>;
}

/// Why a request was refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The cluster's state forbids it.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(
        "this node is not part of a cluster yet: run `relupctl cluster init` or `relupctl cluster join TOKEN`"
    )]
    NotInitialized,
    #[error(
        "this node already belongs to cluster {0}; to move it, run `relupctl cluster remove` there and empty its state directory"
    )]
    AlreadyMember(ClusterId),
    /// The request has an invalid part: a token, a manifest, a certificate request.
    #[error("{0}")]
    Invalid(String),
    /// Too few voters answer. The command may or may not have been committed; repeating it with the same
    /// content is safe.
    #[error(
        "no quorum: {0}; `relupctl status` says who is silent and why; bring more voters back, then try again"
    )]
    NoQuorum(String),
    /// Something that is needed cannot be reached now.
    #[error("{0}")]
    Unavailable(String),
    #[error("no space left on {path}: free some and repeat the command, it resumes where it stopped")]
    DiskFull { path: String },
    /// A bug, or a broken host.
    #[error("{what}")]
    Internal {
        what: String,
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
}

impl ControlError {
    pub(crate) fn internal(what: &str, error: impl Error + Send + Sync + 'static) -> Self {
        Self::Internal { what: what.to_owned(), source: Box::new(error) }
    }
}
