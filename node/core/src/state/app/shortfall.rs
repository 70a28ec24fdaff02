//! Why `health.min_healthy` rules out stopping an instance.

use crate::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Stopping an instance would leave fewer healthy ones than the spec requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortfall {
    /// The node of that instance.
    pub node: NodeId,
    /// The number that would stay healthy.
    pub left: usize,
    pub required: usize,
}

impl Shortfall {
    /// `None` if the instance on `node` may stop. An instance that is not among the `healthy` ones always may.
    #[must_use]
    pub fn of(node: NodeId, healthy: &BTreeSet<NodeId>, required: usize) -> Option<Self> {
        let left = healthy.len().saturating_sub(1);
        (healthy.contains(&node) && left < required).then_some(Self { node, left, required })
    }
}
