//! The actions that an agent can take, grouped by their effect on the host.

use super::ledger::{LedgerEntry, OrphanRevert, Rollback, RollbackProgress, Trial};
use crate::clock::Monotonic;
use crate::driver::{Observation, Purge, Revision, RollbackStrategy, Transition};
use crate::ids::{BootNonce, Generation, RolloutId};
use crate::state::command::{OrphanOutcome, Report, RolloutNotes};
use crate::state::release::ReleaseId;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Safe to repeat, so it may be canceled at any time.
    Attempt(Attempt),
    /// Recorded in the ledger first, then run to completion.
    Effect(Effect),
    /// Wait for a change, but no later than `until`.
    Wait { until: Option<Monotonic>, reason: WaitingFor },
}

/// Observations, preparations and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Inspect the disk, the process and the VM.
    Observe,
    /// Put the release under the release root, fetching it if it is not in the local store.
    Place {
        release: ReleaseId,
    },
    /// Check whether the transition will succeed.
    Preflight {
        transition: Transition,
    },
    /// Check that the VM runs only the new version, and record the result for `trial`.
    Verify {
        transition: Transition,
        trial: Trial,
        boot: BootNonce,
    },
    /// Wait briefly for processes that are running old code. `purge` controls whether they are killed.
    Drain {
        transition: Transition,
        purge: Purge,
    },
    /// Wait until the old instance has no connections left.
    DrainOld,
    Report {
        generation: Generation,
        report: Report,
    },
    /// Report that this node rolled back under the orphan rule.
    ReportOrphan {
        rollout: RolloutId,
        outcome: OrphanOutcome,
    },
    /// Report the latest observation.
    Announce {
        observation: Observation,
        healthy: Option<bool>,
        noted: Option<Box<RolloutNotes>>,
        differs: BTreeSet<String>,
    },
    /// Report that the app has been removed from this node, as ordered.
    ReportGone,
}

/// Changes which version is installed, or what is running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write `trial` to the ledger, then install.
    Install {
        transition: Transition,
        trial: Trial,
    },
    /// Make the version permanent.
    Commit {
        transition: Transition,
    },
    /// Write `fallback` to the ledger, then apply `strategy`. If `unhealthy` is set, the node already runs the old
    /// version but needs a fresh VM, so the driver must not treat the rollback as done.
    RollBack {
        transition: Transition,
        strategy: RollbackStrategy,
        fallback: RollbackProgress,
        by: Authority,
        unhealthy: bool,
    },
    /// Repair to the decided revision. `ordered` is the number of the operator's `node repair`. If `by` is set, the
    /// repair is part of an order, may change the version, and must be confirmed like any other ordered effect.
    Repair {
        decided: Option<Revision>,
        ordered: Option<u64>,
        by: Option<Generation>,
        /// Start `decided` alongside the running instance, if the host finds that safe.
        overlaps: bool,
    },
    /// Replace a stuck instance, once: by starting `running` alongside it if it `overlaps` and the host finds that safe,
    /// and otherwise by stopping it. `ordered` is as in a repair.
    Replace {
        running: Revision,
        ordered: u64,
        overlaps: bool,
    },
    /// Send new connections to the current instance. In a rollback, this is part of a strategy already in progress.
    HandOver {
        by_order: bool,
    },
    /// Abandon the current instance. The one in the other slot, which is still serving, becomes current again.
    SwapSlots,
    /// Stop the old instance.
    EndOld,
    Start,
    Stop,
    /// Stop permanently, because the cluster is removing the app from this node.
    Retire {
        root: RootPolicy,
    },
}

/// What happens to the release root when an app is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootPolicy {
    /// The files are kept, and the app stays stopped when the host boots.
    Kept,
    Purged,
    /// Another app runs from it.
    Inherited,
}

