//! The ledger: what this node is about to do, and for which order. It is on disk before each effect. After a
//! crash it tells what may have begun; the result is always observed, never assumed.

use super::action::{Authority, Effect};
use crate::driver::{Measured, Method, RollbackStrategy};
use crate::ids::{BootNonce, Generation, RolloutId};
use crate::state::rollout::{Accident, TriedStrategy};
use serde::{Deserialize, Serialize};

/// One app's ledger. The default is that of an app which was never touched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// An earlier ledger was unreadable: orders up to this generation may have begun.
    pub lost_up_to: Option<Generation>,
    /// The newest trial installation.
    pub trial: Option<Trial>,
    /// The newest ordered revert.
    #[serde(rename = "way_back")]
    pub rollback: Option<Rollback>,
    /// The newest revert without contact to a leader.
    pub orphan: Option<OrphanRevert>,
    /// The number of the newest `node repair` that was carried out.
    pub repaired: u64,
}

impl LedgerEntry {
    #[must_use]
    pub fn trial_of(&self, rollout: RolloutId) -> Option<&Trial> {
        self.trial.as_ref().filter(|trial| trial.rollout == rollout)
    }

    #[must_use]
    pub fn fallback_of(&self, generation: Generation) -> Option<&RollbackProgress> {
        self.rollback.as_ref().filter(|back| back.generation == generation).map(|back| &back.fallback)
    }

    /// How far this node came when it reverted by itself in this rollout.
    #[must_use]
    pub fn orphaned(&self, rollout: RolloutId) -> Option<&RollbackProgress> {
        self.orphan.as_ref().filter(|orphan| orphan.rollout == rollout).map(|orphan| &orphan.fallback)
    }

    /// Whether this VM boot was healthy before the rollout and has since been upgraded and reverted by relup,
    /// by order or as an orphan.
    #[must_use]
    pub fn went_back_hot(&self, rollout: RolloutId, boot: &BootNonce) -> bool {
        let Some(trial) = self.trial_of(rollout) else { return false };
        let ordered = self.rollback.as_ref().filter(|back| back.generation > trial.generation);
        let ladders = ordered.map(|back| &back.fallback).into_iter().chain(self.orphaned(rollout));
        trial.was_healthy
            && trial.boot_before.as_ref() == Some(boot)
            && ladders.into_iter().any(|fallback| fallback.took(RollbackStrategy::RelupDown))
    }

    /// Whether an order of this generation may have begun without a note.
    #[must_use]
    pub fn lost(&self, generation: Generation) -> bool {
        self.lost_up_to.is_some_and(|lost| generation <= lost)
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
                // A node that goes forward is no orphan any more, and must not resume that revert later.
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
            Effect::Repair { ordered: Some(count), .. } => entry.repaired = *count,
            // An app of this name may come again.
            Effect::Retire { .. } => return Self { lost_up_to: entry.lost_up_to, ..Self::default() },
            // Which life serves is in the host's own record, which a reboot removes together with the lives.
            Effect::HandOver { .. } | Effect::SwapSlots | Effect::EndOld => {}
            Effect::Repair { ordered: None, .. } | Effect::Start | Effect::Stop => {}
        }
        entry
    }
}

/// An installation that was begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub rollout: RolloutId,
    pub generation: Generation,
    /// Rises above 1 only after the decision to commit.
    pub attempt: u32,
    /// Earlier attempts under the same order and host boot in which the app did not stay up.
    #[serde(default)]
    #[serde(rename = "falls")]
    pub crashes: u32,
    pub method: Method,
    /// The VM boot before the installation.
    #[serde(rename = "life_before")]
    pub boot_before: Option<BootNonce>,
    /// Whether the app was healthy before this rollout installed anything. Unknown counts as no.
    #[serde(default)]
    pub was_healthy: bool,
    /// The host boot in which it began.
    pub host_boot: String,
    pub progress: TrialProgress,
    /// Cost of the installation for the app's processes, if measured.
    #[serde(default)]
    pub measured: Option<Box<Measured>>,
}

/// How far an installation is known to have come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialProgress {
    /// About to begin. Whether it did, and how it ended, must be observed.
    Begun,
    /// The driver reported an error.
    Failed {
        reason: String,
        /// Set if the error says something about the host, not the release.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        accident: Option<Accident>,
    },
    /// This VM boot ran the new version entirely.
    Verified { boot_nonce: BootNonce },
}

/// A revert by order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub generation: Generation,
    #[serde(rename = "ladder")]
    pub fallback: RollbackProgress,
}

/// A revert that a node without contact began by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanRevert {
    pub rollout: RolloutId,
    #[serde(rename = "ladder")]
    pub fallback: RollbackProgress,
}

/// Progress of a revert through its rungs, from the gentlest to the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackProgress {
    /// The rung that was about to begin last.
    pub begun: Option<RollbackStrategy>,
    /// The driver reported success for `begun`.
    pub ended: bool,
    /// Failed rungs, one entry per attempt.
    pub tried: Vec<TriedStrategy>,
}

impl RollbackProgress {
    /// Whether this rung may have begun.
    fn took(&self, strategy: RollbackStrategy) -> bool {
        self.begun == Some(strategy) || self.tried.iter().any(|tried| tried.strategy == strategy)
    }

    /// Whether this rung has failed too often to be tried again.
    #[must_use]
    pub fn is_spent(&self, strategy: RollbackStrategy) -> bool {
        self.tried.iter().filter(|tried| tried.strategy == strategy).count() >= strategy.tries()
    }
}
