//! Reasons to reject a command: when it is applied, or before it enters the log.

use crate::format::{Format, Told};
use crate::ids::{
    AppName, Digest, Generation, NodeId, PlanId, ReleaseName, ReleaseVersion, RolloutId, TokenId,
};
use crate::state::app::Order;
use crate::state::command::{Actor, Command, Entry};
use crate::state::release::Need;
use crate::state::rollout::{Failure, Phase};
use serde::{Deserialize, Serialize};

/// The command was refused and changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// It never joined, or was removed.
    NoSuchNode(NodeId),
    /// Names of nodes are unique.
    NodeNameTaken {
        name: String,
    },
    LastNode(NodeId),
    Token {
        token: TokenId,
        reason: Told<BadToken>,
    },
    /// Names of operators are unique.
    OperatorExists(String),
    NoSuchOperator(String),
    /// This version exists with other content.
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
    /// With another name, the node would look for this app in another release root.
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
        reason: Box<Told<Failure>>,
    },
    NotQuarantined(Digest),
    NoSuchApp(AppName),
    /// No node has the labels of the spec.
    NobodyMatches {
        app: AppName,
        labels: String,
    },
    /// The field cannot change once the app is installed.
    SpecConflict {
        app: AppName,
        field: String,
        when: Told<SpecLock>,
    },
    NoSuchPlan(PlanId),
    /// Something that the plan rests on has changed.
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
    /// There is no version yet to plan settings or a restart for.
    NeverRolledOut {
        app: AppName,
    },
    /// A stopped app is not restarted.
    Stopped {
        app: AppName,
    },
    /// Nothing is left that a rollback could lead to.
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
    /// No task of the rollout waits for an operator to say how it has ended.
    NoOpenTask {
        rollout: RolloutId,
    },
    /// The environment names secrets that nobody has set.
    SecretsNotSet {
        app: AppName,
        names: Vec<String>,
    },
    NoSuchSecret {
        app: AppName,
        name: String,
    },
    /// The environment names this secret.
    SecretInUse {
        app: AppName,
        name: String,
    },
    /// Another app has this release root on the node.
    RootTaken {
        app: AppName,
        node: NodeId,
        root: String,
    },
    /// The app is being removed, and has not ended on these nodes yet.
    BeingRemoved {
        app: AppName,
        nodes: Vec<NodeId>,
    },
    /// An ended rollout left these nodes on trial, so it is unclear which version they should come from.
    OnTrial {
        app: AppName,
        nodes: Vec<NodeId>,
    },
    /// The names and the port of an Erlang cluster cannot change under its VMs.
    #[serde(rename = "SeatsInUse")]
    IdentitiesInUse {
        app: AppName,
        naming: String,
        port: u16,
    },
    /// By the Erlang cluster of this app.
    PortTaken {
        port: u16,
        app: AppName,
    },
    /// The release cannot speak TLS.
    NoSsl {
        version: ReleaseVersion,
    },
    /// The policy is `hot`, and a library changes that carries the connections between the nodes.
    TlsNeedsRestart {
        library: String,
    },
    /// The release cannot be removed.
    ReleaseNeeded {
        version: ReleaseVersion,
        app: AppName,
        need: Need,
    },
    /// The node still has to revert the app, or to make its release permanent.
    OwesOrder {
        app: AppName,
        node: NodeId,
    },
    /// Another node was drained or removed after the proposer checked the quorum.
    StaleQuorumCheck,
    /// Only drained nodes are left that a plan could change.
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
    /// The node has a newer order, or none any more.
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
    NotEverybodyReads {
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

/// Why nobody can join with this token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BadToken {
    /// Never made by this cluster, or forgotten since.
    Unknown,
    Expired,
    /// Another node has joined with it.
    Used,
    /// No host joins twice with the same id.
    KnownHost,
}

/// Why a field of a spec cannot change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SpecLock {
    Installed,
}

/// What was attempted on a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutAction {
    Pause,
    Resume,
    Promote,
    Abort,
    SettleTask,
    /// A decision of the reconciler.
    Decide,
}

