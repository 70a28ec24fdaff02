//! Commands that can be proposed. `ClusterState::apply` handles all of them. It repeats every check that was
//! made before the proposal, because only the check at apply time decides.

use crate::driver::{Check, Method, Observation, Revision, RollbackStrategy};
use crate::format::{Format, Told};
use crate::ids::{
    AppName, BootNonce, CommandId, Digest, Generation, NodeId, PlanId, RaftId, RolloutId, TokenId,
};
use crate::spec::AppSpec;
use crate::state::app::{Order, Removal};
use crate::state::app_cluster::AppCredentials;
use crate::state::event::{Incident, Visit};
use crate::state::node::{Certificate, Drain, Membership, NodeRecord, OperatorRecord, TokenRecord};
use crate::state::release::{ReleaseId, ReleaseRecord, RevisionId};
use crate::state::rollout::{
    AbortMode, Elapsed, Failure, HaltReason, LeftOut, Notes, PlanStep, Purpose, Refusal, Stage, Stranded,
    TriedStrategy,
};
use crate::state::secret::SealedFor;
use crate::state::task::TaskReport;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// A log entry: a command, and who proposed it when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// An id is applied once.
    pub id: CommandId,
    pub actor: Actor,
    /// By the proposer's clock. For people; only the expiry of tokens and the list of revoked certificates depend on it,
    /// and since format 11 it names sets of the hosts' own variables.
    pub at: Timestamp,
    pub command: Command,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// A person with a client certificate.
    Operator(String),
    /// A person on a node's local socket.
    Local {
        node: NodeId,
        uid: u32,
    },
    Agent(NodeId),
    Reconciler(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "specs are rare, and a command is moved a few times only")]
pub enum Command {
    /// Adds a join token.
    IssueToken {
        token: TokenRecord,
    },
    /// A node joins with a token.
    AdmitNode {
        token: TokenId,
        node: Admission,
    },
    /// A node's settings, as of the start of its daemon.
    DescribeNode {
        node: NodeId,
        address: SocketAddr,
        labels: BTreeMap<String, String>,
        daemon_version: String,
        #[serde(default = "Format::first")]
        reads: Format,
    },
    /// A node asks for a new certificate. A voter answers, because only voters can open the CA's key.
    RequestCertificate {
        node: NodeId,
        request: Vec<u8>,
    },
    /// The new certificate of a node. The old one stays valid until it expires.
    RenewCertificate {
        node: NodeId,
        certificate: Certificate,
        der: Vec<u8>,
    },
    /// Removes a node for good and revokes its certificates.
    RemoveNode {
        node: NodeId,
        /// [`ClusterState::unavailable`](crate::state::ClusterState::unavailable) when the proposer checked the quorum. Since
        /// format 12.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unavailable: Option<BTreeSet<NodeId>>,
    },
    RenameNode {
        node: NodeId,
        name: String,
    },
    /// A node leaves the work to others for a while.
    DrainNode {
        node: NodeId,
        drain: Drain,
        /// As in `RemoveNode`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unavailable: Option<BTreeSet<NodeId>>,
    },
    /// The node takes part again.
    UndrainNode {
        node: NodeId,
        /// From the leader: only if the drain was to end then.
        due: Option<Timestamp>,
    },
    /// The CA's key, sealed for another voter.
    SealAuthorityKey {
        node: NodeId,
        sealed: Vec<u8>,
    },
    /// From now on all nodes write this format, and older daemons cannot return.
    RaiseFormat {
        to: Format,
    },
    /// Adds a person's client certificate.
    AddOperator {
        operator: OperatorRecord,
    },
    /// Revokes a person's client certificate.
    RevokeOperator {
        name: String,
    },

