//! How nodes, lists and durations appear in a sentence.

use crate::duration;
use crate::ids::NodeId;
use std::time::Duration;

/// Looks up node names.
pub trait Names {
    /// The node's name, or its id if it has none.
    fn of(&self, node: NodeId) -> String;
}

/// Uses the id as each node's name. For logs, where the state is not available.
#[derive(Clone, Copy, Debug)]
pub struct Ids;

impl Names for Ids {
    fn of(&self, node: NodeId) -> String {
        node.to_string()
    }
}

pub(crate) fn list(names: &dyn Names, nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| names.of(*node)).collect::<Vec<_>>().join(", ")
}

/// Formats a duration, rounded down to whole seconds.
#[must_use]
pub fn whole_seconds(duration: Duration) -> String {
    duration::format(Duration::from_secs(duration.as_secs()))
}
