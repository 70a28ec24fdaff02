//! Reasons for rejecting a command, either when it is applied or before it enters the log.

use super::actor::Actor;
use super::app::Order;
use super::command::{Command, Entry};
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
    /// This and the next are since format 12.
    Frozen {
        app: AppName,
        reason: String,
    },
    NoSuchWebhook(String),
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
    /// The environment uses secrets that are not set.
    SecretsNotSet {
        app: AppName,
        names: Vec<String>,
    },
    NoSuchSecret {
        app: AppName,
        name: String,
    },
    /// The environment uses this secret.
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
    /// The report is not valid for the node's step.
    Report {
        order: Order,
    },
}

/// A node proposed a command that it is not allowed to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForbiddenProposal {
    #[error("node {peer} proposed a command as node {claimed}")]
    AnotherNode { peer: NodeId, claimed: NodeId },
    #[error("node {peer} proposed a command on behalf of node {about}")]
    AboutAnother { peer: NodeId, about: NodeId },
    #[error("node {peer} proposed a rollout decision, but not as the reconciler")]
    NotTheReconciler { peer: NodeId },
    #[error("node {peer} proposed a command that only an operator may issue")]
    NotAnOperator { peer: NodeId },
}

/// Who may propose a command.
enum Source {
    /// Only this node.
    Node(NodeId),
    /// Any daemon: the command carries its own proof, or `apply` checks it.
    AnyDaemon,
    Reconciler,
    Person,
    /// The reconciler proposes these for catch-ups.
    PersonOrReconciler,
}

impl Entry {
    /// Checks that this authenticated peer may propose the entry and does not claim another identity. An operator's
    /// identity is not verified here: the peer is trusted to have authenticated the operator.
    pub fn may_come_from(&self, peer: NodeId) -> Result<(), ForbiddenProposal> {
        let (by, reconciler) = match &self.actor {
            Actor::Operator(_) => (None, false),
            Actor::Local { node, .. } => (Some(*node), false),
            Actor::Agent(node) => (Some(*node), false),
            Actor::Reconciler(node) => (Some(*node), true),
        };
        if let Some(claimed) = by.filter(|claimed| *claimed != peer) {
            return Err(ForbiddenProposal::AnotherNode { peer, claimed });
        }
        let person = matches!(self.actor, Actor::Operator(_) | Actor::Local { .. });
        match self.command.source() {
            Source::Node(about) if about != peer => Err(ForbiddenProposal::AboutAnother { peer, about }),
            Source::Reconciler if !reconciler => Err(ForbiddenProposal::NotTheReconciler { peer }),
            Source::Person if !person => Err(ForbiddenProposal::NotAnOperator { peer }),
            Source::PersonOrReconciler if !person && !reconciler => {
                Err(ForbiddenProposal::NotAnOperator { peer })
            }
            Source::Node(_)
            | Source::AnyDaemon
            | Source::Reconciler
            | Source::Person
            | Source::PersonOrReconciler => Ok(()),
        }
    }
}

