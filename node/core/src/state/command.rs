//! The commands that can be proposed. `ClusterState::apply` handles all of them and repeats every check made before the
//! proposal, because only the check at apply time is authoritative.

use super::actor::Actor;
use super::app::{Order, Removal};
use super::node::{
    Certificate, Drain, HostAddresses, LabelChanges, Membership, NodeRecord, OperatorRecord, TokenRecord,
};
use super::release::{Attachment, ReleaseId, ReleaseRecord, RevisionId};
use super::rollout::{
    AbortMode, Elapsed, Exemptions, Failure, HaltReason, LeftOut, Notes, PlanStep, Proposal, Refusal, Stage,
    TriedStrategy, UnresolvedNode,
};
use super::secret::SealedFor;
use crate::driver::{Check, Method, Observation, Revision, RollbackStrategy};
use crate::format::{FactOrText, Format};
use crate::ids::{
    AppName, BootNonce, CommandId, Digest, Generation, NodeId, PlanId, RaftId, RolloutId, TokenId,
};
use crate::spec::AppSpec;
use crate::state::app::cluster::AppCredentials;
use crate::state::app::failing::Failing;
use crate::state::app::https::HttpsChange;
use crate::state::app::incident::{Incident, VmSession};
use crate::state::app::late_crash::RepeatedCrash;
use crate::state::app::listed::DomainChange;
use crate::state::app::schedule::ScheduleChange;
use crate::state::app::site::SiteFailure;
use crate::state::authority::rotation::KeyCommand;
use crate::state::rollout::harm::Harm;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::task::TaskReport;
use crate::state::webhook::alert::{Alert, AlertStart};
use crate::state::webhook::delivery::{Delivery, WebhookSettings};
use crate::storage::HostData;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A log entry: a command, its proposer and a timestamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Each id is applied only once.
    pub id: CommandId,
    pub actor: Actor,
    /// From the proposer's clock, mainly for display. Only expiry and the revocation list depend on it; since
    /// format 11 it also identifies snapshots of host variables.
    pub at: Timestamp,
    pub command: Command,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a command lives only until it is applied")]
pub enum Command {
    IssueToken {
        token: TokenRecord,
    },
    AdmitNode {
        token: TokenId,
        node: Admission,
    },
    /// A node's configuration when its daemon started.
    DescribeNode {
        node: NodeId,
        address: SocketAddr,
        labels: BTreeMap<String, String>,
        daemon_version: String,
        #[serde(default = "Format::first")]
        reads: Format,
    },
    /// A node requests a new certificate. A voter signs it, because only voters can unseal the CA's key.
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
    /// Removes a node permanently and revokes its certificates.
    RemoveNode {
        node: NodeId,
        /// [`ClusterState::unavailable`](crate::state::ClusterState::unavailable) when the proposer checked the
        /// quorum.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unavailable: Option<BTreeSet<NodeId>>,
    },
    RenameNode {
        node: NodeId,
        name: String,
    },
    /// Overrides labels of the node's configuration file.
    SetNodeLabels {
        node: NodeId,
        changes: LabelChanges,
    },
    SetHostAddresses {
        node: NodeId,
        addresses: HostAddresses,
    },
    /// Takes a node out of service temporarily.
    DrainNode {
        node: NodeId,
        drain: Drain,
        /// As in `RemoveNode`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unavailable: Option<BTreeSet<NodeId>>,
    },
    /// Returns a node to service.
    UndrainNode {
        node: NodeId,
        /// Set by the leader: applies only if the drain was due to end at this time.
        due: Option<Timestamp>,
    },
    /// The CA's key, sealed for another voter.
    SealAuthorityKey {
        node: NodeId,
        sealed: Vec<u8>,
    },
    /// Applies only if no key has changed since it was built.
    Fenced {
        epoch: u64,
        command: Box<Self>,
    },
    Keys(Box<KeyCommand>),
    /// Makes all nodes write this format. Older daemons cannot rejoin afterwards.
    RaiseFormat {
        to: Format,
    },
    /// Adds an operator's client certificate.
    AddOperator {
        operator: OperatorRecord,
    },
    /// Gives an operator a new key and certificate, and revokes the old ones. The operator's rights stay.
    ReplaceOperatorKey {
        name: String,
        certificate: Certificate,
        key: Digest,
    },
    /// Revokes an operator's client certificate.
    RevokeOperator {
        name: String,
    },

