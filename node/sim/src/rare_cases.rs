//! Interventions that provoke rare cases, mostly step transitions. Some of these steps last a few milliseconds and
//! others need two faults at once, so random faults hit them in only one of many thousand seeds.

use crate::genesis::{Shape, VERSIONS, version};
use crate::host::{HostFault, ReleaseOdds};
use crate::intervention::{Intervention, OperatorOrder, RolloutMoment, Trigger};
use crate::random::Random;
use relupd_core::format::Format;
use relupd_core::ids::AppName;
use relupd_core::rollout::plan::Goal;
use relupd_core::spec::{
    AlreadyUnhealthy, AppSpec, GateAction, MethodPolicy, MinHealthy, OnFailure, Orphan, Permanent, Promote,
    UpgradePolicy,
};
use relupd_core::state::rollout::AbortMode;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A node loses contact in this step, rolls back or fails to, and reports that before it gets another order.
    Isolated(RolloutMoment),
    /// A failed node is removed before it is ordered to roll back.
    FailedIsRemoved,
    /// A node that cannot be upgraded is removed before the rollout is refused.
    UnpreparedIsRemoved,
    /// A node whose rollback failed is removed while others are still rolling back.
    StuckIsRemoved,
    /// A halted rollout is aborted before it starts to roll back.
    HaltedIsAborted,
    /// A node's app keeps crashing while its release is being made permanent.
    FailsCommitting,
    /// A node's app dies after its healthy verdict, and the node reports that only after its next order.
    LateReport,
    /// A host is permanently lost after the decision to commit, before its release is permanent.
    LostWhileCommitting,
    /// Two nodes that run a trial are unreachable until their rollout has ended without them.
    TwoAreCutOff,
    /// A trial's VM dies in this step, while the daemon is down. On some hosts it is up again before the daemon is.
    DiesUnseen(RolloutMoment),
    /// The daemon dies at the start of a rollback, usually before the app has been stopped.
    RollbackIsInterrupted,
    /// A host joins, and its first snapshot is lost.
    SnapshotIsLost,
    /// A host starts a read while the reply to an earlier one is in flight, and entries are committed in between.
    ReadsOverlap,
    /// A node needs more passing health check rounds than fit into its bake, and a lost link resets the count.
    BakeIsShort,
    /// An operator repairs a node whose trial was held.
    HeldTrialIsRepaired,
    /// Code is loaded manually on a node that is waiting for its turn in a paused rollout.
    PatchedWhilePaused,
    /// A rollout is aborted during its task, and the next one starts while that task is being stopped.
    TaskOutlivesRollout,
    /// A VM turns out to need a restart after it has passed the checks for a hot upgrade.
    NeedsRestartLate,
    /// A node installs and bakes its release while it is cut off, so its first report is the healthy verdict.
    BakesUnseen,
    /// A rollout is aborted while a node records its installation in the ledger.
    AbortedDuringLedgerWrite,
    /// A node cannot record its installation in the ledger.
    LedgerWriteFails,
    /// One node's app is down when a deploy could upgrade a working node along with it.
    FailingBesideWorking,
    /// The nodes of each app harm each other, with no further intervention.
    Clustered,
    /// The same, but every release is harmful, has no other flaw, and bakes long enough for the gates.
    HarmSpreads,
    /// A clustered app loses a host that it needs for `min_healthy` during a rollout.
    QuorumIsAtRisk,
    /// An unchanged node of a clustered app becomes unhealthy, and the spec does not allow upgrading it.
    OldNodeStaysUnhealthy,
    /// Every instance of a clustered app gets stuck, during a rollout or between two.
    AllAreStuck,
}

/// Steps in which a node may be running a trial, which it rolls back if it loses contact.
const HOLDS_A_TRIAL: [RolloutMoment; 9] = [
    RolloutMoment::Assigned,
    RolloutMoment::Installing,
    RolloutMoment::Baking,
    RolloutMoment::Healthy,
    RolloutMoment::Draining,
    RolloutMoment::Ready,
    RolloutMoment::Committing,
    // Listed twice, because the leader's next order usually arrives before the node's own report.
    RolloutMoment::Failed,
    RolloutMoment::Failed,
];

