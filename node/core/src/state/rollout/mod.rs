//! The data types of rollouts. `crate::rollout` decides a rollout's next step.

pub mod failure;
pub mod finding;
pub mod harm;
mod harmed_nodes;
pub mod kind;
mod plan;
pub mod purpose;
pub mod task;

pub use crate::state::rollout::failure::{Accident, Cause, Failure, Interruption};
pub use crate::state::rollout::plan::{Because, Exemptions, LeftOut, Plan, PlanStep, Proposal, RelupBack};

use super::actor::Actor;
use super::app::Order;
use super::release::RevisionId;
use crate::driver::{Check, Measured, Method, RollbackStrategy};
use crate::format::FactOrText;
use crate::ids::{AppName, BootNonce, Generation, NodeId, RolloutId};
use crate::spec::AppSpec;
use crate::state::app::data::TaskMode;
use crate::state::app::failing::Failing;
use crate::state::app::shortfall::Shortfall;
use crate::state::app::spec_trial::SpecRestored;
use crate::state::rollout::finding::{Exercise, Finding, Observed};
use crate::state::rollout::harm::{Harm, Symptom};
use crate::state::rollout::task::TaskRun;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A plan that is being carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub id: RolloutId,
    pub plan: Arc<Plan>,
    /// The app's spec at the start. Later changes do not affect a running rollout.
    pub spec: AppSpec,
    /// The app's committed revision before the rollout. A rollback after `CommitDecided` restores `current` to it.
    pub previous: Option<RevisionId>,
    /// Incremented on every change. Decisions apply only to the sequence number they were made for.
    #[serde(rename = "revision")]
    pub sequence: u64,
    pub phase: Phase,
    pub paused: Option<Paused>,
    pub promoted: bool,
    pub nodes: BTreeMap<NodeId, Arc<NodeProgress>>,
    /// Saved so that a new leader never shortens a deadline.
    pub elapsed: Elapsed,
    pub started_by: FactOrText<Actor>,
    pub started_at: Timestamp,
    /// When it reached a terminal phase.
    pub ended_at: Option<Timestamp>,
    /// The tasks that have started, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskRun>,
    /// Failing nodes go first, and `already_unhealthy` does not apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failing_first: bool,
    /// It watches the nodes that it has not changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watches_peers: bool,
    /// Set if it brought a spec, and has ended without committing it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec_restored: Option<SpecRestored>,
    #[serde(default, skip_serializing_if = "TaskMode::is_default")]
    pub task_mode: TaskMode,
}

/// The time elapsed towards each deadline as last saved, excluding pauses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elapsed {
    /// Towards `rollout_deadline`.
    pub rollout: Duration,
    /// Towards `revert_deadline`.
    pub revert: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub by: FactOrText<Actor>,
    pub at: Timestamp,
}

/// The last five phases are terminal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Every node fetches, places and checks the release, without running it.
    Preparing,
    /// Canary, then batches.
    Rolling,
    /// Every node is healthy. They drain old code and report ready-to-commit, until `decided`.
    Committing {
        /// `CommitDecided` has been applied: the rollout only moves forward, unless a node fails.
        decided: bool,
    },
    /// The rollout has stopped advancing.
    Halted { reason: HaltReason },
    /// Touched nodes roll back: failed ones first, then the most recently upgraded.
    Reverting { reason: HaltReason },
    /// `to` is permanent on every node.
    Completed,
    /// Refused before anything changed.
    Refused {
        /// Per node: the failed check, and what to do.
        reasons: Vec<Refusal>,
    },
    /// Every touched node has its own `from` as the permanent revision again.
    Reverted { reason: HaltReason },
    /// Stopped without a rollback, for an operator to handle.
    Held {
        reason: HaltReason,
        /// The nodes that do not run their `from`.
        elsewhere: Vec<NodeId>,
    },
    /// The cluster cannot finish these nodes without an operator.
    NeedsOperator {
        reason: Option<HaltReason>,
        /// Per node: the problem, and what to do.
        nodes: Vec<UnresolvedNode>,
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
pub struct UnresolvedNode {
    pub node: NodeId,
    pub reason: FactOrText<Stuck>,
    /// Only in format 1; `words` derives the remedy from a fact.
    pub remedy: String,
}

/// Why a node needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stuck {
    /// The node is unreachable, and this order is pending.
    OutOfReach { order: Order },
    /// The node is reachable, but makes no progress on this order.
    NoProgress { order: Order },
    /// Every rollback strategy failed.
    #[serde(rename = "no-way-back")]
    NoRollback { app: AppName, tried: Vec<TriedStrategy> },
}

