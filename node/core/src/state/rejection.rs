//! Reasons for rejecting a command, either when it is applied or before it enters the log.

use super::app::Order;
use super::release::Need;
use super::rollout::{Failure, Phase};
use crate::format::{FactOrText, Format};
use crate::ids::{
    AppName, Digest, Generation, NodeId, PlanId, ReleaseName, ReleaseVersion, RolloutId, TokenId,
};
use serde::{Deserialize, Serialize};

/// The command was refused and changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// The node never joined, or was removed.
    NoSuchNode(NodeId),
    NodeNameTaken {
        name: String,
    },
    LastNode(NodeId),
    Token {
        token: TokenId,
        reason: FactOrText<BadToken>,
    },
    Frozen {
        app: AppName,
        reason: String,
    },
    NoSuchWebhook(String),
    /// The command was built for earlier keys, or for another step of a rotation.
    KeysChanged,
    AuthoritySuspended,
    OperatorExists(String),
    NoSuchOperator(String),
    /// This version already exists with different content.
    ReleaseDiffers {
        name: ReleaseName,
        version: ReleaseVersion,
        present: Digest,
        offered: Digest,
    },
    /// A release in use cannot change.
    ReleaseInUse {
        version: ReleaseVersion,
        app: AppName,
        node: Option<NodeId>,
    },
    /// Renaming the node would change this app's release root.
    RootNamesNode(AppName),
    /// With these labels, the app would have no node in service.
    LastMatchingNode {
        app: AppName,
        node: NodeId,
    },
    /// The app would break on the node if this label changed.
    LabelInUse {
        app: AppName,
        node: NodeId,
        label: String,
    },
    /// A release that has run cannot be replaced.
    ReleaseRan {
        name: ReleaseName,
        version: ReleaseVersion,
    },
    NoSuchRelease {
        name: ReleaseName,
        version: ReleaseVersion,
    },
    /// The release failed before.
    Quarantined {
        version: ReleaseVersion,
        digest: Digest,
        reason: Box<FactOrText<Failure>>,
    },
    NotQuarantined(Digest),
    /// A key that is limited to other apps has pushed the release.
    ReleaseOfOtherApps {
        version: ReleaseVersion,
        app: AppName,
    },
    NoSuchApp(AppName),
    /// No node has the labels that the spec requires.
    #[serde(rename = "NobodyMatches")]
    NoMatchingNodes {
        app: AppName,
        labels: String,
    },
    /// The field cannot change once the app is installed.
    SpecConflict {
        app: AppName,
        field: String,
        when: FactOrText<SpecLock>,
    },
    NoSuchPlan(PlanId),
    /// Something that the plan depends on has changed.
    StalePlan {
        plan: PlanId,
        app: AppName,
        was: u64,
        is: u64,
        version: ReleaseVersion,
    },
    NothingToDo {
        app: AppName,
        version: ReleaseVersion,
    },
    /// No version has been deployed, so there is nothing to reconfigure or restart.
    NeverRolledOut {
        app: AppName,
    },
    /// A stopped app cannot be restarted.
    Stopped {
        app: AppName,
    },
    /// There is no earlier revision to roll back to.
    #[serde(rename = "NoEarlierPair")]
    NoEarlierRevision {
        app: AppName,
    },
    /// The policy `hot` forbids the restart that these settings need.
    SettingsNeedRestart {
        app: AppName,
        version: ReleaseVersion,
        names: Vec<String>,
    },
    /// The rollout has no task with an unknown outcome for an operator to resolve.
    NoOpenTask {
        rollout: RolloutId,
    },
    /// The spec uses secrets that are not set.
    SecretsNotSet {
        app: AppName,
        names: Vec<String>,
    },
    NoSuchSecret {
        app: AppName,
        name: String,
    },
    /// The spec uses this secret.
    SecretInUse {
        app: AppName,
        name: String,
    },
    /// Another app uses this release root on the node.
    RootTaken {
        app: AppName,
        node: NodeId,
        root: String,
    },
    /// Another app claims this domain or, if it is `None`, has no domains either.
    DomainTaken {
        app: AppName,
        domain: Option<String>,
    },
    /// This other app provides the default certificate.
    DefaultCertificateTaken(AppName),
    /// A slot of another app has this port.
    SlotPortTaken {
        app: AppName,
        port: u16,
    },
    NotBehindProxy(AppName),
    /// The app is being removed, and is still present on these nodes.
    BeingRemoved {
        app: AppName,
        nodes: Vec<NodeId>,
    },
    /// An ended rollout left trials on these nodes, so it is unclear which version they would upgrade from.
    OnTrial {
        app: AppName,
        nodes: Vec<NodeId>,
    },
    /// An Erlang cluster's names and port cannot change while VMs use them.
    #[serde(rename = "SeatsInUse")]
    IdentitiesInUse {
        app: AppName,
        naming: String,
        port: u16,
    },
    /// This app's Erlang cluster already uses the port.
    PortTaken {
        port: u16,
        app: AppName,
    },
    /// The release does not support TLS.
    NoSsl {
        version: ReleaseVersion,
    },
    /// The policy is `hot`, but the upgrade changes a library that TLS distribution depends on.
    TlsNeedsRestart {
        library: String,
    },
    /// The release cannot be removed.
    ReleaseNeeded {
        version: ReleaseVersion,
        app: AppName,
        need: Need,
    },
    /// The node still has to roll back the app, or make its release permanent.
    #[serde(rename = "OwesOrder")]
    PendingOrder {
        app: AppName,
        node: NodeId,
    },
    /// Another node was drained or removed after the proposer checked the quorum.
    StaleQuorumCheck,
    /// All nodes that a plan could change are drained.
    Drained {
        app: AppName,
        nodes: Vec<NodeId>,
    },
    /// An app has at most one running rollout (S1).
    RolloutRunning {
        app: AppName,
        rollout: RolloutId,
    },
    NoSuchRollout(RolloutId),
    /// Not possible in the rollout's phase.
    WrongPhase {
        rollout: RolloutId,
        phase: Box<Phase>,
        what: RolloutAction,
    },
    /// A decision or report came too late. Operators never see this.
    Superseded(Superseded),
    /// The node has a newer order, or none.
    StaleGeneration {
        node: NodeId,
        reported: Generation,
        newest: Option<Generation>,
    },
    /// The command needs a newer format than the cluster writes.
    FormatNotRaised {
        needs: Format,
        format: Format,
    },
    /// These nodes cannot read the new format.
    #[serde(rename = "NotEverybodyReads")]
    FormatUnsupported {
        to: Format,
        nodes: Vec<NodeId>,
    },
    /// The cluster already writes this format, or a newer one.
    FormatRaised {
        format: Format,
    },
    /// The daemon cannot read the cluster's format.
    DaemonTooOld {
        node: NodeId,
        reads: Format,
        format: Format,
    },
}