    /// Adds a release that is complete in the store of at least one node.
    RegisterRelease {
        release: ReleaseRecord,
        /// Also replaces other content of the same version, if nobody has run it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        replaces: bool,
    },
    /// Takes a release out of the catalog. Each node deletes its files when it learns of that.
    RemoveRelease {
        release: ReleaseId,
        /// Also if saved plans lead to it. They are dropped.
        drops_plans: bool,
    },
    /// Creates an app or changes its spec.
    ApplyApp {
        spec: AppSpec,
    },
    SetRunning {
        app: AppName,
        running: bool,
    },
    /// Adds a version of a secret, sealed as in [`SecretVersion`](crate::state::secret::SecretVersion).
    SetSecret {
        app: AppName,
        name: String,
        value: Vec<u8>,
        keys: BTreeMap<NodeId, Vec<u8>>,
    },
    RemoveSecret {
        app: AppName,
        name: String,
    },
    /// More nodes can open these secrets.
    SealSecrets {
        app: AppName,
        sealed: Vec<SealedFor>,
    },
    /// Ends an app on all of its nodes, for good.
    RemoveApp {
        app: AppName,
        removal: Removal,
    },

    /// Stores a plan, so that it can be started by its id.
    SavePlan {
        app: AppName,
        basis: u64,
        to: RevisionId,
        steps: Vec<PlanStep>,
        purpose: Purpose,
        /// The pair gets the settings of the spec, under this plan's number. Since format 11.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        renews_settings: bool,
        /// Nodes that lose the app when the rollout completes. Since format 11.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leaving: Vec<NodeId>,
        /// Whether the app's tasks run before any node changes. Since format 11.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        runs_tasks: bool,
    },
    StartRollout {
        plan: PlanId,
    },
    /// No new orders forward until resumed.
    Pause {
        rollout: RolloutId,
    },
    Resume {
        rollout: RolloutId,
    },
    /// Lets the other nodes follow the canary.
    Promote {
        rollout: RolloutId,
    },
    Abort {
        rollout: RolloutId,
        mode: AbortMode,
    },
    /// This run of a task, whose end is unknown, counts as done, or the task runs again.
    SettleTask {
        rollout: RolloutId,
        task: CommandId,
        again: bool,
    },
    /// Allows a quarantined release again.
    LiftQuarantine {
        digest: Digest,
    },
    /// The node's agent repairs the app, or all of its apps, and a failed catch-up is tried again.
    RepairNode {
        node: NodeId,
        app: Option<AppName>,
    },

    /// The reconciler's decisions on a rollout. All of them apply, or none if the rollout has changed since
    /// `revision`.
    Decide {
        rollout: RolloutId,
        #[serde(rename = "revision")]
        sequence: u64,
        decisions: Vec<Decision>,
    },
    /// A node's answer to an order. Void unless that order is still its newest.
    Report {
        node: NodeId,
        app: AppName,
        generation: Generation,
        report: Report,
    },
    /// A node's latest observation of an app.
    Observe {
        node: NodeId,
        app: AppName,
        observation: Observation,
        healthy: Option<bool>,
        #[serde(default)]
        noted: Option<Box<Noted>>,
        /// Settings that have changed on the host since the VM started. Since format 11.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        differs: BTreeSet<String>,
    },
    /// New certificates for nodes of the app's Erlang cluster with this number.
    Certify {
        app: AppName,
        number: u64,
        authority: Vec<u8>,
        #[serde(rename = "passes")]
        credentials: BTreeMap<NodeId, AppCredentials>,
    },
    /// Adds an event, and changes nothing else.
    #[serde(rename = "ReportMishap")]
    ReportIncident {
        node: NodeId,
        app: AppName,
        #[serde(rename = "mishap")]
        incident: Incident,
    },
    SetConsoleRight {
        name: String,
        console: bool,
    },
    /// Without a node it concerns all nodes of the app.
    RecordVisit {
        app: AppName,
        node: Option<NodeId>,
        visit: Visit,
    },
    /// Output and end of a task.
    ReportTask(TaskReport),
    /// The app has ended on this node, as ordered, and stays stopped.
    ReportGone {
        node: NodeId,
        app: AppName,
    },
    /// A node reverted by itself while it had no contact.
    ReportOrphan {
        node: NodeId,
        app: AppName,
        rollout: RolloutId,
        outcome: OrphanOutcome,
    },
}

