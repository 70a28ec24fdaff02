//! What the leader knows about a rollout, and what it concludes.

use crate::format::FactOrText;
use crate::ids::{NodeId, RolloutId};
use crate::state::ClusterState;
use crate::state::actor::Actor;
use crate::state::app::shortfall::Shortfall;
use crate::state::app::{App, Instance, Order};
use crate::state::command::Decision;
use crate::state::rejection::Rejection;
use crate::state::rollout::{Elapsed, HaltReason, NodeProgress, NotReady, Refusal, Rollout};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The decisions that are due for a rollout, and what it waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the decisions have to be proposed"]
pub struct Assessment {
    /// To be proposed together, in this order.
    pub decisions: Vec<Decision>,
    /// Why the rollout cannot continue yet.
    pub waiting: Vec<Waiting>,
}

impl Assessment {
    pub(crate) fn decide(decision: Decision) -> Self {
        Self { decisions: vec![decision], waiting: Vec::new() }
    }

    pub(crate) fn halt(reason: HaltReason) -> Self {
        Self::decide(Decision::Halt { reason })
    }

    pub(crate) fn push(&mut self, decision: Decision) {
        self.decisions.push(decision);
    }

    pub(crate) fn wait(&mut self, waiting: Waiting) {
        self.waiting.push(waiting);
    }

    /// The nodes that these decisions order to upgrade, or give a turn.
    pub(crate) fn starting(&self) -> Vec<NodeId> {
        let node_of = |decision: &Decision| match decision {
            Decision::GiveTurn { node } | Decision::Assign { node, order: Order::Upgrade } => Some(*node),
            _ => None,
        };
        self.decisions.iter().filter_map(node_of).collect()
    }
}

/// A pause blocks new upgrade orders. Failures are still detected, and a rollback is never paused.
pub(crate) fn paused(view: &View<'_>) -> Option<Waiting> {
    view.rollout.paused.as_ref().map(|paused| Waiting::Resume { paused_by: paused.by.clone() })
}

/// The inputs to a decision about one rollout.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub state: &'a ClusterState,
    pub rollout: &'a Rollout,
    pub app: &'a App,
    /// How long each node has been silent, measured by this leader. A node that is missing here has not been heard from
    /// since the election, so its state is unknown, not dead.
    pub silence: &'a BTreeMap<NodeId, Duration>,
    /// Time elapsed toward each deadline: the committed part, plus what this leader has measured since.
    pub elapsed: Elapsed,
    /// How long each node has been in its current step without progress, excluding pauses. A new leader restarts these
    /// timers, which can extend a deadline but never shorten it.
    pub stalled: &'a BTreeMap<NodeId, Duration>,
}

/// A node that is silent for this long is considered unreachable. No live follower is silent for this long (heartbeats
/// are sent every 200 ms, and an election takes about 1 s). It only starts a wait; the policy's deadlines decide what
/// happens next.
pub const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

impl<'a> View<'a> {
    /// Fails if the rollout's app has been removed.
    pub fn new(
        state: &'a ClusterState,
        rollout: &'a Rollout,
        silence: &'a BTreeMap<NodeId, Duration>,
        elapsed: Elapsed,
        stalled: &'a BTreeMap<NodeId, Duration>,
    ) -> Result<Self, Rejection> {
        let app = state.app(&rollout.plan.app)?;
        Ok(Self { state, rollout, app, silence, elapsed, stalled })
    }

    pub(crate) fn silent_for(&self, node: NodeId) -> Duration {
        self.silence.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.silent_for(node) >= UNREACHABLE_AFTER
    }

    pub(crate) fn stalled_for(&self, node: NodeId) -> Duration {
        self.stalled.get(&node).copied().unwrap_or_default()
    }

    /// The time since any node last made progress.
    pub(crate) fn idle_for(&self) -> Duration {
        self.rollout.nodes.keys().map(|node| self.stalled_for(*node)).min().unwrap_or_default()
    }

    /// The nodes that count toward `min_healthy`.
    pub(crate) fn healthy_nodes(&self) -> BTreeSet<NodeId> {
        self.state.healthy_nodes(self.app, |node| !self.is_unreachable(node))
    }

