//! Where an app with `instances` runs, and which hosts may be running an app with `instances = 1`.

use crate::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The hosts that the leader has chosen.
    pub hosts: BTreeSet<NodeId>,
    /// A host gets a lease only while there is no other. There are several only after an app that ran on several
    /// hosts has changed to `instances = 1`, until those have stopped it.
    pub leases: BTreeMap<NodeId, Lease>,
}

/// A host's right to run the only instance of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Each renewal gives it a number that no lease has had, so that a late command cannot apply to it.
    pub number: u64,
    /// The host stops the instance unless it renews the lease, so the leader may end it. Otherwise only the host can,
    /// or its removal from the cluster.
    pub expires: bool,
}

impl Placement {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this host has a lease, and no other does.
    #[must_use]
    pub fn is_sole_holder(&self, node: NodeId) -> bool {
        self.leases.keys().eq([&node])
    }

    /// Whether this host has a lease that only it can end.
    #[must_use]
    pub fn is_held_indefinitely_by(&self, node: NodeId) -> bool {
        self.leases.get(&node).is_some_and(|lease| !lease.expires)
    }
}