/// What came too late, or does not fit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Superseded {
    /// The rollout has changed since the decisions were made.
    #[serde(rename = "Revision")]
    Sequence {
        rollout: RolloutId,
        is: u64,
        decided: u64,
    },
    /// `max_in_flight` nodes are at work (S2).
    Full {
        rollout: RolloutId,
        limit: u32,
    },
    /// The node still has an order of an ended rollout.
    OrderWaits {
        node: NodeId,
    },
    NotInRollout {
        node: NodeId,
        rollout: RolloutId,
    },
    /// The order fits neither the rollout's phase nor the node's step.
    Order {
        node: NodeId,
        order: Order,
    },
    /// Another task of the app runs, or none.
    Task,
    /// The report does not fit the node's step.
    Report {
        order: Order,
    },
}

/// A node proposed a command that it must not propose.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForbiddenProposal {
    /// In the name of another node.
    #[error("node {peer} proposes in the name of node {claimed}")]
    AnotherNode { peer: NodeId, claimed: NodeId },
    /// A report or setting of another node.
    #[error("node {peer} speaks for node {about}")]
    AboutAnother { peer: NodeId, about: NodeId },
    /// A reconciler's decision that does not come from a reconciler.
    #[error("node {peer} decides on a rollout, but not as its reconciler")]
    NotTheReconciler { peer: NodeId },
    /// An operator's command in the name of a node.
    #[error("node {peer} gives an order of an operator's in its own name")]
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
    /// Whether this authenticated peer may propose the entry. It proves no operator's identity: the peer has
    /// authenticated the operator, and is trusted in that.
    ///
    /// # Errors
    ///
    /// If the peer claims another identity.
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
            Self::Decide { .. } => Source::Reconciler,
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
            | Self::RemoveRelease { .. }
            | Self::ApplyApp { .. }
            | Self::SetRunning { .. }
            | Self::RemoveApp { .. }
            | Self::SetSecret { .. }
            | Self::RemoveSecret { .. }
            | Self::SettleTask { .. }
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

    fn said(actor: Actor, command: Command) -> Result<(), ForbiddenProposal> {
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
            let posed = said(actor, Command::Pause { rollout: RolloutId(1) });
            assert_eq!(posed, Err(ForbiddenProposal::AnotherNode { peer: node(1), claimed: node(2) }));
        }
    }

    #[test]
    fn a_node_reports_only_on_itself() {
        assert_eq!(said(Actor::Agent(node(1)), request_of(1)), Ok(()));
        for actor in [Actor::Agent(node(1)), Actor::Operator("ann".to_owned())] {
            let posed = said(actor, request_of(2));
            assert_eq!(posed, Err(ForbiddenProposal::AboutAnother { peer: node(1), about: node(2) }));
        }
    }

    #[test]
    fn agents_give_no_orders_and_only_a_reconciler_decides() {
        let pause = || Command::Pause { rollout: RolloutId(1) };
        assert_eq!(
            said(Actor::Agent(node(1)), pause()),
            Err(ForbiddenProposal::NotAnOperator { peer: node(1) })
        );
        assert_eq!(
            said(Actor::Reconciler(node(1)), pause()),
            Err(ForbiddenProposal::NotAnOperator { peer: node(1) })
        );
        assert_eq!(said(Actor::Operator("ann".to_owned()), pause()), Ok(()));
        assert_eq!(
            said(Actor::Agent(node(1)), decide()),
            Err(ForbiddenProposal::NotTheReconciler { peer: node(1) })
        );
        assert_eq!(said(Actor::Reconciler(node(1)), decide()), Ok(()));
    }

    #[test]
    fn plans_are_made_by_people_and_for_a_catch_up_by_the_reconciler() {
        let start = || Command::StartRollout { plan: crate::ids::PlanId(1) };
        let local = Actor::Local { node: node(1), uid: 0 };
        for actor in [Actor::Operator("ann".to_owned()), local, Actor::Reconciler(node(1))] {
            assert_eq!(said(actor, start()), Ok(()));
        }
        assert_eq!(
            said(Actor::Agent(node(1)), start()),
            Err(ForbiddenProposal::NotAnOperator { peer: node(1) })
        );
    }
}
