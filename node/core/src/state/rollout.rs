//! Plans and rollouts as data. `crate::rollout` makes plans and decides what to do next with a rollout.

pub use super::event::{Accident, Cause, Failure, Interruption};

use crate::driver::{Check, Measured, Method, RollbackStrategy};
use crate::format::Told;
use crate::ids::{AppName, BootNonce, Generation, NodeId, PlanId, ReleaseVersion, RolloutId};
use crate::spec::AppSpec;
use crate::state::app::Order;
use crate::state::command::Actor;
use crate::state::release::RevisionId;
use crate::state::task::TaskRun;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The steps of a rollout, in order. Never changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub id: PlanId,
    pub app: AppName,
    /// The app's `basis` when the plan was made.
    pub basis: u64,
    /// The pair for every node.
    pub to: RevisionId,
    /// In the order of execution.
    pub steps: Vec<PlanStep>,
    pub purpose: Purpose,
    pub made_by: Told<Actor>,
    pub made_at: Timestamp,
    /// Nodes that lose the app when the rollout completes. Since format 11.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<NodeId>,
    /// Whether the app's tasks run before any node changes. Since format 11.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_tasks: bool,
}

/// One node's part of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanStep {
    pub node: NodeId,
    /// `None` if nothing is installed.
    pub from: Option<RevisionId>,
    pub method: Method,
    pub because: Told<Because>,
    /// Rungs that could revert it, gentlest first.
    #[serde(rename = "way_back")]
    pub rollback: Vec<RollbackStrategy>,
    pub canary: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Because {
    /// Nothing is installed yet.
    First,
    /// The app's policy is `restart`.
    Policy,
    /// The app's driver can only restart.
    Driver,
    /// The fake driver can do everything.
    Fake,
    /// The running version is not in the catalog.
    Unknown {
        version: ReleaseVersion,
    },
    /// The releases have different ERTS versions, or one has none.
    OtherErts {
        from: Option<String>,
        to: Option<String>,
    },
    /// A library changes that TLS distribution runs on. Since format 11.
    CarriesTls {
        library: String,
    },
    /// The relup of `to` contains an upgrade from `from`.
    Up {
        from: ReleaseVersion,
        to: ReleaseVersion,
        back: RelupBack,
    },
    /// The relup of `from` contains a downgrade to `to`.
    Down {
        from: ReleaseVersion,
        to: ReleaseVersion,
        back: RelupBack,
    },
    NoRelup {
        from: ReleaseVersion,
        to: ReleaseVersion,
    },
    /// These settings have changed. A VM has them from its start on. None: those that it has are unknown.
    Settings {
        names: Vec<String>,
    },
    /// An operator has ordered a restart.
    Ordered,
    /// The app runs here without relupd.
    Adopted,
    /// The policy demands `hot` despite this reason; preflight refuses it.
    Insists {
        against: Box<Because>,
    },
}

/// Whether the relup also leads back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelupBack {
    Hot,
    /// Only by restart, which the policy accepts.
    Accepted,
    /// Only by restart.
    Missing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// An operator rolls out a release.
    Roll,
    /// The cluster brings one node to the app's committed release.
    CatchUp,
    /// An operator goes back to an earlier pair. Sick nodes are what this is for. Since format 11.
    Return,
}

/// A plan that is carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub id: RolloutId,
    pub plan: Arc<Plan>,
    /// The app's spec at the start. Later changes do not affect a running rollout.
    pub spec: AppSpec,
    /// The app's committed pair before the rollout. `current` returns to it if the rollout reverts after
    /// `CommitDecided`.
    pub previous: Option<RevisionId>,
    /// Rises with every change. Decisions apply only to the revision that they were made for.
    #[serde(rename = "revision")]
    pub sequence: u64,
    pub phase: Phase,
    pub paused: Option<Paused>,
    pub promoted: bool,
    pub nodes: BTreeMap<NodeId, Arc<NodeProgress>>,
    /// Saved so that a new leader never shortens a deadline.
    pub elapsed: Elapsed,
    pub started_by: Told<Actor>,
    pub started_at: Timestamp,
    /// When it reached a terminal phase.
    pub ended_at: Option<Timestamp>,
    /// Those that have begun, in their order. Since format 11.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskRun>,
}

/// Time used up of each deadline, as last saved, without pauses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elapsed {
    /// Of `rollout_deadline`.
    pub rollout: Duration,
    /// Of `revert_deadline`.
    pub revert: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub by: Told<Actor>,
    pub at: Timestamp,
}