    /// Adds a release that is complete in the store of at least one node.
    RegisterRelease {
        release: ReleaseRecord,
        /// Replace different content with the same version, if it has never run.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        replaces: bool,
    },
    /// Adds or replaces an attachment that is in the store of at least one node.
    AttachToRelease {
        release: ReleaseId,
        attachment: Attachment,
    },
    /// Removes a release from the catalog. Each node deletes the files when it sees the removal.
    RemoveRelease {
        release: ReleaseId,
        /// Remove it even if saved plans target it, and drop those plans.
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
    /// Chooses the hosts of an app with `instances`, unless its `basis` has changed.
    PlaceInstances {
        app: AppName,
        basis: u64,
        hosts: BTreeSet<NodeId>,
        /// The hosts that the app is removed from now, with how long each has been silent.
        leaving: BTreeMap<NodeId, Duration>,
    },
    /// Gives the host a lease with a new number, if its present one has the number `after`.
    RenewLease {
        node: NodeId,
        app: AppName,
        after: Option<u64>,
        expires: bool,
    },
    /// The host has stopped the instance, and will not start it without a new lease.
    ReleaseLease {
        node: NodeId,
        app: AppName,
        number: u64,
    },
    /// The leader has seen the lease unchanged for so long that its host has stopped the instance.
    ExpireLease {
        node: NodeId,
        app: AppName,
        number: u64,
    },
    ChangeSchedule {
        app: AppName,
        name: String,
        change: Box<ScheduleChange>,
    },
    /// Adds a version of a secret, sealed as in [`SecretVersion`](crate::state::secret::SecretVersion).
    SetSecret {
        app: AppName,
        name: String,
        value: Vec<u8>,
        keys: BTreeMap<NodeId, Vec<u8>>,
    },
    /// Like `SetSecret`, but never replaces a value.
    SetGeneratedSecret {
        app: AppName,
        name: String,
        value: Vec<u8>,
        keys: BTreeMap<NodeId, Vec<u8>>,
    },
    /// What a host has found out about the data of its instance.
    ReportData {
        node: NodeId,
        app: AppName,
        data: HostData,
    },
    /// No process took over this global name when the old instance of an overlap stopped.
    ReportLostName {
        node: NodeId,
        app: AppName,
        name: String,
    },
    RemoveSecret {
        app: AppName,
        name: String,
    },
    /// Lets more nodes unseal these secrets.
    SealSecrets {
        app: AppName,
        sealed: Vec<SealedFor>,
    },
    /// Removes an app permanently from all of its nodes.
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
        /// The revision gets the spec's settings, under this plan's number.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        renews_settings: bool,
        /// Unless this is empty, the revision gets a copy of its settings with these versions of secrets, under this
        /// plan's number.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        secrets: BTreeMap<String, u64>,
        /// Nodes that the app is removed from when the rollout completes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leaving: Vec<NodeId>,
        /// Whether the app's tasks run before any node changes.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        runs_tasks: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proposal: Option<Arc<Proposal>>,
        #[serde(default, skip_serializing_if = "Exemptions::is_empty")]
        exemptions: Exemptions,
    },
    StartRollout {
        plan: PlanId,
    },
    /// Starts a rollout regardless of freezes and deploy windows.
    OverrideAndStart {
        plan: PlanId,
        reason: String,
    },
    /// `None` ends the freeze.
    SetFreeze {
        app: AppName,
        reason: Option<String>,
    },
    /// `None` removes the webhook.
    SetWebhook {
        name: String,
        settings: Option<WebhookSettings>,
    },
    /// Queues a test event, and ends the wait before a retry.
    TestWebhook {
        name: String,
    },
    ReportDelivery {
        name: String,
        delivery: Delivery,
    },
    /// Replaces the alerts. Each new one becomes an event.
    SetAlerts {
        alerts: BTreeSet<Alert>,
        /// Of the new ones. Each alert that is gone becomes an event too.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        starts: Vec<AlertStart>,
    },
    /// `None` records that the site has recovered.
    SetSiteFailure {
        app: AppName,
        failure: Option<SiteFailure>,
    },
    SetMaintenance {
        app: AppName,
        on: bool,
    },
    ChangeHttps {
        app: AppName,
        change: Box<HttpsChange>,
    },
    ChangeDomains {
        app: AppName,
        change: Box<DomainChange>,
    },
    /// Stops the rollout from advancing until it is resumed.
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
    /// Marks a task run with an unknown outcome as done, or runs the task again.
    SettleTask {
        rollout: RolloutId,
        task: CommandId,
        again: bool,
    },
    /// Allows a quarantined release to be deployed again.
    LiftQuarantine {
        digest: Digest,
    },
    /// Makes the node's agent repair one app or all of them, and retries a failed catch-up.
    RepairNode {
        node: NodeId,
        app: Option<AppName>,
    },