impl std::error::Error for Rejection {}

/// Why a join token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BadToken {
    /// Not created by this cluster, or already deleted.
    Unknown,
    Expired,
    /// Another node has joined with it.
    Used,
    /// A host cannot join twice with the same id.
    KnownHost,
}

/// Why a field of a spec cannot change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SpecLock {
    Installed,
}

/// An action attempted on a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutAction {
    Pause,
    Resume,
    Promote,
    Abort,
    SettleTask,
    Decide,
}

/// Why a decision or report is out of date or does not match the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Superseded {
    /// The rollout has changed since the decisions were made.
    #[serde(rename = "Revision")]
    Sequence {
        rollout: RolloutId,
        is: u64,
        decided: u64,
    },
    /// `max_in_flight` nodes are already in progress (S2).
    Full {
        rollout: RolloutId,
        limit: u32,
    },
    /// The node still has an order from an ended rollout.
    OrderWaits {
        node: NodeId,
    },
    NotInRollout {
        node: NodeId,
        rollout: RolloutId,
    },
    /// The order is not valid for the rollout's phase and the node's step.
    Order {
        node: NodeId,
        order: Order,
    },
    /// The app is running a different task, or none.
    Task,
    /// The app has changed since its hosts were chosen.
    Placement,
    /// The lease has changed, or is not free.
    Lease,
    /// The schedule or its run has changed.
    Schedule,
    /// The report is not valid for the node's step.
    Report {
        order: Order,
    },
}
