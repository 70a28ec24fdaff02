//! What commands say about a webhook: its settings, and the progress of a delivery.

use super::alert::Topic;
use crate::ids::AppName;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookSettings {
    /// The URL and the signing key, sealed with a key that derives from the CA's.
    pub sealed: Vec<u8>,
    pub is_chat: bool,
    /// If empty, all apps. Events that concern no app always pass.
    pub apps: BTreeSet<AppName>,
    /// If empty, all topics, including those of later formats.
    pub topics: BTreeSet<Topic>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    pub reason: String,
    pub attempts: u32,
    pub retry_at: Timestamp,
}

/// The leader's progress with a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// The pending events become a message.
    Begun,
    Accepted {
        through: u64,
    },
    Failed {
        through: u64,
        failure: DeliveryFailure,
    },
}