/// What authorizes a node to roll back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// An order from the cluster.
    Order(Generation),
    /// The orphan rule: no contact with a leader for too long.
    Orphan(RolloutId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingFor {
    Order,
    /// Permission to take the app down (see `Turn`).
    Turn,
    /// The lease of an app with `instances = 1`, or its release.
    Lease,
    Health,
    /// A health result for the version that a rollback restored.
    Recovery,
    /// The end of the bake.
    Bake,
    /// Nothing to do: the app is in its decided state.
    Nothing,
}

impl From<Attempt> for Action {
    fn from(attempt: Attempt) -> Self {
        Self::Attempt(attempt)
    }
}

impl From<Effect> for Action {
    fn from(effect: Effect) -> Self {
        Self::Effect(effect)
    }
}

impl Action {
    /// Whether a linearizable read must confirm, just before the action, that the order is still the latest (S4).
    #[must_use]
    pub const fn needs_barrier(&self) -> bool {
        match self {
            Self::Attempt(attempt) => matches!(attempt, Attempt::Drain { .. }),
            Self::Effect(effect) => effect.is_by_order(),
            Self::Wait { .. } => false,
        }
    }

    /// For logs and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Attempt(attempt) => attempt.name(),
            Self::Effect(effect) => effect.name(),
            Self::Wait { .. } => "wait",
        }
    }

    /// Whether the action reports that this node reached its target.
    #[must_use]
    pub const fn reports_success(&self) -> bool {
        match self {
            Self::Attempt(Attempt::Report { report, .. }) => matches!(
                report,
                Report::Healthy { .. }
                    | Report::ReadyToCommit { .. }
                    | Report::Committed
                    | Report::Reverted { .. }
            ),
            Self::Attempt(Attempt::ReportOrphan { outcome, .. }) => {
                matches!(outcome, OrphanOutcome::Back { .. })
            }
            _ => false,
        }
    }
}

impl Attempt {
    /// For logs, metrics and fail points; the driver uses the same names.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Observe => "observe",
            Self::Place { .. } => "place",
            Self::Preflight { .. } => "preflight",
            Self::Verify { .. } => "verify",
            Self::Drain { .. } => "drain",
            Self::DrainOld => "drain_beside",
            Self::Report { .. } | Self::ReportOrphan { .. } | Self::Announce { .. } | Self::ReportGone => {
                "propose"
            }
        }
    }
}

impl Effect {
    /// Whether it may start a VM.
    #[must_use]
    pub const fn may_start(&self) -> bool {
        match self {
            Self::Install { .. }
            | Self::RollBack { .. }
            | Self::Repair { .. }
            | Self::Replace { .. }
            | Self::Start => true,
            Self::Commit { .. }
            | Self::HandOver { .. }
            | Self::SwapSlots
            | Self::EndOld
            | Self::Stop
            | Self::Retire { .. } => false,
        }
    }

    /// Whether an order from the cluster caused this effect. An orphan's rollback has no leader to confirm it.
    #[must_use]
    pub const fn is_by_order(&self) -> bool {
        match self {
            Self::Install { .. } | Self::Commit { .. } => true,
            Self::RollBack { by, .. } => matches!(by, Authority::Order(_)),
            Self::Repair { by, .. } => by.is_some(),
            Self::Retire { .. } => true,
            Self::HandOver { by_order } => *by_order,
            Self::Replace { .. } | Self::SwapSlots | Self::EndOld | Self::Start | Self::Stop => false,
        }
    }

    /// For logs, metrics and fail points; the driver uses the same names.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Install { .. } => "install",
            Self::Commit { .. } => "commit",
            Self::RollBack { .. } => "roll_back",
            Self::Repair { .. } => "repair",
            Self::Replace { .. } => "replace",
            Self::HandOver { .. } => "hand_over",
            Self::SwapSlots => "swap_lives",
            Self::EndOld => "end_beside",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Retire { .. } => "retire",
        }
    }
}