    pub(crate) fn instance(&self, node: NodeId) -> Option<&'a Instance> {
        self.app.instances.get(&node).map(Arc::as_ref)
    }

    /// The nodes in progress, across all rollouts of the app (S2).
    pub(crate) fn in_flight(&self) -> Vec<NodeId> {
        self.state.in_flight(self.app)
    }

    pub(crate) fn in_order(&self) -> Vec<(NodeId, &'a NodeProgress)> {
        self.rollout.in_order()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// For an operator to resume it.
    Resume {
        paused_by: FactOrText<Actor>,
    },
    /// For an operator to promote the canary.
    Promotion {
        canary: Vec<NodeId>,
    },
    Preparing {
        node: NodeId,
        waited: Duration,
        deadline: Duration,
    },
    /// The node cannot fetch the release and is retrying.
    Fetching {
        node: NodeId,
        waited: Duration,
        reason: String,
    },
    /// The node cannot decrypt the app's secrets until a voter seals them for it.
    Secrets {
        node: NodeId,
    },
    /// The node cannot start the only instance until it has the lease, and these nodes no longer do.
    Lease {
        node: NodeId,
        holders: Vec<NodeId>,
    },
    /// The node is running this task. The durations refer to the whole rollout.
    Task {
        node: NodeId,
        task: String,
        waited: Duration,
        deadline: Duration,
    },
    /// The state of the node's task is unknown until the node is reachable again.
    TaskNodeUnreachable {
        node: NodeId,
        silent_for: Duration,
    },
    /// An operator must check whether the task completed.
    TaskUnknown {
        rollout: RolloutId,
        node: NodeId,
        task: String,
    },
    /// A task of an earlier rollout is still running.
    EarlierTask {
        node: NodeId,
        rollout: RolloutId,
    },
    /// For a reachable node that can run the task.
    NoNodeForTask {
        task: String,
    },
    /// It is unknown whether the node was healthy before the rollout.
    FirstHealth {
        node: NodeId,
        waited: Duration,
        deadline: Duration,
    },
    Installing {
        node: NodeId,
        waited: Duration,
        deadline: Duration,
    },
    Baking {
        node: NodeId,
        waited: Duration,
        bake: Duration,
        deadline: Duration,
    },
    /// `max_in_flight` nodes are in progress.
    InFlight {
        limit: u32,
        nodes: Vec<NodeId>,
    },
    OutOfReach {
        node: NodeId,
        silent_for: Duration,
        deadline: Duration,
    },
    Draining {
        node: NodeId,
        waited: Duration,
        deadline: Duration,
        /// The processes that are known to be still running old code.
        processes: Vec<String>,
    },
    Committing {
        node: NodeId,
        waited: Duration,
    },
    Reverting {
        node: NodeId,
        waited: Duration,
        deadline: Duration,
    },
    /// The node lost its trial and is reinstalling the release.
    Reinstalling {
        node: NodeId,
        waited: Duration,
    },
    /// The node's order would take its app down, and `max_in_flight` other nodes are in progress.
    Turn {
        node: NodeId,
        limit: u32,
        after: Vec<NodeId>,
    },
    /// The rollout has not changed the node, but its instance has begun to fail.
    Recovery {
        node: NodeId,
        waited: Duration,
        deadline: Duration,
    },
    /// For more healthy instances, before the next one is stopped.
    MinHealthy {
        shortfall: Shortfall,
        waited: Duration,
        deadline: Duration,
    },
    /// The node rolls back once the instance that was restarted on `after` is healthy.
    Restarted {
        node: NodeId,
        after: NodeId,
        waited: Duration,
        deadline: Duration,
    },
}

impl Waiting {
    /// The node that this wait concerns, if any.
    #[must_use]
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Self::Resume { .. }
            | Self::Promotion { .. }
            | Self::InFlight { .. }
            | Self::NoNodeForTask { .. } => None,
            Self::MinHealthy { shortfall, .. } => Some(shortfall.node),
            Self::Preparing { node, .. }
            | Self::Recovery { node, .. }
            | Self::Restarted { node, .. }
            | Self::Fetching { node, .. }
            | Self::FirstHealth { node, .. }
            | Self::Installing { node, .. }
            | Self::Baking { node, .. }
            | Self::OutOfReach { node, .. }
            | Self::Draining { node, .. }
            | Self::Committing { node, .. }
            | Self::Reverting { node, .. }
            | Self::Reinstalling { node, .. }
            | Self::Turn { node, .. }
            | Self::Secrets { node }
            | Self::Lease { node, .. }
            | Self::Task { node, .. }
            | Self::TaskNodeUnreachable { node, .. }
            | Self::TaskUnknown { node, .. }
            | Self::EarlierTask { node, .. } => Some(*node),
        }
    }
}

pub(super) fn no_nodes_left() -> Decision {
    Decision::Refuse { reasons: vec![refusal(None, "nodes", NotReady::NoNodesLeft)] }
}

pub(super) fn refusal(node: Option<NodeId>, check: &str, why: NotReady) -> Refusal {
    Refusal { node, check: check.to_owned(), reason: FactOrText::Fact(why), remedy: String::new() }
}