/// Why a rollout was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// `None` if it concerns the whole rollout.
    pub node: Option<NodeId>,
    pub check: String,
    /// Results of a node's own checks are stored as text.
    pub reason: FactOrText<NotReady>,
    /// From the node's own checks, or from format 1; `words` derives the remedy from a fact.
    pub remedy: String,
}

/// Why a node or the whole rollout is not ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotReady {
    /// The rollout's deadline passed during preparation.
    RolloutDeadline,
    /// The node found no other node to fetch the release from.
    CannotFetch {
        reason: String,
    },
    /// The policy requires `hot`, but the node can only restart.
    NotHot {
        reason: String,
        remedy: String,
    },
    OutOfReach,
    /// The node did not finish preparing in time.
    Slow,
    /// Its app was not healthy before the rollout.
    #[serde(rename = "sick")]
    Unhealthy,
    /// It is unknown whether its app was healthy before the rollout.
    HealthUnknown,
    /// More nodes are unhealthy, or of unknown health, than `max_unavailable` allows.
    #[serde(rename = "too-many-sick")]
    TooManyUnhealthy {
        #[serde(rename = "sick")]
        unhealthy: u32,
        limit: u32,
    },
    #[serde(rename = "nobody-left")]
    NoNodesLeft,
    /// The rollout's deadline passed while the task was running.
    TaskTooLong {
        task: String,
    },
    TaskFailed {
        reason: String,
    },
    TooFewHealthy(Shortfall),
    /// The node did not get the lease of an app with `instances = 1` in time.
    NoLease,
}

/// Why a rollout halted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HaltReason {
    NodeFailed {
        node: NodeId,
        failure: Failure,
    },
    /// The node made no progress before its deadline.
    NoProgress {
        node: NodeId,
        after: Duration,
    },
    /// The node stayed unreachable until its deadline.
    Unreachable {
        node: NodeId,
        after: Duration,
    },
    RolloutDeadline {
        after: Duration,
    },
    /// The node rolled back on its own.
    Orphaned {
        node: NodeId,
    },
    Aborted {
        by: FactOrText<Actor>,
        how: AbortMode,
    },
    /// Every node was skipped or removed. Format 1 stores this as an abort.
    #[serde(rename = "NobodyLeft")]
    NoNodesLeft,
    /// The gate `peers` found these symptoms on nodes that were unchanged.
    PeersFailed {
        symptoms: Vec<(NodeId, Symptom)>,
    },
    /// An unchanged node began to fail, and did not recover. The spec does not allow upgrading it.
    StillFailing {
        node: NodeId,
        how: Failing,
    },
    /// The next restart stayed ruled out by `min_healthy`.
    TooFewHealthy(Shortfall),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AbortMode {
    /// Stop, and leave every node as it is.
    Hold,
    /// Stop, and roll back touched nodes.
    Revert,
}

/// One node's part of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProgress {
    /// The node's zero-based position in the plan, after failing nodes have moved to the front.
    pub position: u32,
    /// From the plan, or changed by preflight.
    pub method: Method,
    /// The node's first order to upgrade. `Some` means the node is touched, even if it never responded.
    pub touched: Option<Generation>,
    /// For its newest order, the node had a turn and was reachable, but made no progress.
    #[serde(default)]
    pub had_its_turn: bool,
    /// The node rolled back on its own while it could not reach a leader.
    pub orphaned: bool,
    pub step: Step,
    /// The preflight results, once the node is ordered to upgrade. Until then they are in `step`.
    #[serde(default)]
    pub checks: Vec<Check>,
    /// Sent by the node's agent, separately from its responses to orders.
    #[serde(default)]
    pub notes: Notes,
    /// Set if the app was failing on this node before the rollout changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<Failing>,
    /// What began on this node during the rollout, while it was unchanged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harms: Vec<Harm>,
    /// The node had failed when it was ordered to roll back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
}

/// Details from a node's agent. No decision of the leader depends on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    /// The upgrade's impact on the app's processes, if measured.
    pub measured: Option<Measured>,
    /// Processes that still run old code.
    pub old_code: Vec<String>,
    /// Findings that do not fail the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Finding>,
    /// What the gates judged the node by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed: Option<Observed>,
    /// Which changed functions a canary has run so far. Stored from format 16 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exercise: Option<Exercise>,
}

