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

impl Actor {
    /// The uid of a person on a local socket.
    #[must_use]
    pub const fn local_uid(&self) -> Option<u32> {
        match self {
            Self::Local { uid, .. } => Some(*uid),
            Self::Operator(_) | Self::Agent(_) | Self::Reconciler(_) => None,
        }
    }
}
