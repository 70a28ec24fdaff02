//! Why a rollout runs.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// An operator rolls out a release.
    Roll,
    /// The cluster moves one node to the app's committed release.
    CatchUp,
    /// An operator rolls back to an earlier revision, so unhealthy nodes are expected.
    #[serde(rename = "Return")]
    Rollback,
}
