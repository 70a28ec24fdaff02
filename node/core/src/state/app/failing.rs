//! The ways in which an instance can be failing before a rollout changes it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Failing {
    /// No process runs, so an upgrade has nothing to interrupt.
    Down,
    /// A process runs, but its VM does not respond. It may still be serving.
    Unresponsive,
    /// The VM responds, but fails its health checks.
    Unhealthy,
}
