//! A lasting share of failed requests. The state keeps it so that it is reported once, whichever node leads.

use crate::ids::{NodeId, RolloutId};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Failures that begin later than this after a deploy are not attributed to it.
pub const SOON_AFTER_DEPLOY: SignedDuration = SignedDuration::from_mins(2);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteFailure {
    pub since: Timestamp,
    /// These two cover the time until the failure was detected.
    pub requests: u64,
    pub failed: u64,
    /// Empty if it affects every host that has visitors.
    pub only_on: BTreeSet<NodeId>,
    /// The rollout that was running or had just ended.
    pub after: Option<RolloutId>,
    /// Whether requests had succeeded just before. Otherwise the release may never have worked.
    pub was_serving: bool,
}

impl SiteFailure {
    /// Whether the likely cause is something that all hosts depend on.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.only_on.is_empty() && self.after.is_none() && self.was_serving
    }
}