impl LedgerEntry {
    /// The ledger as it must be on disk before this effect.
    #[must_use]
    pub fn before(&self, effect: &Effect) -> Self {
        let mut entry = self.clone();
        match effect {
            Effect::Install { trial, .. } => {
                entry.trial = Some(trial.clone());
                // A node that moves forward stops being an orphan, and must not resume that rollback later.
                entry.orphan = None;
            }
            Effect::Commit { .. } => entry.orphan = None,
            Effect::RollBack { fallback, by, .. } => match by {
                Authority::Order(generation) => {
                    entry.rollback = Some(Rollback { generation: *generation, fallback: fallback.clone() });
                }
                Authority::Orphan(rollout) => {
                    entry.orphan = Some(OrphanRevert { rollout: *rollout, fallback: fallback.clone() });
                }
            },
            // An overlap may fail, so the request stays open. If it succeeds, the next repair finds nothing to do.
            Effect::Repair { overlaps: true, .. } => {}
            Effect::Repair { ordered: Some(count), .. } | Effect::Replace { ordered: count, .. } => {
                entry.repaired = *count
            }
            // An app with this name may be created again.
            Effect::Retire { .. } => return Self { lost_up_to: entry.lost_up_to, ..Self::default() },
            // The host keeps its own record of which instance is serving. A reboot clears it along with the instances.
            Effect::HandOver { .. } | Effect::SwapSlots | Effect::EndOld => {}
            Effect::Repair { ordered: None, .. } | Effect::Start | Effect::Stop => {}
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::decide::tests::{Case, name, seen};
    use crate::agent::ledger::TrialProgress;
    use crate::driver::{Condition, Liveness};
    use crate::samples::boot;
    use crate::state::app::Order;

    #[test]
    fn every_effect_by_order_is_fenced() {
        let trial = seen(Some(("0.2.0", "a")), Some("0.1.0"));
        let verified = TrialProgress::Verified { boot_nonce: boot("a") };
        let mut torn = seen(Some(("0.2.0", "a")), Some("0.2.0"));
        torn.condition = Condition::TornPointers { detail: "start_erl.data".to_owned() };
        for case in [
            Case::ordered(Order::Commit).sees(torn),
            Case::ordered(Order::Upgrade),
            Case::ordered(Order::Drain).verified(),
            Case::ordered(Order::Commit).trial(verified).sees(trial.clone()),
            Case::ordered(Order::Revert).sees(trial),
        ] {
            assert!(case.decide().needs_barrier(), "{:?}", case.decide());
        }
    }

    #[test]
    fn only_actions_without_side_effects_may_be_dropped() {
        let down = || seen(None, Some("0.1.0"));
        let trial = || seen(Some(("0.2.0", "a")), Some("0.1.0"));
        let verified = || TrialProgress::Verified { boot_nonce: boot("a") };
        let mut placed = Case::ordered(Order::Prepare);
        placed.memory.placed = true;
        let mut ordered = Case::idle();
        ordered.instance.repair = 1;
        let mut unwanted = Case::idle();
        (unwanted.app.running, unwanted.app.rollout) = (false, None);
        let mut unreported = Case::idle();
        unreported.instance.healthy = None;
        for (case, expected, harmless) in [
            (Case::idle().unobserved(), "observe", true),
            (Case::ordered(Order::Prepare), "place", true),
            (placed, "preflight", true),
            (Case::ordered(Order::Upgrade).trial(TrialProgress::Begun).sees(trial()), "verify", true),
            (Case::ordered(Order::Drain).verified(), "drain", true),
            (Case::ordered(Order::Revert), "Reverted", true),
            (unreported, "announce", true),
            (Case::idle(), "wait for Nothing", true),
            (Case::ordered(Order::Upgrade), "install hot 1", false),
            (Case::ordered(Order::Commit).trial(verified()).sees(trial()), "commit", false),
            (Case::ordered(Order::Revert).sees(trial()), "roll back by relup down", false),
            (ordered, "repair", false),
            (Case::idle().sees(down()).liveness(Liveness::Down), "start", false),
            (unwanted, "stop", false),
        ] {
            let action = case.decide();
            assert_eq!(name(&action), expected);
            assert_eq!(!matches!(action, Action::Effect(_)), harmless, "{expected}");
        }
    }
}