/// The last five phases are terminal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Every node fetches, places and checks the release; nothing of it runs yet.
    Preparing,
    /// Canary, then batches.
    Rolling,
    /// Every node is healthy. They drain old code and report ready-to-commit, until `decided`.
    Committing {
        /// `CommitDecided` is applied: from here the rollout only goes forward, unless a verdict fails.
        decided: bool,
    },
    /// No more orders forward.
    Halted { reason: HaltReason },
    /// Touched nodes revert: failed ones first, then the newest.
    Reverting { reason: HaltReason },
    /// `to` is permanent on every node.
    Completed,
    /// Refused before anything changed.
    Refused {
        /// Per node: the failed check, and what to do.
        reasons: Vec<Refusal>,
    },
    /// On every touched node its own `from` is permanent again.
    Reverted { reason: HaltReason },
    /// Stopped in place, for an operator.
    Held {
        reason: HaltReason,
        /// The nodes that do not run their `from`.
        elsewhere: Vec<NodeId>,
    },
    /// The cluster cannot finish these nodes without an operator.
    NeedsOperator {
        reason: Option<HaltReason>,
        /// Per node: the problem, and what to do.
        nodes: Vec<Stranded>,
    },
}

impl Phase {
    /// Whether the rollout has ended.
    #[must_use]
    pub const fn is_terminal(&self) -> bool {
        match self {
            Self::Preparing
            | Self::Rolling
            | Self::Committing { .. }
            | Self::Halted { .. }
            | Self::Reverting { .. } => false,
            Self::Completed
            | Self::Refused { .. }
            | Self::Reverted { .. }
            | Self::Held { .. }
            | Self::NeedsOperator { .. } => true,
        }
    }
}

/// A node that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stranded {
    pub node: NodeId,
    pub reason: Told<Stuck>,
    /// Only in format 1; `words` derives the remedy from a fact.
    pub remedy: String,
}

/// Why a node needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stuck {
    /// It is out of reach, and this order is pending.
    OutOfReach { order: Order },
    /// It is within reach, and makes no progress with this order.
    NoProgress { order: Order },
    /// Every rung failed.
    #[serde(rename = "no-way-back")]
    NoRollback { app: AppName, tried: Vec<TriedStrategy> },
}

/// Why a rollout was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// `None` if it concerns the whole rollout.
    pub node: Option<NodeId>,
    pub check: String,
    /// A node's own checks come as text.
    pub reason: Told<Unready>,
    /// From the node's own checks, or from format 1; `words` derives the remedy from a fact.
    pub remedy: String,
}

/// Why a node or the whole rollout is not ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unready {
    /// The rollout's deadline passed during preparation.
    RolloutDeadline,
    /// The node found no other node to fetch the release from.
    CannotFetch {
        reason: String,
    },
    /// The policy demands `hot`, and the node can only restart.
    NotHot {
        reason: String,
        remedy: String,
    },
    OutOfReach,
    /// It did not finish in time.
    Slow,
    /// Its app was not healthy before the rollout.
    #[serde(rename = "sick")]
    Unhealthy,
    /// It is unknown whether its app was healthy before the rollout.
    HealthUnknown,
    /// More nodes are sick, or of unknown health, than `max_unavailable` allows.
    #[serde(rename = "too-many-sick")]
    TooManyUnhealthy {
        #[serde(rename = "sick")]
        unhealthy: u32,
        limit: u32,
    },
    NobodyLeft,
    /// The deadline of the rollout passed while it ran.
    TaskTooLong {
        task: String,
    },
    TaskFailed {
        reason: String,
    },
}

/// Why a node takes no part in a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeftOut {
    OutOfReach {
        silent_for: Duration,
    },
    /// Its app was not healthy before the rollout.
    #[serde(rename = "sick")]
    Unhealthy,
    /// It is unknown whether its app was healthy before the rollout.
    HealthUnknown,
    Removed,
}

/// Why a rollout halted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HaltReason {
    /// The node's verdict is failed.
    NodeFailed {
        node: NodeId,
        failure: Failure,
    },
    /// The node made no progress until its deadline.
    NoProgress {
        node: NodeId,
        after: Duration,
    },
    /// The node was out of reach until its deadline.
    Unreachable {
        node: NodeId,
        after: Duration,
    },
    RolloutDeadline {
        after: Duration,
    },
    /// The node had reverted by itself.
    Orphaned {
        node: NodeId,
    },
    Aborted {
        by: Told<Actor>,
        how: AbortMode,
    },
    /// Every node was left out or removed. Format 1 stores it as an abort.
    NobodyLeft,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AbortMode {
    /// Stop, and leave every node as it is.
    Hold,
    /// Stop, and revert touched nodes.
    Revert,
}

