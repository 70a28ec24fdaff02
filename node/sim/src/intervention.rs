//! External events in a cluster: faults and operator orders. Some are triggered by a moment in a rollout, because a
//! time drawn in advance rarely hits a phase that lasts a few milliseconds.

use crate::chores::Chore;
use crate::deploys::Deploy;
use crate::genesis::node_id;
use crate::host::HostFault;
use crate::random::Random;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::rollout::plan::Goal;
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::{App, Removal};
use relupd_core::state::rollout::{AbortMode, Phase, Stage, Step};
use std::time::Duration;

/// A fault or an order. Hosts are numbered from 0.
#[derive(Clone, Debug, PartialEq)]
pub enum Intervention {
    /// `kill -9` of the daemon, which starts again after `down`.
    KillDaemon { host: usize, down: Duration },
    /// The daemon dies during a commit of its state file, `after` further commits.
    CrashInCommit { host: usize, after: u64, durable: bool, down: Duration },
    /// The host has no power for this time.
    PowerCut { host: usize, down: Duration },
    /// All hosts lose power at once, each for a different time.
    PowerCutAll { down: Vec<Duration> },
    /// `kill -9` of all daemons at once.
    KillAll { down: Vec<Duration> },
    /// An unauthorized peer contacts a host.
    UnauthorizedPeer { host: usize, poses_as: usize, flaw: CertificateFlaw },
    /// The host is permanently lost.
    Destroy { host: usize },
    /// Nothing gets through in this direction.
    CutLink { from: usize, to: usize, lasts: Duration },
    /// These hosts are separated from the others.
    Partition { side: Vec<usize>, lasts: Duration },
    /// Messages from and to this host take longer.
    SlowNetwork { host: usize, by: Duration, lasts: Duration },
    /// Messages are lost, duplicated and reordered.
    LossyNetwork { message_faults: MessageFaults, lasts: Duration },
    /// The next snapshot to each host is lost.
    LoseSnapshots,
    /// The state directory cannot be written.
    FullDisk { host: usize, lasts: Duration },
    /// Each commit takes this long.
    SlowDisk { host: usize, fsync: Duration, lasts: Duration },
    /// `SlowDisk` on all hosts.
    SlowDisks { fsync: Duration, lasts: Duration },
    /// Ledger writes take this long, while consensus continues at full speed on its own thread.
    SlowLedger { host: usize, fsync: Duration, lasts: Duration },
    /// There is no space for new files such as ledgers, but the raft log still fits into its own.
    AlmostFullDisk { host: usize, lasts: Duration },
    /// The daemon is not scheduled.
    Stall { host: usize, lasts: Duration },
    /// The monotonic clock jumps ahead.
    ClockJump { host: usize, by: Duration },
    /// The monotonic clock gains or loses `ppm` microseconds per second.
    ClockDrift { host: usize, ppm: i64 },
    /// The wall clock is wrong by this much from now on.
    WallClock { host: usize, wrong_by_ms: i64 },
    /// A fault of an app, or of its host.
    HostFault { host: usize, app: AppName, fault: HostFault },
    /// Fetching releases fails.
    NoFetch { host: usize, lasts: Duration },
    /// Waits for a moment of a rollout.
    Triggered(Box<Trigger>),
    /// All of them at once.
    Together(Vec<Intervention>),
    /// No host can reach any other.
    CutAllLinks { lasts: Duration },
    /// The ledger is corrupted while the daemon is down.
    DamageLedger { host: usize, app: AppName },
    /// Upgrades relupd: the daemon exits, and the newer version starts.
    Upgrade { host: usize, down: Duration },
    /// The hosts get new addresses, and their daemons restart.
    ChangeAddresses { hosts: Vec<usize>, down: Duration },
    /// An operator's order.
    Order(OperatorOrder),
}