#[derive(Debug)]
pub struct RareCase {
    kind: Kind,
    random: Random,
}

impl RareCase {
    pub fn of(seed: u64) -> Option<Self> {
        if Shape::has_scheduling(seed) {
            return None;
        }
        let mut random = Random::new(seed, "traps");
        let clustered = match Random::new(seed, "cluster").below(1000) {
            0..=49 => Some(Kind::Clustered),
            50..=84 => Some(Kind::HarmSpreads),
            85..=104 => Some(Kind::QuorumIsAtRisk),
            105..=129 => Some(Kind::OldNodeStaysUnhealthy),
            130..=149 => Some(Kind::AllAreStuck),
            _ => None,
        };
        if let Some(kind) = clustered {
            return Some(Self { kind, random });
        }
        let kind = match random.below(1000) {
            0..=299 => match random.below(11) {
                0..=4 => Kind::Isolated(random.pick(&HOLDS_A_TRIAL).copied().expect("there are moments")),
                5 => Kind::FailedIsRemoved,
                6 => Kind::UnpreparedIsRemoved,
                7 => Kind::StuckIsRemoved,
                8 => Kind::LateReport,
                9 => Kind::FailsCommitting,
                _ => Kind::HaltedIsAborted,
            },
            300..=339 => Kind::LostWhileCommitting,
            340..=379 => Kind::TwoAreCutOff,
            380..=419 => Kind::DiesUnseen(RolloutMoment::Baking),
            420..=459 => Kind::RollbackIsInterrupted,
            460..=499 => Kind::SnapshotIsLost,
            500..=539 => Kind::ReadsOverlap,
            540..=559 => Kind::BakeIsShort,
            560..=579 => Kind::HeldTrialIsRepaired,
            580..=619 => Kind::PatchedWhilePaused,
            620..=659 => Kind::TaskOutlivesRollout,
            660..=679 => Kind::NeedsRestartLate,
            680..=699 => Kind::BakesUnseen,
            // The links must be cut between the order and the node's first report.
            700..=759 => Kind::Isolated(RolloutMoment::Assigned),
            760..=789 => Kind::AbortedDuringLedgerWrite,
            790..=819 => Kind::LedgerWriteFails,
            820..=879 => Kind::DiesUnseen(RolloutMoment::Installing),
            880..=939 => Kind::FailingBesideWorking,
            _ => return None,
        };
        Some(Self { kind, random })
    }

    pub const fn is_clustered(&self) -> bool {
        matches!(
            self.kind,
            Kind::Clustered
                | Kind::HarmSpreads
                | Kind::QuorumIsAtRisk
                | Kind::OldNodeStaysUnhealthy
                | Kind::AllAreStuck
        )
    }

    /// Changes the cluster and its apps' policies so that the case can happen.
    pub fn adapt(&self, shape: &mut Shape) {
        if matches!(self.kind, Kind::LostWhileCommitting | Kind::TwoAreCutOff | Kind::QuorumIsAtRisk) {
            // The remaining voters must be a majority, and no release may fail earlier.
            (shape.voters, shape.odds) = (5, ReleaseOdds::NONE);
        }
        if self.is_clustered() && self.kind != Kind::Clustered {
            shape.odds = ReleaseOdds::NONE;
            shape.harmful = if self.kind == Kind::HarmSpreads { 1000 } else { 0 };
        }
        if matches!(self.kind, Kind::NeedsRestartLate | Kind::FailingBesideWorking) {
            shape.format = Format::NEWEST;
        }
        for app in &mut shape.apps {
            self.adapt_policy(app);
        }
    }

