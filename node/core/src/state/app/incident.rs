//! What nodes report about an app outside of a rollout.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// An operator runs code in an app's VM. The code itself is never recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSession {
    /// False for a single expression or command.
    pub is_console: bool,
    /// A one-off command, which runs in a new process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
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
    /// The node replaces its instance after `health.restart_after`.
    Replaced { why: String },
    /// This many replacements did not help, so the node makes no more.
    NotReplaced { attempts: u32 },
}

/// An app was stopped although its `before_stop` hook failed for this reason. The cluster stores that as the text of
/// [`Incident::Unhealthy`], and nodes of every version read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeforeStopFailure<'a>(pub &'a str);

impl<'a> BeforeStopFailure<'a> {
    /// This must never be reworded.
    const PREFIX: &'static str = "stopped although the hook before_stop failed: ";

    /// Returns `None` for any other incident.
    #[must_use]
    pub fn parse(incident: &'a Incident) -> Option<Self> {
        match incident {
            Incident::Unhealthy { why } => why.strip_prefix(Self::PREFIX).map(Self),
            Incident::Dumped { .. } | Incident::Replaced { .. } | Incident::NotReplaced { .. } => None,
        }
    }

    #[must_use]
    pub fn incident(self) -> Incident {
        Incident::Unhealthy { why: self.to_string() }
    }
}

impl fmt::Display for BeforeStopFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::PREFIX, self.0)
    }
}

/// An instance was stopped before it had finished its work. It is stored like a [`BeforeStopFailure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForcedStop<'a>(pub &'a str);

impl<'a> ForcedStop<'a> {
    /// This must never be reworded.
    const PREFIX: &'static str = "forced to stop: ";

    /// Returns `None` for any other incident.
    #[must_use]
    pub fn parse(incident: &'a Incident) -> Option<Self> {
        match incident {
            Incident::Unhealthy { why } => why.strip_prefix(Self::PREFIX).map(Self),
            Incident::Dumped { .. } | Incident::Replaced { .. } | Incident::NotReplaced { .. } => None,
        }
    }

    #[must_use]
    pub fn incident(self) -> Incident {
        Incident::Unhealthy { why: format!("{}{}", Self::PREFIX, self.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_hook_is_stored_as_released_versions_store_it_and_is_read_back() {
        let unhealthy = |why: &str| Incident::Unhealthy { why: why.to_owned() };
        let failure = BeforeStopFailure("timed out");
        assert_eq!(failure.incident(), unhealthy("stopped although the hook before_stop failed: timed out"));
        assert_eq!(BeforeStopFailure::parse(&failure.incident()), Some(failure));
        assert_eq!(BeforeStopFailure::parse(&unhealthy("timed out")), None);
    }
}