impl Intervention {
    /// Redirects the intervention to this host, if it affects a single host.
    #[must_use]
    pub fn at(mut self, place: usize) -> Self {
        match &mut self {
            Self::KillDaemon { host, .. }
            | Self::CrashInCommit { host, .. }
            | Self::PowerCut { host, .. }
            | Self::UnauthorizedPeer { host, .. }
            | Self::Destroy { host }
            | Self::SlowNetwork { host, .. }
            | Self::FullDisk { host, .. }
            | Self::SlowDisk { host, .. }
            | Self::SlowLedger { host, .. }
            | Self::AlmostFullDisk { host, .. }
            | Self::Stall { host, .. }
            | Self::ClockJump { host, .. }
            | Self::ClockDrift { host, .. }
            | Self::WallClock { host, .. }
            | Self::HostFault { host, .. }
            | Self::NoFetch { host, .. }
            | Self::DamageLedger { host, .. }
            | Self::Upgrade { host, .. }
            | Self::Order(OperatorOrder::Repair { host, .. } | OperatorOrder::Remove { host }) => {
                *host = place
            }
            Self::Together(interventions) => {
                *interventions = interventions.drain(..).map(|intervention| intervention.at(place)).collect()
            }
            Self::Partition { side, .. } if side.len() == 1 => *side = vec![place],
            Self::Partition { .. }
            | Self::CutLink { .. }
            | Self::LossyNetwork { .. }
            | Self::LoseSnapshots
            | Self::CutAllLinks { .. }
            | Self::PowerCutAll { .. }
            | Self::KillAll { .. }
            | Self::SlowDisks { .. }
            | Self::ChangeAddresses { .. }
            | Self::Triggered(_)
            | Self::Order(_) => {}
        }
        self
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum OperatorOrder {
    /// Creates a plan and starts it after this delay, even if it is stale by then.
    Roll {
        app: AppName,
        goal: Goal,
        start_after: Duration,
    },
    /// Like `Roll`, but the plan brings a spec.
    Deploy {
        app: AppName,
        goal: Goal,
        start_after: Duration,
        deploy: Deploy,
    },
    Freeze {
        app: AppName,
        on: bool,
    },
    /// Resolves a task whose result is unknown.
    SettleTask {
        app: AppName,
        again: bool,
    },
    /// Applies the app's spec with this value of the variable that its behaviour depends on.
    Configure {
        app: AppName,
        value: u64,
    },
    Pause {
        app: AppName,
    },
    Resume {
        app: AppName,
    },
    Promote {
        app: AppName,
    },
    Abort {
        app: AppName,
        mode: AbortMode,
    },
    LiftQuarantines,
    Repair {
        host: usize,
        app: AppName,
    },
    SetRunning {
        app: AppName,
        running: bool,
    },
    /// Applies a spec with another policy.
    Apply {
        app: AppName,
    },
    End {
        app: AppName,
        removal: Removal,
    },
    /// Applies this spec, unless the app still exists.
    Create {
        spec: Box<AppSpec>,
    },
    /// Pushes the app's first release again.
    Push {
        app: AppName,
    },
    /// A daemon reports its version and address.
    Describe {
        host: usize,
    },
    /// Raises the cluster's format, even if some daemons cannot read it.
    RaiseFormat,
    Join {
        host: usize,
    },
    Remove {
        host: usize,
    },
    Drain {
        host: usize,
        keeps_apps: bool,
    },
    Undrain {
        host: usize,
    },
    Chore {
        app: AppName,
        chore: Chore,
    },
}

/// How many of 1000 messages are affected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageFaults {
    pub loss: u64,
    pub duplication: u64,
    /// Delayed by up to `delay`, so that later messages overtake them.
    pub reordering: u64,
    pub delay: Duration,
}

/// Why a peer's certificate gives no access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateFlaw {
    /// Signed by another cluster, with the id of a node of this one.
    OtherCluster,
    /// Signed by this cluster, but no node with this id was ever admitted.
    NeverAdmitted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutMoment {
    /// There is a plan that can be started.
    Planned,
    Preparing,
    Halted,
    /// A task is ordered.
    Task,
    /// `CommitDecided` is applied.
    Decided,
    /// This and the following variants are steps of a single node.
    Fetching,
    PrepareFailed,
    Prepared,
    Assigned,
    Installing,
    Baking,
    Healthy,
    Failed,
    Draining,
    Ready,
    Committing,
    Committed,
    Reverting,
    Reverted,
    RevertFailed,
}

const MOMENTS: [RolloutMoment; 19] = [
    RolloutMoment::Planned,
    RolloutMoment::Preparing,
    RolloutMoment::Halted,
    RolloutMoment::Decided,
    RolloutMoment::Fetching,
    RolloutMoment::PrepareFailed,
    RolloutMoment::Prepared,
    RolloutMoment::Assigned,
    RolloutMoment::Installing,
    RolloutMoment::Baking,
    RolloutMoment::Healthy,
    RolloutMoment::Failed,
    RolloutMoment::Draining,
    RolloutMoment::Ready,
    RolloutMoment::Committing,
    RolloutMoment::Committed,
    RolloutMoment::Reverting,
    RolloutMoment::Reverted,
    RolloutMoment::RevertFailed,
];

/// An intervention at a moment of a rollout.
#[derive(Clone, Debug, PartialEq)]
pub struct Trigger {
    pub moment: RolloutMoment,
    pub after: Duration,
    /// If the moment is a node's step, this is applied to that node.
    pub intervention: Intervention,
}

impl Trigger {
    /// Draws a trigger for this host and app. Uses `other` in 5 of 16 cases.
    pub fn draw(random: &mut Random, host: usize, app: &AppName, other: Intervention) -> Self {
        let moment = random.pick(&MOMENTS).copied().expect("there are moments");
        if moment == RolloutMoment::Planned {
            // The plan is started 20 ms after it was made, so both commands may be applied together.
            let after = Duration::from_micros(random.between(17_000, 21_000));
            return Self { moment, after, intervention: Intervention::Order(OperatorOrder::Remove { host }) };
        }
        let seconds = |random: &mut Random, low, high| Duration::from_secs(random.between(low, high));
        let host_fault = |fault| Intervention::HostFault { host, app: app.clone(), fault };
        let intervention = match random.below(16) {
            0 | 1 => Intervention::Order(OperatorOrder::Remove { host }),
            2 | 3 => Intervention::PowerCut { host, down: seconds(random, 1, 40) },
            4 => Intervention::Partition { side: vec![host], lasts: seconds(random, 20, 150) },
            5 => Intervention::KillDaemon { host, down: seconds(random, 0, 30) },
            6 => host_fault(HostFault::VmKilled),
            7 => host_fault(HostFault::ReleasesTorn),
            8 => Intervention::NoFetch { host, lasts: seconds(random, 5, 60) },
            9 => Intervention::Order(OperatorOrder::Abort { app: app.clone(), mode: AbortMode::Revert }),
            10 => Intervention::Stall { host, lasts: seconds(random, 1, 20) },
            _ => other,
        };
        Self { moment, after: Duration::from_micros(random.below(60_000)), intervention }
    }

