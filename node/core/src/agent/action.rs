//! What an agent can do next, grouped by its effect on the host.

use super::ledger::{RollbackProgress, Trial};
use crate::clock::Monotonic;
use crate::driver::{Observation, Purge, Revision, RollbackStrategy, Transition};
use crate::ids::{BootNonce, Generation, RolloutId};
use crate::state::command::{Noted, OrphanOutcome, Report};
use crate::state::release::ReleaseId;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Changes nothing that cannot simply be repeated, so it may be dropped at any time.
    Attempt(Attempt),
    /// Is written to the ledger first, and runs to its end.
    Effect(Effect),
    /// Wait for a change, at most until `until`.
    Wait { until: Option<Monotonic>, reason: WaitingFor },
}

/// Observations, preparations and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Look at the disk, the process and the VM.
    Observe,
    /// Put the release below the release root; fetch it if the local store does not have it.
    Place {
        release: ReleaseId,
    },
    /// Check whether the transition will succeed.
    Preflight {
        transition: Transition,
    },
    /// Check that the VM runs the new version entirely, and record that for `trial`.
    Verify {
        transition: Transition,
        trial: Trial,
        boot: BootNonce,
    },
    /// Wait briefly for processes that run old code; `purge` says whether to kill them.
    Drain {
        transition: Transition,
        purge: Purge,
    },
    /// Wait until the life beside has no connections left.
    DrainOld,
    Report {
        generation: Generation,
        report: Report,
    },
    /// Report that this node reverted by itself.
    ReportOrphan {
        rollout: RolloutId,
        outcome: OrphanOutcome,
    },
    /// Report the latest observation.
    Announce {
        observation: Observation,
        healthy: Option<bool>,
        noted: Option<Box<Noted>>,
        differs: BTreeSet<String>,
    },
    /// Report that the app has ended here, as ordered.
    ReportGone,
}

/// Changes which version is installed, or what runs.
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
    /// Write `ladder` to the ledger, then take this rung. `ill`: the node already runs the old version but
    /// needs a fresh VM, so the driver must not treat the rung as done.
    RollBack {
        transition: Transition,
        strategy: RollbackStrategy,
        fallback: RollbackProgress,
        by: Authority,
        unhealthy: bool,
    },
    /// Repair towards the decided pair. `ordered` is the number of the operator's `node repair`. With
    /// `by`, the repair belongs to an order of the cluster, may change the version, and needs the same
    /// confirmation as any ordered effect.
    Repair {
        decided: Option<Revision>,
        ordered: Option<u64>,
        by: Option<Generation>,
    },
    /// Give new connections to the current life. On the way back that belongs to a rung which has begun.
    HandOver {
        by_order: bool,
    },
    /// Give the current life up: the one beside, which still serves, is the current one again.
    SwapSlots,
    /// Stop the life beside.
    EndOld,
    Start,
    Stop,
    /// Stop for good: the cluster takes the app away from this node.
    Retire {
        root: RootFate,
    },
}

/// What becomes of the release root of an app that ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootFate {
    /// Everything stays, and the app stays stopped when the host boots.
    Kept,
    Purged,
    /// Another app runs from it.
    Inherited,
}

/// Why a node may revert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// An order of the cluster.
    Order(Generation),
    /// The orphan rule: no contact to a leader for too long.
    Orphan(RolloutId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingFor {
    Order,
    /// Permission to take the app down (see `Turn`).
    Turn,
    Health,
    /// A health verdict on the version that a revert led to.
    Recovery,
    /// The end of the bake.
    Bake,
    /// Contact to a leader, or the time to revert without one.
    Contact,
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
    /// Whether a linearizable read must confirm, right before the action, that the order is still the newest
    /// (S4).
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
    /// Whether an order of the cluster caused it. An orphan's revert has nobody to ask.
    #[must_use]
    pub const fn is_by_order(&self) -> bool {
        match self {
            Self::Install { .. } | Self::Commit { .. } => true,
            Self::RollBack { by, .. } => matches!(by, Authority::Order(_)),
            Self::Repair { by, .. } => by.is_some(),
            Self::Retire { .. } => true,
            Self::HandOver { by_order } => *by_order,
            Self::SwapSlots | Self::EndOld | Self::Start | Self::Stop => false,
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
            Self::HandOver { .. } => "hand_over",
            Self::SwapSlots => "swap_lives",
            Self::EndOld => "end_beside",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Retire { .. } => "retire",
        }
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
        let mut untold = Case::idle();
        untold.instance.healthy = None;
        for (case, expected, harmless) in [
            (Case::idle().unobserved(), "observe", true),
            (Case::ordered(Order::Prepare), "place", true),
            (placed, "preflight", true),
            (Case::ordered(Order::Upgrade).trial(TrialProgress::Begun).sees(trial()), "verify", true),
            (Case::ordered(Order::Drain).verified(), "drain", true),
            (Case::ordered(Order::Revert), "Reverted", true),
            (untold, "announce", true),
            (Case::idle(), "wait for Nothing", true),
            (Case::ordered(Order::Upgrade), "install hot 1", false),
            (Case::ordered(Order::Commit).trial(verified()).sees(trial()), "commit", false),
            (Case::ordered(Order::Revert).sees(trial()), "roll back by relup down", false),
            (ordered, "repair", false),
            (Case::idle().sees(down()).slots(Liveness::Down), "start", false),
            (unwanted, "stop", false),
        ] {
            let action = case.decide();
            assert_eq!(name(&action), expected);
            assert_eq!(!matches!(action, Action::Effect(_)), harmless, "{expected}");
        }
    }
}
