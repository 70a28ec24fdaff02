//! The ledger: what this node is about to do, and for which order. It is on disk before each effect. After a
//! crash it tells what may have begun; the result is always observed, never assumed.

use super::action::{Authority, Effect};
use crate::driver::{Measured, Method, Rung};
use crate::ids::{BootNonce, Generation, RolloutId};
use crate::state::rollout::{Accident, TriedRung};
use serde::{Deserialize, Serialize};

/// One app's ledger. The default is that of an app which was never touched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// An earlier ledger was unreadable: orders up to this generation may have begun.
    pub lost_up_to: Option<Generation>,
    /// The newest trial installation.
    pub trial: Option<Trial>,
    /// The newest ordered revert.
    pub way_back: Option<WayBack>,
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
    pub fn ladder_of(&self, generation: Generation) -> Option<&Ladder> {
        self.way_back.as_ref().filter(|back| back.generation == generation).map(|back| &back.ladder)
    }

    /// How far this node came when it reverted by itself in this rollout.
    #[must_use]
    pub fn orphaned(&self, rollout: RolloutId) -> Option<&Ladder> {
        self.orphan.as_ref().filter(|orphan| orphan.rollout == rollout).map(|orphan| &orphan.ladder)
    }

    /// Whether this VM boot was healthy before the rollout and has since been upgraded and reverted by relup,
    /// by order or as an orphan.
    #[must_use]
    pub fn went_back_hot(&self, rollout: RolloutId, life: &BootNonce) -> bool {
        let Some(trial) = self.trial_of(rollout) else { return false };
        let ordered = self.way_back.as_ref().filter(|back| back.generation > trial.generation);
        let ladders = ordered.map(|back| &back.ladder).into_iter().chain(self.orphaned(rollout));
        trial.was_healthy
            && trial.life_before.as_ref() == Some(life)
            && ladders.into_iter().any(|ladder| ladder.took(Rung::RelupDown))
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
            Effect::RollBack { ladder, by, .. } => match by {
                Authority::Order(generation) => {
                    entry.way_back = Some(WayBack { generation: *generation, ladder: ladder.clone() });
                }
                Authority::Orphan(rollout) => {
                    entry.orphan = Some(OrphanRevert { rollout: *rollout, ladder: ladder.clone() });
                }
            },
            Effect::Repair { ordered: Some(count), .. } => entry.repaired = *count,
            // An app of this name may come again.
            Effect::Retire { .. } => return Self { lost_up_to: entry.lost_up_to, ..Self::default() },
            // Which life serves is in the host's own record, which a reboot removes together with the lives.
            Effect::HandOver { .. } | Effect::SwapLives | Effect::EndBeside => {}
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
    pub falls: u32,
    pub method: Method,
    /// The VM boot before the installation.
    pub life_before: Option<BootNonce>,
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
pub struct WayBack {
    pub generation: Generation,
    pub ladder: Ladder,
}

/// A revert that a node without contact began by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanRevert {
    pub rollout: RolloutId,
    pub ladder: Ladder,
}

/// Progress of a revert through its rungs, from the gentlest to the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ladder {
    /// The rung that was about to begin last.
    pub begun: Option<Rung>,
    /// The driver reported success for `begun`.
    pub ended: bool,
    /// Failed rungs, one entry per attempt.
    pub tried: Vec<TriedRung>,
}

impl Ladder {
    /// Whether this rung may have begun.
    fn took(&self, rung: Rung) -> bool {
        self.begun == Some(rung) || self.tried.iter().any(|tried| tried.rung == rung)
    }

    /// Whether this rung has failed too often to be tried again.
    #[must_use]
    pub fn is_spent(&self, rung: Rung) -> bool {
        self.tried.iter().filter(|tried| tried.rung == rung).count() >= rung.tries()
    }
}