/// One node's part of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProgress {
    /// Its place in the plan, from 0.
    pub position: u32,
    /// From the plan, or changed by preflight.
    pub method: Method,
    /// The node's first order to upgrade. `Some` means touched, even if the node never answered.
    pub touched: Option<Generation>,
    /// Under its newest order it had a turn, was within reach, and made no progress.
    #[serde(default)]
    pub had_its_turn: bool,
    /// It reverted by itself while it had no contact.
    pub orphaned: bool,
    pub step: Step,
    /// Results of preflight, once the node is ordered to upgrade. Until then they are in `step`.
    #[serde(default)]
    pub checks: Vec<Check>,
    /// From the node's agent, beside its answers to orders.
    #[serde(default)]
    pub notes: Notes,
}

/// Details from a node's agent, for people. The cluster decides nothing by them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    /// Cost of the installation for the app's processes, if measured.
    pub measured: Option<Measured>,
    /// Processes that still run old code.
    pub old_code: Vec<String>,
}

/// Where a node is within a rollout. `generation` is the order that led here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// No order yet.
    Planned,
    /// Ordered to prepare. `cannot_fetch` is no failure of the node; the rollout waits.
    Preparing { generation: Generation, cannot_fetch: Option<String> },
    /// Placed and checked.
    Prepared { checks: Vec<Check> },
    /// It cannot be upgraded.
    PrepareFailed { checks: Vec<Check> },
    /// It takes no part.
    Skipped { reason: Told<LeftOut> },
    /// Ordered to upgrade.
    Upgrading { generation: Generation, stage: Stage },
    /// The verdict is healthy.
    Healthy { boot_nonce: BootNonce },
    /// The verdict is failed.
    Failed { failure: Failure },
    /// Ordered to drain old code.
    Draining { generation: Generation, boot_nonce: BootNonce },
    /// In this VM boot.
    ReadyToCommit { boot_nonce: BootNonce },
    /// Ordered to make the release permanent. If the trial was lost, it installs again in its turn.
    Committing { generation: Generation, turn: Turn },
    /// `to` is permanent.
    Committed,
    /// Ordered to revert, in its turn.
    Reverting { generation: Generation, turn: Turn, tried: Vec<TriedStrategy> },
    /// `from` is permanent again.
    Reverted { by: Option<RollbackStrategy> },
    /// Every rung failed.
    RevertFailed { tried: Vec<TriedStrategy> },
}

/// Permission to take a running app down. An order may stay pending for long, and many nodes may return at
/// once, so only `max_in_flight` nodes have a turn at a time (S2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Turn {
    /// The node has not asked for a turn, or has lost it.
    NotAsked,
    /// The node waits for its turn.
    Asked,
    /// The node may take its app down.
    Given,
}

/// Progress of an upgrade, as reported by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Ordered, without an answer from the node.
    Assigned,
    Installing,
    /// It runs `to` entirely, and its health is being watched.
    Baking,
}

/// A failed attempt to revert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriedStrategy {
    #[serde(rename = "rung")]
    pub strategy: RollbackStrategy,
    pub reason: String,
}

impl Rollout {
    /// All nodes that were ever ordered to upgrade, newest first.
    #[must_use]
    pub fn touched_newest_first(&self) -> Vec<NodeId> {
        let mut touched: Vec<_> =
            self.nodes.iter().filter_map(|(node, progress)| Some((progress.touched?, *node))).collect();
        touched.sort_unstable_by(|a, b| b.cmp(a));
        touched.into_iter().map(|(_, node)| node).collect()
    }

    /// In the order of the plan.
    #[must_use]
    pub fn in_order(&self) -> Vec<(NodeId, &NodeProgress)> {
        let mut nodes: Vec<_> =
            self.nodes.iter().map(|(node, progress)| (*node, progress.as_ref())).collect();
        nodes.sort_by_key(|(_, progress)| progress.position);
        nodes
    }

    /// The pair that the node comes from.
    #[must_use]
    pub fn from_of(&self, node: NodeId) -> Option<&RevisionId> {
        self.plan.steps.iter().find(|step| step.node == node)?.from.as_ref()
    }
}