    fn adapt_policy(&self, app: &mut AppSpec) {
        match self.kind {
            Kind::Isolated(moment) => {
                let (after, stagger) = (Duration::from_secs(15), Duration::from_secs(5));
                app.upgrade.orphan = Orphan::Revert { after, stagger };
                app.upgrade.permanent =
                    if moment == RolloutMoment::Committing { Permanent::PerNode } else { Permanent::AtEnd };
            }
            Kind::UnpreparedIsRemoved => app.upgrade.method = MethodPolicy::Hot,
            // A healthy node gets its next order at once.
            Kind::LateReport => app.upgrade.permanent = Permanent::PerNode,
            Kind::LostWhileCommitting => hurry(&mut app.upgrade),
            Kind::BakesUnseen => {
                hurry(&mut app.upgrade);
                app.upgrade.orphan = Orphan::Hold;
            }
            Kind::TwoAreCutOff => {
                hurry(&mut app.upgrade);
                // The two hosts that are cut off go first, and keep their trials until they return.
                app.upgrade.canary = 2;
                app.upgrade.orphan = Orphan::Hold;
                app.upgrade.on_failure = OnFailure::Revert;
                app.upgrade.progress_deadline = Duration::from_secs(30);
                app.upgrade.revert_deadline = Duration::from_secs(60);
            }
            Kind::DiesUnseen(RolloutMoment::Installing) => app.upgrade.method = MethodPolicy::Hot,
            Kind::DiesUnseen(_) | Kind::RollbackIsInterrupted => app.upgrade.method = MethodPolicy::Restart,
            Kind::FailingBesideWorking => {
                hurry(&mut app.upgrade);
                (app.upgrade.canary, app.upgrade.method) = (0, MethodPolicy::Restart);
                app.upgrade.already_unhealthy = AlreadyUnhealthy::Refuse;
            }
            Kind::BakeIsShort => {
                let second = Duration::from_secs(1);
                (app.health.interval, app.health.healthy_after, app.upgrade.bake) = (second, 10, 2 * second);
                app.upgrade.canary_bake = None;
            }
            Kind::QuorumIsAtRisk | Kind::OldNodeStaysUnhealthy => {
                app.min_healthy = (self.kind == Kind::QuorumIsAtRisk).then_some(MinHealthy::Count(4));
                app.upgrade.gates.get_or_insert_default().peers = Some(GateAction::Warn);
                app.upgrade.method = MethodPolicy::Restart;
                app.upgrade.overlap = None;
                app.upgrade.promote = Promote::Auto;
                app.upgrade.already_unhealthy = AlreadyUnhealthy::Refuse;
                app.upgrade.progress_deadline = Duration::from_secs(40);
                app.upgrade.max_in_flight = 1;
            }
            Kind::HarmSpreads => {
                app.upgrade.bake = Duration::from_secs(20);
                app.upgrade.canary_bake = None;
                app.upgrade.promote = Promote::Auto;
            }
            Kind::FailedIsRemoved
            | Kind::Clustered
            | Kind::AllAreStuck
            | Kind::AbortedDuringLedgerWrite
            | Kind::LedgerWriteFails
            | Kind::ReadsOverlap
            | Kind::HeldTrialIsRepaired
            | Kind::PatchedWhilePaused
            | Kind::TaskOutlivesRollout
            | Kind::NeedsRestartLate
            | Kind::StuckIsRemoved
            | Kind::HaltedIsAborted
            | Kind::FailsCommitting
            | Kind::SnapshotIsLost => {}
        }
    }