    /// The intervention, directed at the affected node, if its moment has come.
    pub fn due_intervention(&self, state: &ClusterState, hosts: usize) -> Option<Intervention> {
        let found = self.moment.find(state)?;
        let place = found.and_then(|node| (0..hosts).find(|place| node_id(*place) == node));
        Some(place.map_or_else(|| self.intervention.clone(), |place| self.intervention.clone().at(place)))
    }
}

impl RolloutMoment {
    /// Whether a rollout is at this moment, and on which node if it is a node's step.
    fn find(self, state: &ClusterState) -> Option<Option<NodeId>> {
        if self == Self::Planned {
            let startable = |app: &App| {
                let fresh =
                    state.plans.values().any(|plan| plan.app == *app.name() && plan.basis == app.basis);
                app.rollout.is_none() && fresh
            };
            return state.apps.values().any(startable).then_some(None);
        }
        let running = || state.rollouts.values().filter(|rollout| rollout.needs_leader());
        let phase = |is: fn(&Phase) -> bool| running().any(|rollout| is(&rollout.phase)).then_some(None);
        match self {
            Self::Planned => None,
            Self::Preparing => phase(|phase| matches!(phase, Phase::Preparing)),
            Self::Halted => phase(|phase| matches!(phase, Phase::Halted { .. })),
            Self::Task => state.apps.values().any(|app| app.task.is_some()).then_some(None),
            Self::Decided => phase(|phase| matches!(phase, Phase::Committing { decided: true })),
            of_a_node => running()
                .flat_map(|rollout| rollout.in_order())
                .find(|(_, progress)| of_a_node.is_at(&progress.step))
                .map(|(node, _)| Some(node)),
        }
    }

    const fn is_at(self, step: &Step) -> bool {
        match step {
            Step::Preparing { .. } => matches!(self, Self::Fetching),
            Step::PrepareFailed { .. } => matches!(self, Self::PrepareFailed),
            Step::Prepared { .. } => matches!(self, Self::Prepared),
            Step::Upgrading { stage: Stage::Assigned, .. } => matches!(self, Self::Assigned),
            Step::Upgrading { stage: Stage::Installing, .. } => matches!(self, Self::Installing),
            Step::Upgrading { stage: Stage::Baking, .. } => matches!(self, Self::Baking),
            Step::Healthy { .. } => matches!(self, Self::Healthy),
            Step::Failed { .. } => matches!(self, Self::Failed),
            Step::Draining { .. } => matches!(self, Self::Draining),
            Step::ReadyToCommit { .. } => matches!(self, Self::Ready),
            Step::Committing { .. } => matches!(self, Self::Committing),
            Step::Committed => matches!(self, Self::Committed),
            Step::Reverting { .. } => matches!(self, Self::Reverting),
            Step::Reverted { .. } => matches!(self, Self::Reverted),
            Step::RevertFailed { .. } => matches!(self, Self::RevertFailed),
            Step::Planned | Step::Skipped { .. } => false,
        }
    }
}