/// A node that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub id: NodeId,
    pub name: String,
    pub address: SocketAddr,
    pub labels: BTreeMap<String, String>,
    pub sealing_key: Vec<u8>,
    /// Digest of its public key. Another request with the same token must come with the same key.
    pub key: Digest,
    pub certificate: Certificate,
    pub daemon_version: String,
    /// The newest format that its daemon reads.
    #[serde(default = "Format::first")]
    pub reads: Format,
}

impl Admission {
    /// The node's record in the state.
    #[must_use]
    pub fn record(self, raft_id: RaftId, joined_at: Timestamp) -> NodeRecord {
        NodeRecord {
            id: self.id,
            raft_id,
            name: self.name,
            address: self.address,
            labels: self.labels,
            key: self.key,
            sealing_key: self.sealing_key,
            certificates: vec![self.certificate],
            renewal: None,
            renewed: None,
            daemon_version: self.daemon_version,
            reads: self.reads,
            joined_at,
            membership: Membership::Present,
            drain: None,
        }
    }
}

/// Decisions of the reconciler on a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    Assign {
        node: NodeId,
        order: Order,
    },
    Skip {
        node: NodeId,
        reason: Told<LeftOut>,
    },
    /// Orders a node to run a task.
    RunTask {
        task: String,
        node: NodeId,
    },
    /// Preparing -> Rolling.
    BeginRolling,
    /// Preparing -> Refused.
    Refuse {
        reasons: Vec<Refusal>,
    },
    /// The canary is healthy, and the policy promotes automatically.
    Promote,
    /// Rolling -> Committing.
    BeginCommitting,
    /// The decision to commit: every node is ordered to make the release permanent.
    CommitDecided,
    /// -> Halted.
    Halt {
        reason: HaltReason,
    },
    /// Halted -> Reverting.
    BeginReverting,
    /// Halted -> Held.
    Hold {
        elsewhere: Vec<NodeId>,
    },
    /// Committing -> Completed.
    Complete,
    /// Reverting -> Reverted.
    FinishReverting,
    /// The node may take its app down.
    GiveTurn {
        node: NodeId,
    },
    /// The node made no use of its turn and must ask again.
    TakeTurn {
        node: NodeId,
        why: Spent,
    },
    /// -> NeedsOperator.
    CallOperator {
        nodes: Vec<Stranded>,
    },
    /// Saves how much of the deadlines is used up.
    RecordElapsed {
        elapsed: Elapsed,
    },
}

/// Why a node lost its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Spent {
    /// The node was not heard from again.
    Silent,
    /// The node was within reach but made no progress.
    NoProgress,
}

/// A node's answer to an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The release cannot be fetched for now; the node retries.
    CannotFetch {
        reason: String,
    },
    /// The release is here after all, and placed.
    Fetched,
    /// Placed, and every check passed for `method`.
    Prepared {
        method: Method,
        checks: Vec<Check>,
    },
    PrepareFailed {
        checks: Vec<Check>,
    },
    Stage {
        stage: Stage,
    },
    /// The verdict is healthy.
    Healthy {
        boot_nonce: BootNonce,
    },
    /// The verdict is failed.
    Failed {
        failure: Failure,
    },
    /// No process of this VM boot runs old code.
    ReadyToCommit {
        boot_nonce: BootNonce,
    },
    /// The order needs the running app to go down, so the node asks for its turn.
    AskTurn,
    /// `to` is permanent and runs.
    Committed,
    /// `from` is permanent and runs. After a first installation: nothing is placed.
    Reverted {
        by: Option<RollbackStrategy>,
        tried: Vec<TriedStrategy>,
    },
    /// Every rung failed.
    RevertFailed {
        tried: Vec<TriedStrategy>,
    },
}

/// Notes on a node's part of a rollout, beside its answers to orders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Noted {
    pub rollout: RolloutId,
    pub notes: Notes,
}

/// How the revert of an orphan ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrphanOutcome {
    /// This pair is permanent; `None` means that nothing is placed.
    Back { version: Option<Revision> },
    /// Every rung failed.
    Stuck { tried: Vec<TriedStrategy> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// Done, or nothing to change.
    Done,
    Plan(PlanId),
    Rollout(RolloutId),
    Admitted {
        raft_id: crate::ids::RaftId,
    },
}
