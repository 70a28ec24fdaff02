//! What the cluster remembers of an app's past hosts and specs.

use crate::ids::{NodeId, RolloutId};
use crate::storage::Storage;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What the cluster has learned about an app, and must not forget with a host or a spec.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learned {
    /// The storage of a host that was removed with its data. It counts until another host reports data.
    pub lost_storage: Option<Storage>,
    /// A global name that was lost in an overlap, by node.
    pub lost_names: BTreeMap<NodeId, LostName>,
    /// The secrets that `proxy.password` or `dns_command` has ever used.
    pub site_secrets: BTreeSet<String>,
}

impl Learned {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostName {
    pub name: String,
    /// The rollout that was running at the time.
    pub rollout: Option<RolloutId>,
}