    pub fn intervention(mut self, shape: &Shape) -> Intervention {
        let apps: Vec<AppName> = shape.apps.iter().map(|app| app.name.clone()).collect();
        match self.kind {
            Kind::Isolated(moment) => self.isolate(moment, &apps),
            Kind::FailedIsRemoved => self.remove_node(RolloutMoment::Failed, 1_500),
            Kind::UnpreparedIsRemoved => {
                // Another node's report arrives while the failure is being written, so the first refusal is based on a
                // stale sequence number.
                let lasts = Duration::from_secs(self.random.between(10, 60));
                let mut interventions: Vec<_> = host_faults(&apps, &HostFault::HandPatched).collect();
                interventions
                    .extend([self.slow_disks(lasts), self.remove_node(RolloutMoment::PrepareFailed, 3_000)]);
                self.trigger(RolloutMoment::Preparing, 2_000, interventions)
            }
            Kind::StuckIsRemoved => {
                let then = self.remove_node(RolloutMoment::RevertFailed, 1_500);
                self.trigger(RolloutMoment::Reverting, 2_000, no_rollback(&apps).chain([then]).collect())
            }
            Kind::HaltedIsAborted => {
                let mode = if self.random.chance(500) { AbortMode::Hold } else { AbortMode::Revert };
                self.trigger(RolloutMoment::Halted, 500, aborts(&apps, mode).collect())
            }
            Kind::FailsCommitting => {
                let dies = host_faults(&apps, &HostFault::CannotBoot)
                    .chain(host_faults(&apps, &HostFault::VmKilled));
                self.trigger(RolloutMoment::Committing, 500, dies.collect())
            }
            Kind::FailingBesideWorking => {
                let dies = host_faults(&apps, &HostFault::CannotBoot)
                    .chain(host_faults(&apps, &HostFault::VmKilled));
                self.trigger(RolloutMoment::Preparing, 500, dies.collect())
            }
            Kind::LateReport => {
                let by = Duration::from_millis(self.random.between(1_000, 3_000));
                let dies = self.trigger(
                    RolloutMoment::Draining,
                    500_000,
                    host_faults(&apps, &HostFault::VmKilled).collect(),
                );
                let slow = Intervention::SlowNetwork { host: 0, by, lasts: Duration::from_secs(60) };
                self.trigger(RolloutMoment::Baking, 2_000, vec![slow, dies])
            }
            Kind::LostWhileCommitting => {
                // Making a release permanent takes about 50 ms.
                self.trigger(RolloutMoment::Committing, 5_000, vec![Intervention::Destroy { host: 0 }])
            }
            Kind::TwoAreCutOff => {
                // Longer than an election and both deadlines.
                let lasts = Duration::from_secs(self.random.between(110, 130));
                let cut = Intervention::Partition { side: vec![0, 1], lasts };
                self.trigger(RolloutMoment::Healthy, 2_000_000, vec![cut])
            }
            Kind::DiesUnseen(moment) => {
                let down = Duration::from_secs(self.random.between(4, 10));
                let killed = [Intervention::KillDaemon { host: 0, down }];
                let both = killed.into_iter().chain(host_faults(&apps, &HostFault::VmKilled));
                self.trigger(moment, 2_000, both.collect())
            }
            Kind::RollbackIsInterrupted => {
                let down = Duration::from_secs(self.random.between(1, 10));
                let killed = vec![Intervention::KillDaemon { host: 0, down }];
                let then = self.trigger(RolloutMoment::Reverting, 40_000, killed);
                let aborted = aborts(&apps, AbortMode::Revert).chain([then]).collect();
                self.trigger(RolloutMoment::Baking, 2_000, aborted)
            }
            Kind::SnapshotIsLost => {
                // A new leader would send another snapshot, so this happens late, when few faults are left.
                let join = Intervention::Order(OperatorOrder::Join { host: shape.hosts });
                let interventions = vec![Intervention::LoseSnapshots, join];
                self.trigger(RolloutMoment::Preparing, 100_000_000, interventions)
            }
            Kind::Clustered | Kind::HarmSpreads => Intervention::Together(Vec::new()),
            Kind::QuorumIsAtRisk => {
                let lost = Intervention::Destroy { host: shape.hosts - 1 };
                self.trigger(RolloutMoment::Preparing, 20_000_000, vec![lost])
            }
            Kind::OldNodeStaysUnhealthy => {
                let faults = host_faults(&apps, &HostFault::Unhealthy).map(|fault| fault.at(shape.hosts - 1));
                self.trigger(RolloutMoment::Preparing, 10_000_000, faults.collect())
            }
            Kind::AllAreStuck => {
                let on_host =
                    |host| host_faults(&apps, &HostFault::Unhealthy).map(move |fault| fault.at(host));
                let faults = (0..shape.hosts).flat_map(on_host).collect();
                self.trigger(RolloutMoment::Preparing, 90_000_000, faults)
            }
            Kind::ReadsOverlap => self.read_and_write(&apps),
            Kind::BakeIsShort => self.trigger(
                RolloutMoment::Baking,
                500_000,
                host_faults(&apps, &HostFault::LinkCut).collect(),
            ),
            Kind::PatchedWhilePaused => {
                let patches = host_faults(&apps, &HostFault::HandPatched).collect();
                let then = self.trigger(RolloutMoment::Prepared, 2_000, patches);
                let pauses =
                    apps.iter().map(|app| Intervention::Order(OperatorOrder::Pause { app: app.clone() }));
                self.trigger(RolloutMoment::Baking, 2_000, pauses.chain([then]).collect())
            }
            Kind::TaskOutlivesRollout => {
                let mut all = vec![self.trigger(
                    RolloutMoment::Task,
                    500_000,
                    aborts(&apps, AbortMode::Revert).collect(),
                )];
                for app in apps.iter().cycle().take(4) {
                    let (goal, start_after) = (Goal::Version(version(VERSIONS[2])), Duration::ZERO);
                    let roll =
                        Intervention::Order(OperatorOrder::Roll { app: app.clone(), goal, start_after });
                    all.push(self.trigger(RolloutMoment::Task, 2_000_000, vec![roll]));
                }
                Intervention::Together(all)
            }
            Kind::NeedsRestartLate => self.trigger(
                RolloutMoment::Prepared,
                2_000,
                host_faults(&apps, &HostFault::NeedsRestart).collect(),
            ),
            Kind::BakesUnseen => {
                let cut = Intervention::CutAllLinks { lasts: Duration::from_secs(30) };
                self.trigger(RolloutMoment::Assigned, 12_000, vec![cut])
            }
            Kind::AbortedDuringLedgerWrite => {
                let (fsync, lasts) = (Duration::from_secs(2), Duration::from_secs(3));
                let slow = Intervention::SlowLedger { host: 0, fsync, lasts };
                Intervention::Together(vec![
                    self.trigger(RolloutMoment::Assigned, 1, vec![slow]),
                    self.trigger(
                        RolloutMoment::Assigned,
                        2_000_000,
                        aborts(&apps, AbortMode::Revert).collect(),
                    ),
                ])
            }
            Kind::LedgerWriteFails => {
                let full = Intervention::AlmostFullDisk { host: 0, lasts: Duration::from_secs(5) };
                self.trigger(RolloutMoment::Assigned, 1, vec![full])
            }
            Kind::HeldTrialIsRepaired => {
                let repairs = apps.iter().flat_map(|app| {
                    (0..shape.hosts).map(|host| OperatorOrder::Repair { host, app: app.clone() })
                });
                let then = self.trigger(
                    RolloutMoment::Halted,
                    10_000_000,
                    repairs.map(Intervention::Order).collect(),
                );
                self.trigger(
                    RolloutMoment::Baking,
                    2_000,
                    aborts(&apps, AbortMode::Hold).chain([then]).collect(),
                )
            }
        }
    }

