//! What happens to the nodes that a rollout has not changed yet. Nodes of one Erlang cluster share messages and data,
//! so a release can harm them while its own node looks fine.

use super::finding::NewCrash;
use crate::ids::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Symptom {
    /// The VM exited although relupd did not stop it. `cause` is that of the last exit.
    Exited {
        times: u32,
        cause: String,
    },
    /// A health check failed, or the VM stopped responding.
    Unhealthy {
        reason: String,
    },
    Crash(NewCrash),
}

/// Why a symptom only warns, even with `peers = "fail"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Excuse {
    /// The instance had exited or been unhealthy shortly before the rollout.
    Unstable,
    /// A task brought new migrations. If they broke the old code, only going forward helps.
    Migrations,
    /// It began before any node ran the new revision.
    BeforeChange,
    /// Another host of the app was lost at the same time.
    HostLost(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Harm {
    pub symptom: Symptom,
    /// It had not stopped at the node's last report.
    pub is_ongoing: bool,
    pub excuse: Option<Excuse>,
}

impl Symptom {
    pub(crate) fn is_same_kind(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Crash(one), Self::Crash(other)) => one.signature == other.signature,
            (Self::Exited { .. }, Self::Exited { .. }) | (Self::Unhealthy { .. }, Self::Unhealthy { .. }) => {
                true
            }
            _ => false,
        }
    }

    /// Each report is an entry in the log, so a count is reported again only once it has doubled.
    pub(crate) fn adds_to(&self, known: &Self) -> bool {
        match (self, known) {
            (Self::Crash(now), Self::Crash(known)) => {
                (now.caveat.is_none() && known.caveat.is_some()) || now.count / 2 >= known.count
            }
            (Self::Exited { times, .. }, Self::Exited { times: known, .. }) => times > known,
            _ => false,
        }
    }

    /// Whether it is beyond doubt that this is new.
    pub(crate) const fn is_certain(&self) -> bool {
        match self {
            Self::Crash(crash) => crash.caveat.is_none(),
            Self::Exited { .. } | Self::Unhealthy { .. } => true,
        }
    }
}

impl Harm {
    /// Whether it has begun again since the `known` report of the same symptom.
    pub(crate) fn repeats(&self, known: &Self) -> bool {
        match self.symptom {
            Symptom::Exited { .. } => self.symptom.adds_to(&known.symptom),
            Symptom::Unhealthy { .. } | Symptom::Crash(_) => self.is_ongoing && !known.is_ongoing,
        }
    }

    /// Whether the rollout is its likely cause.
    #[must_use]
    pub const fn is_blamed(&self) -> bool {
        self.excuse.is_none() && self.symptom.is_certain()
    }
}