    /// The reconciler's decisions for a rollout. All are applied, or none if the rollout has changed since `sequence`.
    Decide {
        rollout: RolloutId,
        #[serde(rename = "revision")]
        sequence: u64,
        decisions: Vec<Decision>,
    },
    /// A node's response to an order. Rejected unless that order is still the node's newest.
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
        noted: Option<Box<RolloutNotes>>,
        /// Settings that have changed on the host since the VM started.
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
    /// Changes nothing unless [`lacks_late_crash`](crate::state::ClusterState::lacks_late_crash).
    ReportLateCrash {
        node: NodeId,
        app: AppName,
        crash: RepeatedCrash,
    },
    /// Changes nothing unless [`lacks_harms`](crate::state::ClusterState::lacks_harms).
    ReportHarms {
        node: NodeId,
        rollout: RolloutId,
        harms: Vec<Harm>,
    },
    SetProxyAuthority {
        node: NodeId,
        certificate: Vec<u8>,
    },
    SetRunsProxy {
        node: NodeId,
        runs_proxy: bool,
    },
    /// Asks for the turn to replace an unhealthy instance. If it is granted, the instance's `replaced_at` changes.
    ClaimReplacement {
        node: NodeId,
        app: AppName,
    },
    /// Asks to be the one instance that is replaced while all are stuck. It is granted like a turn.
    ClaimStuckReplacement {
        node: NodeId,
        app: AppName,
    },
    SetConsoleRight {
        name: String,
        console: bool,
    },
    /// Without a node, the event refers to all of the app's nodes.
    #[serde(rename = "RecordVisit")]
    RecordSession {
        app: AppName,
        node: Option<NodeId>,
        #[serde(rename = "visit")]
        session: VmSession,
    },
    /// A task's output and result.
    ReportTask(TaskReport),
    /// The app was removed from this node as ordered, and stays stopped.
    ReportGone {
        node: NodeId,
        app: AppName,
    },
    /// A node rolled back on its own while it could not reach a leader.
    ReportOrphan {
        node: NodeId,
        app: AppName,
        rollout: RolloutId,
        outcome: OrphanOutcome,
    },
}

/// A joining node.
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
            label_changes: LabelChanges::new(),
            proxy_authority: None,
            runs_proxy: false,
            host: None,
        }
    }
}

/// The reconciler's decisions for a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    Assign {
        node: NodeId,
        order: Order,
    },
    Skip {
        node: NodeId,
        reason: FactOrText<LeftOut>,
    },
    /// The app is failing on this node, which therefore moves ahead of the others.
    MarkFailing {
        node: NodeId,
        how: Failing,
    },
    /// What unchanged nodes have reported so far is put down to the loss of this host.
    ExcuseHarms {
        lost: NodeId,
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
    /// The node did not use its turn and must request another.
    TakeTurn {
        node: NodeId,
        why: TurnLoss,
    },
    /// -> NeedsOperator.
    CallOperator {
        nodes: Vec<UnresolvedNode>,
    },
    /// Saves the time elapsed towards each deadline.
    RecordElapsed {
        elapsed: Elapsed,
    },
}

/// Why a node lost its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TurnLoss {
    /// The node stopped responding.
    Silent,
    /// The node was reachable but made no progress.
    NoProgress,
}

/// A node's response to an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The release cannot be fetched yet; the node retries.
    CannotFetch {
        reason: String,
    },
    /// A retry succeeded: the release is fetched and placed.
    Fetched,
    /// Placed, and every check passed for `method`.
    Prepared {
        method: Method,
        checks: Vec<Check>,
    },
    PrepareFailed {
        checks: Vec<Check>,
    },
    /// Just before a hot upgrade, the VM turned out to need a restart. Nothing was changed, and the checks for `method`
    /// have passed.
    NeedsRestart {
        method: Method,
        check: Check,
    },
    Stage {
        stage: Stage,
    },
    Healthy {
        boot_nonce: BootNonce,
    },
    Failed {
        failure: Failure,
    },
    /// No process of this VM boot runs old code.
    ReadyToCommit {
        boot_nonce: BootNonce,
    },
    /// The order requires stopping the running app, so the node requests its turn.
    AskTurn,
    /// `to` is permanent and running.
    Committed,
    /// `from` is permanent and running. After a first installation, nothing is installed.
    Reverted {
        by: Option<RollbackStrategy>,
        tried: Vec<TriedStrategy>,
    },
    /// Every rollback strategy failed.
    RevertFailed {
        tried: Vec<TriedStrategy>,
    },
}

/// Notes on a node's part of a rollout, sent separately from its responses to orders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutNotes {
    pub rollout: RolloutId,
    pub notes: Notes,
}

/// The result of an orphaned node's rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrphanOutcome {
    /// This revision is permanent; `None` if nothing is installed.
    Back { version: Option<Revision> },
    /// Every rollback strategy failed.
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