    fn trigger(
        &mut self,
        moment: RolloutMoment,
        within_us: u64,
        interventions: Vec<Intervention>,
    ) -> Intervention {
        let after = Duration::from_micros(self.random.below(within_us));
        Intervention::Triggered(Box::new(Trigger {
            moment,
            after,
            intervention: Intervention::Together(interventions),
        }))
    }

    fn remove_node(&mut self, moment: RolloutMoment, within_us: u64) -> Intervention {
        self.trigger(moment, within_us, vec![Intervention::Order(OperatorOrder::Remove { host: 0 })])
    }

    /// Operators query random daemons for a few seconds while one host's messages are slow. Each plan starts with a
    /// read.
    fn read_and_write(&mut self, apps: &[AppName]) -> Intervention {
        let moment = RolloutMoment::Preparing;
        let (by, lasts) = (Duration::from_secs(1), Duration::from_secs(10));
        let mut all = vec![self.trigger(moment, 1, vec![Intervention::SlowNetwork { host: 0, by, lasts }])];
        for app in apps.iter().cycle().take(40) {
            let read =
                OperatorOrder::Roll { app: app.clone(), goal: Goal::Settings, start_after: Duration::ZERO };
            for order in [read, OperatorOrder::Push { app: app.clone() }] {
                all.push(self.trigger(moment, 6_000_000, vec![Intervention::Order(order)]));
            }
        }
        Intervention::Together(all)
    }