/// A node's progress within a rollout. `generation` identifies the order that started the step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// No order yet.
    Planned,
    /// Ordered to prepare. `cannot_fetch` does not fail the node; the rollout waits.
    Preparing { generation: Generation, cannot_fetch: Option<String> },
    /// Placed and checked.
    Prepared { checks: Vec<Check> },
    /// The node cannot be upgraded.
    PrepareFailed { checks: Vec<Check> },
    /// The node is not part of the rollout.
    Skipped { reason: FactOrText<LeftOut> },
    /// Ordered to upgrade.
    Upgrading { generation: Generation, stage: Stage },
    /// The node passed its bake.
    Healthy { boot_nonce: BootNonce },
    /// The upgrade failed on this node.
    Failed { failure: Failure },
    /// Ordered to drain old code.
    Draining { generation: Generation, boot_nonce: BootNonce },
    /// No process of this VM boot runs old code.
    ReadyToCommit { boot_nonce: BootNonce },
    /// Ordered to make the release permanent. If the trial was lost, the node reinstalls it in its turn.
    Committing { generation: Generation, turn: Turn },
    /// `to` is permanent.
    Committed,
    /// Ordered to roll back, in its turn.
    Reverting { generation: Generation, turn: Turn, tried: Vec<TriedStrategy> },
    /// `from` is permanent again.
    Reverted { by: Option<RollbackStrategy> },
    /// Every rollback strategy failed.
    RevertFailed { tried: Vec<TriedStrategy> },
}

/// Permission to take a running app down. An order may stay pending for a long time, and many nodes may reconnect at
/// once, so only `max_in_flight` nodes have a turn at a time (S2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Turn {
    /// The node has not requested a turn, or has lost it.
    NotAsked,
    /// The node is waiting for its turn.
    Asked,
    /// The node may take its app down.
    Given,
}

/// Progress of an upgrade, as reported by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Ordered, but the node has not responded.
    Assigned,
    Installing,
    /// The node fully runs `to`, and its health is being monitored.
    Baking,
}

/// A failed rollback attempt.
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

    /// Whether the node was ever ordered to upgrade.
    #[must_use]
    pub fn has_touched(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|progress| progress.touched.is_some())
    }

    /// Whether it has run a task or changed a node, and so may be the cause of what happens to the app.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        !self.tasks.is_empty() || self.nodes.values().any(|progress| progress.touched.is_some())
    }

    /// In plan order.
    #[must_use]
    pub fn in_order(&self) -> Vec<(NodeId, &NodeProgress)> {
        let mut nodes: Vec<_> =
            self.nodes.iter().map(|(node, progress)| (*node, progress.as_ref())).collect();
        nodes.sort_by_key(|(_, progress)| progress.position);
        nodes
    }

    /// The first participating nodes in the plan. If one is skipped, the next takes its place, so that skipping a node
    /// cannot bypass the canary.
    pub(crate) fn canary_nodes(&self) -> Vec<(NodeId, &NodeProgress)> {
        let size = self.plan.steps.iter().filter(|step| step.canary).count();
        let takes_part =
            |(_, progress): &(NodeId, &NodeProgress)| !matches!(progress.step, Step::Skipped { .. });
        self.in_order().into_iter().filter(takes_part).take(size).collect()
    }

    /// How long the node must stay healthy, unless a gate extends that.
    #[must_use]
    pub fn bake_of(&self, node: NodeId) -> Duration {
        let policy = &self.spec.upgrade;
        if !self.bakes_as_canary(node) {
            return policy.bake;
        }
        policy.canary_bake.unwrap_or(policy.bake)
    }

    /// Whether the node is one of those that try the release for the others. Without a canary, that is the first one.
    #[must_use]
    pub fn acts_as_canary(&self, node: NodeId) -> bool {
        self.bakes_as_canary(node) || self.touched_newest_first().last() == Some(&node)
    }

    /// A canary whose app was failing or not installed does not show what the upgrade does to a working app. So the
    /// first node with a working app always counts too.
    fn bakes_as_canary(&self, node: NodeId) -> bool {
        let working = self.plan.steps.iter().filter(|step| step.from.is_some()).filter_map(|step| {
            let progress = self.nodes.get(&step.node)?;
            let counts = progress.failing.is_none() && !matches!(progress.step, Step::Skipped { .. });
            counts.then_some((progress.position, step.node))
        });
        let is_first_working = working.min().is_some_and(|(_, first)| first == node);
        let canaries = self.canary_nodes();
        canaries.iter().any(|(canary, _)| *canary == node) || (is_first_working && !canaries.is_empty())
    }

    /// The revision that the node upgrades from.
    #[must_use]
    pub fn from_of(&self, node: NodeId) -> Option<&RevisionId> {
        self.planned_step(node)?.from.as_ref()
    }

    /// The plan's step for this node.
    #[must_use]
    pub fn planned_step(&self, node: NodeId) -> Option<&PlanStep> {
        self.plan.steps.iter().find(|step| step.node == node)
    }
}
