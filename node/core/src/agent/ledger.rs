//! The ledger records what this node is about to do, and for which order. It is written to disk before each effect.
//! After a crash it shows what may have started; the result is always observed, never assumed.

use crate::driver::{Measured, Method, RollbackStrategy};
use crate::ids::{BootNonce, Generation, RolloutId};
use crate::state::rollout::{Accident, TriedStrategy};
use serde::{Deserialize, Serialize};

/// One app's ledger. The default describes an app that was never touched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// An earlier ledger was unreadable, so orders up to this generation may have started.
    pub lost_up_to: Option<Generation>,
    pub trial: Option<Trial>,
    /// The latest ordered rollback.
    #[serde(rename = "way_back")]
    pub rollback: Option<Rollback>,
    /// The latest rollback without contact with a leader.
    pub orphan: Option<OrphanRevert>,
    /// The number of the latest `node repair` that was carried out.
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

    /// The progress of this node's orphan rollback in this rollout.
    #[must_use]
    pub fn orphaned(&self, rollout: RolloutId) -> Option<&RollbackProgress> {
        self.orphan.as_ref().filter(|orphan| orphan.rollout == rollout).map(|orphan| &orphan.fallback)
    }

    /// Whether this VM boot was healthy before the rollout and has since been upgraded and rolled back by relup, either
    /// by order or as an orphan.
    #[must_use]
    pub fn went_back_hot(&self, rollout: RolloutId, boot: &BootNonce) -> bool {
        let Some(trial) = self.trial_of(rollout) else { return false };
        let ordered = self.rollback.as_ref().filter(|back| back.generation > trial.generation);
        let rollbacks = ordered.map(|back| &back.fallback).into_iter().chain(self.orphaned(rollout));
        trial.was_healthy
            && trial.boot_before.as_ref() == Some(boot)
            && rollbacks.into_iter().any(|fallback| fallback.took(RollbackStrategy::RelupDown))
    }

    /// Whether an order of this generation may have started without being recorded.
    #[must_use]
    pub fn lost(&self, generation: Generation) -> bool {
        self.lost_up_to.is_some_and(|lost| generation <= lost)
    }
}

/// An installation that has been started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub rollout: RolloutId,
    pub generation: Generation,
    /// Exceeds 1 only after the commit is decided.
    pub attempt: u32,
    /// Earlier attempts under the same order and host boot in which the app did not stay up.
    #[serde(default)]
    #[serde(rename = "falls")]
    pub crashes: u32,
    pub method: Method,
    /// The VM boot before the installation.
    #[serde(rename = "life_before")]
    pub boot_before: Option<BootNonce>,
    /// Whether the app was healthy before this rollout installed anything. False if its health was unknown.
    #[serde(default)]
    pub was_healthy: bool,
    /// The host boot in which the installation started.
    pub host_boot: String,
    pub progress: TrialProgress,
    /// The installation's impact on the app's processes, if measured.
    #[serde(default)]
    pub measured: Option<Box<Measured>>,
}

impl Trial {
    /// Whether this is a restart that has to end this VM boot, whichever version it runs.
    #[must_use]
    pub fn replaces(&self, boot: &BootNonce) -> bool {
        self.method == Method::Restart && self.attempt == 1 && self.boot_before.as_ref() == Some(boot)
    }
}

/// The known progress of an installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialProgress {
    /// About to start. Only an observation shows whether it did, and how it ended.
    Begun,
    /// The driver reported an error.
    Failed {
        reason: String,
        /// Set if the host caused the error, not the release.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        accident: Option<Accident>,
    },
    /// This VM boot ran only the new version.
    Verified { boot_nonce: BootNonce },
}

/// A rollback ordered by the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub generation: Generation,
    #[serde(rename = "ladder")]
    pub fallback: RollbackProgress,
}

/// A rollback that a node started on its own after losing contact with the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanRevert {
    pub rollout: RolloutId,
    #[serde(rename = "ladder")]
    pub fallback: RollbackProgress,
}

/// The progress of a rollback through its strategies, least disruptive first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackProgress {
    /// The most recent strategy that was about to start.
    pub begun: Option<RollbackStrategy>,
    /// The driver reported success for `begun`.
    pub ended: bool,
    /// The failed strategies, one entry per attempt.
    pub tried: Vec<TriedStrategy>,
}

impl RollbackProgress {
    /// Whether this strategy may have started.
    fn took(&self, strategy: RollbackStrategy) -> bool {
        self.begun == Some(strategy) || self.tried.iter().any(|tried| tried.strategy == strategy)
    }

    /// Whether this strategy has used up its attempts.
    #[must_use]
    pub fn is_exhausted(&self, strategy: RollbackStrategy) -> bool {
        self.tried.iter().filter(|tried| tried.strategy == strategy).count() >= strategy.tries()
    }
}
