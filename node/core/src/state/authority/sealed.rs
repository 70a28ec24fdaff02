//! What is sealed for one node.

use crate::ids::{AppName, Digest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Everything that one node's sealing key opens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedItems {
    pub authority_key: Option<Vec<u8>>,
    /// The keys of secrets, by version. No two secrets share a version.
    pub secrets: BTreeMap<u64, Vec<u8>>,
    /// The keys and cookies of its VMs.
    pub credentials: BTreeMap<AppName, Vec<u8>>,
}

impl SealedItems {
    #[must_use]
    pub fn digest(&self) -> Digest {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).expect("writing to a Vec cannot fail");
        Digest::of(&bytes)
    }

    /// Replaces each item, or drops it.
    #[must_use]
    pub fn filter_map(self, replace: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Self {
        Self {
            authority_key: self.authority_key.and_then(|key| replace(&key)),
            secrets: self.secrets.into_iter().filter_map(|(id, key)| Some((id, replace(&key)?))).collect(),
            credentials: self
                .credentials
                .into_iter()
                .filter_map(|(app, key)| Some((app, replace(&key)?)))
                .collect(),
        }
    }
}
