//! What nodes report about an app outside of a rollout.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An operator runs code in an app's VM. The code itself is never recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSession {
    /// False for a single expression.
    pub is_console: bool,
    /// `None` when the session starts.
    pub lasted: Option<Duration>,
}

/// A problem with an app on a node. The strings are quoted from that node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Incident {
    /// A failed check or step, or a crash.
    #[serde(rename = "ill")]
    Unhealthy { why: String },
    /// The VM wrote a crash dump.
    Dumped { name: String, slogan: String },
}
