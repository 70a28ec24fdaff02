//! The replacement of the cluster's CA: its steps and its commands.

use super::sealed::SealedItems;
use crate::ids::{AppName, Digest, NodeId};
use crate::state::node::Certificate;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The epoch at which it began.
    pub number: u64,
    pub step: RotationStep,
    /// When the step began.
    pub since: Timestamp,
    /// The nodes that have the step on disk.
    pub confirmed: BTreeSet<NodeId>,
    /// The nodes that had already missed an earlier rotation when it began.
    pub absent: BTreeSet<NodeId>,
    /// Earlier CAs that are still trusted, in PEM, oldest first.
    pub previous: Vec<String>,
    /// The old CA's key while it still signs, sealed with a key that derives from the new one.
    pub previous_key: Vec<u8>,
    /// Operators that do not use the new CA yet.
    pub operators: BTreeSet<String>,
    pub waits_for_operators: bool,
    /// The versions of secrets that are not sealed again yet.
    pub secrets: BTreeSet<u64>,
    /// After a compromise, an earlier CA's signature admits a node only with the key that it has here.
    pub pins: Option<BTreeMap<NodeId, Digest>>,
}

/// Each step begins when every node has completed the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationStep {
    /// Nodes replace their sealing keys.
    Rekeying,
    /// The new CA exists. Nodes and VMs trust it beside the old one.
    Trusting,
    /// Operators fetch it, and a certificate from it. Nodes still present their old ones, so operators can verify them.
    Operators,
    /// Nodes and VMs get new keys and certificates, and secrets are sealed again.
    Renewing,
    /// Nodes and VMs stop trusting the old CA.
    Retiring,
}

impl RotationStep {
    pub const ALL: [Self; 5] =
        [Self::Rekeying, Self::Trusting, Self::Operators, Self::Renewing, Self::Retiring];
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Begins a rotation, unless one is running.
    Rotate,
    /// The running rotation no longer waits for operators.
    SkipOperators,
    /// Begins an urgent rotation, in place of any other. Removes the nodes and operators that are not listed.
    Replace {
        nodes: BTreeSet<NodeId>,
        /// The serial numbers of their certificates, since an intruder could reuse a name.
        operators: BTreeSet<String>,
        pins: BTreeMap<NodeId, Digest>,
    },
    /// Replaces a node's sealing key. Whatever `sealed` lacks is no longer sealed for the node.
    Rekey {
        node: NodeId,
        sealing_key: Vec<u8>,
        /// The digest of what was sealed for the old key.
        replaces: Digest,
        sealed: SealedItems,
    },
    /// Ends the first step.
    Introduce(NewAuthority),
    /// Ends any other step.
    Advance,
    Confirm {
        node: NodeId,
        number: u64,
        step: RotationStep,
    },
    /// The same value under a new key.
    Reseal {
        version: u64,
        value: Vec<u8>,
        keys: BTreeMap<NodeId, Vec<u8>>,
    },
    /// A new certificate for an operator's key.
    RenewOperator {
        name: String,
        certificate: Certificate,
        key: Digest,
    },
    /// An operator has connected with a certificate from the newest CA.
    ConfirmOperator {
        name: String,
    },
}

/// The new CA, and everything that derives from its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAuthority {
    pub certificate: String,
    pub sealed_keys: BTreeMap<NodeId, Vec<u8>>,
    pub previous_key: Vec<u8>,
    pub apps: BTreeMap<AppName, NewAppAuthority>,
    /// Their URLs, sealed again.
    pub webhooks: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAppAuthority {
    /// Of the app's Erlang cluster.
    pub number: u64,
    pub certificate: Vec<u8>,
    pub cookie: Vec<u8>,
}

/// The leader's next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextMove {
    Introduce,
    Reseal(u64),
    Advance,
}

impl Rotation {
    #[must_use]
    pub const fn is_urgent(&self) -> bool {
        self.pins.is_some()
    }

    /// The operators that the current step waits for.
    pub fn pending_operators(&self) -> impl Iterator<Item = &String> {
        let is_waiting = self.waits_for_operators && self.step == RotationStep::Operators;
        let pending = if is_waiting { Some(self.operators.iter()) } else { None };
        pending.into_iter().flatten()
    }
}
