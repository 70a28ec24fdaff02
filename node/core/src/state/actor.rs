//! Who proposed a command.

use crate::ids::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// A person with a client certificate.
    Operator(String),
    /// A person on a node's local socket.
    Local {
        node: NodeId,
        uid: u32,
    },
    Agent(NodeId),
    Reconciler(NodeId),
}
