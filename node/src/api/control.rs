//! The API's view of the daemon: handles to the running member, and the few operations that need the daemon itself.

use crate::cluster::signer::CertificateSigner;
use crate::cluster::{Cluster, SecretKeeper};
use crate::history::EventHistory;
use crate::preflight::PreflightPeers;
use crate::query::QueryRouter;
use crate::releases::NodeReleases;
use crate::trail::AccessLog;
use crate::upgrade::Upgrades;
use crate::upgrade::peers::UpgradeClient;
use async_trait::async_trait;
use bytes::Bytes;
use relupd_core::ids::{ClusterId, Digest, NodeId};
use relupd_core::rollout::reconciler::Waits;
use relupd_core::state::actor::Actor;
use relupd_core::state::rejection::Rejection;
use relupd_core::{AnyError, Message};
use relupd_net::membership::GossipView;
use std::collections::{BTreeMap, BTreeSet};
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
    /// Upgrades of relupd on other hosts.
    pub upgrade_peers: UpgradeClient,
    pub preflight_peers: Arc<dyn PreflightPeers>,
    pub history: EventHistory,
    /// The refusals, backups and reads that this node has served.
    pub access: AccessLog,
    /// Queries about apps on any host, for example for their logs.
    pub queries: QueryRouter,
    /// `proxy.listen` in relupd.toml.
    pub proxy_listen: Option<SocketAddr>,
    pub gossip: watch::Receiver<Arc<GossipView>>,
    /// What each rollout is waiting for. Empty unless this node is the leader.
    pub waits: watch::Receiver<Waits>,
}

/// The daemon operations that the API needs in addition to the running member.
#[async_trait]
pub trait ControlPlane: Send + Sync + 'static {
    /// This node's id. It is chosen at the first start, before there is a cluster.
    fn me(&self) -> NodeId;

    /// The name under which this host joins a cluster.
    fn host_name(&self) -> String;

    /// The running member; `None` outside a cluster.
    fn member(&self) -> Option<Arc<MemberHandles>>;

    /// If this node was removed from its cluster, a message that explains how to rejoin.
    fn removed(&self) -> Option<Message> {
        None
    }

    /// Problems between this host and the others, each with its remedy.
    async fn troubles(&self) -> Vec<Message> {
        Vec::new()
    }

    /// Probes this address for another node of the cluster, and keeps using the address if one authenticates there.
    async fn find_node(&self, address: SocketAddr) -> Result<NodeId, ControlError>;

    /// The digests of the keys that this node and the reachable ones among `nodes` present at their recorded addresses.
    async fn presented_keys(&self, _nodes: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Digest> {
        BTreeMap::new()
    }

    /// Gets this node a new certificate if it needs one, and returns whether it did.
    async fn rejoin(&self, _fingerprint: Option<Digest>) -> Result<bool, ControlError> {
        Ok(false)
    }

    /// Creates a single-node cluster.
    async fn init_cluster(&self) -> Result<ClusterId, ControlError>;

    /// Joins the token's cluster. Returns once this node has received the cluster's state.
    async fn join_cluster(&self, token: &str) -> Result<ClusterId, ControlError>;

    /// Makes this node the only voter after a loss of quorum, and removes the lost nodes. The daemon restarts after
    /// this returns.
    async fn recover(&self, actor: Actor, lost: &BTreeSet<NodeId>) -> Result<(), ControlError>;

    /// This node's identity and its applied state, as one file. The file must be kept secret.
    async fn backup(&self) -> Result<Bytes, ControlError>;

    /// Restores a backup on a host that is not in a cluster. The host becomes the backed-up node, and the only node of
    /// its cluster. The daemon restarts after this returns. Of the backup's operators, only `kept_operators` keep their
    /// access; `None` is refused if it has any.
    async fn restore(
        &self,
        actor: Actor,
        backup: &[u8],
        kept_operators: Option<Vec<String>>,
    ) -> Result<ClusterId, ControlError>;
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ControlError {
    #[error(transparent)]
    #[diagnostic(transparent)]
    Rejected(#[from] Rejection),
    #[error("this node is not part of a cluster yet")]
    #[diagnostic(help("run `relupctl cluster init` or `relupctl cluster join TOKEN`"))]
    NotInitialized,
    #[error("this node already belongs to cluster {0}")]
    #[diagnostic(help(
        "to move it, run `relupctl node remove NODE` in that cluster, then empty the node's \
         state directory"
    ))]
    AlreadyMember(ClusterId),
    /// Part of the request is invalid, such as a token, a manifest or a certificate request.
    #[error("{0}")]
    #[diagnostic(forward(0))]
    Invalid(Message),
    /// Too few voters are reachable. The command may or may not have been committed; it is safe to retry unchanged.
    #[error("no quorum: {0}")]
    #[diagnostic(help("find the unreachable voters with `relupctl status`, restore them and retry"))]
    NoQuorum(String),
    /// A dependency is temporarily unreachable.
    #[error("{0}")]
    #[diagnostic(forward(0))]
    Unavailable(Message),
    #[error("no space left on {path}")]
    #[diagnostic(help("free disk space and rerun the command to resume"))]
    DiskFull { path: String },
    /// A bug, or a broken host.
    #[error("cannot {what}")]
    #[diagnostic(forward(source))]
    Internal {
        what: String,
        #[source]
        source: AnyError,
    },
}

impl ControlError {
    pub(crate) fn internal(what: &str, error: impl Into<AnyError>) -> Self {
        Self::Internal { what: what.to_owned(), source: error.into() }
    }
}