impl Command {
    const fn source(&self) -> Source {
        match self {
            Self::DescribeNode { node, .. }
            | Self::RequestCertificate { node, .. }
            | Self::Report { node, .. }
            | Self::Observe { node, .. }
            | Self::ReportOrphan { node, .. }
            | Self::ReportIncident { node, .. }
            | Self::ReportGone { node, .. } => Source::Node(*node),
            Self::ReportTask(report) => Source::Node(report.node),
            Self::AdmitNode { .. }
            | Self::RenewCertificate { .. }
            | Self::SealAuthorityKey { .. }
            | Self::Certify { .. }
            | Self::UndrainNode { due: Some(_), .. }
            | Self::SealSecrets { .. } => Source::AnyDaemon,
            Self::Decide { .. } | Self::ReportDelivery { .. } | Self::SetAlerts { .. } => Source::Reconciler,
            Self::SavePlan { .. } | Self::StartRollout { .. } => Source::PersonOrReconciler,
            Self::IssueToken { .. }
            | Self::RemoveNode { .. }
            | Self::RenameNode { .. }
            | Self::DrainNode { .. }
            | Self::UndrainNode { due: None, .. }
            | Self::RaiseFormat { .. }
            | Self::AddOperator { .. }
            | Self::RevokeOperator { .. }
            | Self::SetConsoleRight { .. }
            | Self::RecordVisit { .. }
            | Self::RegisterRelease { .. }
            | Self::AttachToRelease { .. }
            | Self::RemoveRelease { .. }
            | Self::ApplyApp { .. }
            | Self::SetRunning { .. }
            | Self::RemoveApp { .. }
            | Self::SetSecret { .. }
            | Self::RemoveSecret { .. }
            | Self::SettleTask { .. }
            | Self::OverrideAndStart { .. }
            | Self::SetFreeze { .. }
            | Self::SetWebhook { .. }
            | Self::TestWebhook { .. }
            | Self::Pause { .. }
            | Self::Resume { .. }
            | Self::Promote { .. }
            | Self::Abort { .. }
            | Self::LiftQuarantine { .. }
            | Self::RepairNode { .. } => Source::Person,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{CommandId, RolloutId};
    use jiff::Timestamp;

    fn node(number: u64) -> NodeId {
        NodeId::from_parts(number, 0)
    }

    fn propose(actor: Actor, command: Command) -> Result<(), ForbiddenProposal> {
        let entry = Entry { id: CommandId::from_parts(1, 1), actor, at: Timestamp::UNIX_EPOCH, command };
        entry.may_come_from(node(1))
    }

    fn request_of(number: u64) -> Command {
        Command::RequestCertificate { node: node(number), request: vec![] }
    }

    fn decide() -> Command {
        Command::Decide { rollout: RolloutId(1), sequence: 0, decisions: vec![] }
    }

    #[test]
    fn a_node_proposes_in_its_own_name_only() {
        for actor in
            [Actor::Agent(node(2)), Actor::Reconciler(node(2)), Actor::Local { node: node(2), uid: 0 }]
        {
            let result = propose(actor, Command::Pause { rollout: RolloutId(1) });
            assert_eq!(result, Err(ForbiddenProposal::AnotherNode { peer: node(1), claimed: node(2) }));
        }
    }

    #[test]
    fn a_node_reports_only_on_itself() {
        assert_eq!(propose(Actor::Agent(node(1)), request_of(1)), Ok(()));
        for actor in [Actor::Agent(node(1)), Actor::Operator("ann".to_owned())] {
            let result = propose(actor, request_of(2));
            assert_eq!(result, Err(ForbiddenProposal::AboutAnother { peer: node(1), about: node(2) }));
        }
    }

    #[test]
    fn agents_give_no_orders_and_only_a_reconciler_decides() {
        let pause = || Command::Pause { rollout: RolloutId(1) };
        assert_eq!(
            propose(Actor::Agent(node(1)), pause()),
            Err(ForbiddenProposal::NotAnOperator { peer: node(1) })
        );
        assert_eq!(
            propose(Actor::Reconciler(node(1)), pause()),
            Err(ForbiddenProposal::NotAnOperator { peer: node(1) })
        );
        assert_eq!(propose(Actor::Operator("ann".to_owned()), pause()), Ok(()));
        assert_eq!(
            propose(Actor::Agent(node(1)), decide()),
            Err(ForbiddenProposal::NotTheReconciler { peer: node(1) })
        );
        assert_eq!(propose(Actor::Reconciler(node(1)), decide()), Ok(()));
    }

    #[test]
    fn only_operators_and_the_reconciler_start_rollouts() {
        let start = || Command::StartRollout { plan: crate::ids::PlanId(1) };
        let local = Actor::Local { node: node(1), uid: 0 };
        for actor in [Actor::Operator("ann".to_owned()), local, Actor::Reconciler(node(1))] {
            assert_eq!(propose(actor, start()), Ok(()));
        }
        assert_eq!(
            propose(Actor::Agent(node(1)), start()),
            Err(ForbiddenProposal::NotAnOperator { peer: node(1) })
        );
    }
}