    fn slow_disks(&mut self, lasts: Duration) -> Intervention {
        Intervention::SlowDisks { fsync: Duration::from_millis(self.random.between(100, 500)), lasts }
    }

    /// Cuts all links long enough for orphans to roll back, or fail to. An order that was about to be sent arrives
    /// late, after the node's own report.
    fn isolate(&mut self, moment: RolloutMoment, apps: &[AppName]) -> Intervention {
        let lasts = Duration::from_secs(self.random.between(36, 90));
        let mut interventions = vec![Intervention::CutAllLinks { lasts }];
        if self.random.chance(500) {
            // Slow disks delay the next leader's decision until after the node's report.
            interventions.push(self.slow_disks(lasts + Duration::from_secs(10)));
        }
        match self.random.below(5) {
            // The rollback has to rebuild RELEASES.
            0 => interventions.extend(host_faults(apps, &HostFault::ReleasesTorn)),
            1..=3 => interventions.extend(no_rollback(apps)),
            _ => {}
        }
        match moment {
            // A node acts on an order a few milliseconds after it arrives.
            RolloutMoment::Assigned => self.trigger(moment, 12_000, interventions),
            // The order to commit is in flight.
            RolloutMoment::Committing => self.trigger(RolloutMoment::Ready, 1_000, interventions),
            RolloutMoment::Failed => {
                let then = self.trigger(moment, 300, interventions);
                let patched = host_faults(apps, &HostFault::HandPatched).chain([then]).collect();
                self.trigger(RolloutMoment::Baking, 2_000, patched)
            }
            _ => self.trigger(moment, 1_000, interventions),
        }
    }
}

/// Shortens a rollout so that it finishes before the faults end.
fn hurry(policy: &mut UpgradePolicy) {
    policy.promote = Promote::Auto;
    policy.max_in_flight = 2;
    (policy.bake, policy.canary_bake) = (Duration::from_secs(3), None);
    policy.permanent = Permanent::AtEnd;
    policy.rollout_deadline = Duration::from_secs(240);
}

fn aborts(apps: &[AppName], mode: AbortMode) -> impl Iterator<Item = Intervention> {
    apps.iter().map(move |app| Intervention::Order(OperatorOrder::Abort { app: app.clone(), mode }))
}

/// A relup down needs RELEASES, and a restart needs a VM that can boot.
fn no_rollback(apps: &[AppName]) -> impl Iterator<Item = Intervention> {
    host_faults(apps, &HostFault::ReleasesTorn).chain(host_faults(apps, &HostFault::CannotBoot))
}

/// The same fault for each app. The trigger replaces host 0 with the affected host.
fn host_faults(apps: &[AppName], fault: &HostFault) -> impl Iterator<Item = Intervention> {
    apps.iter().map(|app| Intervention::HostFault { host: 0, app: app.clone(), fault: fault.clone() })
}
