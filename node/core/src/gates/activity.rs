//! What a node is doing with an app, which decides what its samples mean.

use crate::format::Format;
use crate::ids::{AppName, NodeId, ReleaseVersion, RolloutId};
use crate::spec::{AppSpec, DriverKind, GateAction, Gates, Signal};
use crate::state::ClusterState;
use crate::state::release::ReleaseId;
use crate::state::rollout::{Rollout, Step};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// The agent has not observed the app yet.
    #[default]
    Unknown,
    /// It runs this release, and nothing is being judged.
    Running(ReleaseVersion),
    /// It is installing this release, or rolling it back. No sample is taken until that is over.
    Changing(ReleaseVersion),
    Trial(Arc<Subject>),
    /// It runs the release that it had before this rollout, while other nodes may run the new one.
    Exposed(Arc<Subject>, Part),
}

/// What a rollout has done to a node that runs its previous release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The rollout is waiting for this node to prepare, so it has neither run a task nor changed any node.
    Preparing,
    /// The rollout may begin at any moment, and this node may be the last to learn of it.
    Unchanged,
    /// The node has been ordered to upgrade, and may have rolled back since.
    Touched,
}

impl Activity {
    /// Refines what the agent knows from its own orders with the app's rollout.
    #[must_use]
    pub fn in_rollout(self, state: &ClusterState, app: &AppName, node: NodeId) -> Self {
        let Self::Running(version) = &self else { return self };
        let rollout = state.apps.get(app).and_then(|app| state.rollout(app.rollout?).ok());
        let Some(rollout) = rollout.filter(|rollout| rollout.watches_peers) else { return self };
        let Some(from) = rollout.from_of(node).filter(|from| from.version == *version) else { return self };
        let part = match rollout.nodes.get(&node).map(|progress| &progress.step) {
            _ if rollout.has_touched(node) => Part::Touched,
            Some(Step::Planned | Step::Preparing { .. } | Step::PrepareFailed { .. }) => Part::Preparing,
            _ => Part::Unchanged,
        };
        let releases = [from.release(), rollout.plan.to.release()];
        Self::Exposed(Arc::new(Subject::new(rollout.id, releases, &rollout.spec)), part)
    }

    /// What the node does, and with which release.
    #[must_use]
    pub fn summary(&self) -> (&'static str, Option<&ReleaseVersion>) {
        match self {
            Self::Unknown => ("unknown", None),
            Self::Running(_) | Self::Exposed(..) => ("running", self.settled_version()),
            Self::Changing(version) => ("changing", Some(version)),
            Self::Trial(subject) => {
                (if subject.is_hot { "hot trial" } else { "trial" }, Some(&subject.to.version))
            }
        }
    }

    /// The release that runs, unless it is unknown, changing or on trial.
    pub(super) fn settled_version(&self) -> Option<&ReleaseVersion> {
        match self {
            Self::Running(version) => Some(version),
            Self::Exposed(subject, _) => Some(&subject.from.version),
            Self::Unknown | Self::Changing(_) | Self::Trial(_) => None,
        }
    }
}

/// A trial that the gates judge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub rollout: RolloutId,
    pub from: ReleaseId,
    pub to: ReleaseId,
    pub gates: Gates,
    /// Whether the app has a VM to collect signals in.
    pub has_vm: bool,
    /// Whether the processes keep the state that the old code built.
    pub is_hot: bool,
    /// Whether `to` has run before `from`. It is then judged only by whether it takes the site down.
    pub goes_back: bool,
    /// Whether this is the app's first installation. `from` is then the same as `to`, and crashes are only reported.
    pub is_first: bool,
    /// Whether the cluster can store all that a judgement has to say.
    pub has_format_16: bool,
    pub bake: Duration,
    /// Whether enough evidence ends the bake of a hot upgrade.
    pub may_end_early: bool,
    /// The longer of the canary's bake and the other nodes'.
    pub longest_bake: Duration,
    /// How much longer the bake may wait to see whether a problem lasts, without running into the deadline.
    pub longest_wait: Duration,
    /// The time between two runs of a Prometheus check.
    pub interval: Duration,
    /// The number of consecutive runs beyond its threshold after which it fails.
    pub failed_after: u32,
}

impl Subject {
    #[must_use]
    pub fn new(rollout: RolloutId, [from, to]: [ReleaseId; 2], spec: &AppSpec) -> Self {
        Self {
            rollout,
            from,
            to,
            gates: spec.upgrade.gates.as_deref().cloned().unwrap_or_default(),
            has_vm: spec.driver == DriverKind::Erlang,
            is_hot: true,
            goes_back: false,
            is_first: false,
            has_format_16: spec.format() >= Format::OF_0_7,
            bake: spec.upgrade.bake,
            may_end_early: spec.bake_may_end_early(),
            longest_bake: spec.upgrade.longest_bake(),
            longest_wait: spec.upgrade.progress_deadline / 2,
            interval: spec.health.interval,
            failed_after: spec.health.unhealthy_after,
        }
    }

    /// This trial as a return to an earlier revision. The faults that it had are accepted, so only an outage counts,
    /// and with `allows_downtime` that is only reported.
    #[must_use]
    pub fn going_back(self, allows_downtime: bool) -> Self {
        let action = |signal| match self.gates.action_in_outage(signal, false) {
            GateAction::Fail if allows_downtime => (signal, GateAction::Warn),
            action => (signal, action),
        };
        let actions = [Signal::ServerErrors, Signal::Latency].map(action).into();
        Self { gates: Gates { actions, ..Gates::default() }, goes_back: true, may_end_early: false, ..self }
    }
}

/// The nodes whose baselines `me` compares with: the next untouched ones in the plan, then those that were upgraded last.
#[must_use]
pub fn peers_to_ask(rollout: &Rollout, me: NodeId) -> Vec<NodeId> {
    const PEERS: usize = 4;
    let untouched = rollout.in_order().into_iter().filter(|(_, progress)| progress.touched.is_none());
    let all = untouched.map(|(node, _)| node).chain(rollout.touched_newest_first());
    all.filter(|node| *node != me).take(PEERS).collect()
}
