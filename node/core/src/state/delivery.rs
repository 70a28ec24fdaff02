//! What commands say about a webhook: its settings, and the progress of a delivery. Since format 12.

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
    /// If empty, all topics.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    RolloutStarted,
    RolloutCompleted,
    RolloutRolledBack,
    RolloutRefused,
    RolloutNeedsOperator,
    InstanceDown,
    CrashLoop,
    HostLost,
    DiskLow,
    CertificateExpiring,
    /// Since format 13.
    NewCrash,
    /// This and the next two are since format 14.
    UnconnectedVms,
    SiteFailing,
    SiteRecovered,
    /// This and the next three are since format 15.
    SplitMnesia,
    ProxyDown,
    VmLimit,
    /// The end of an alert.
    Resolved,
    /// Goes to one webhook, whatever its filters.
    Test,
}

impl Topic {
    /// Those that a webhook can select.
    pub const NAMES: [(&str, Self); 18] = [
        ("rollout-started", Self::RolloutStarted),
        ("rollout-completed", Self::RolloutCompleted),
        ("rollout-rolled-back", Self::RolloutRolledBack),
        ("rollout-refused", Self::RolloutRefused),
        ("rollout-needs-operator", Self::RolloutNeedsOperator),
        ("site-failing", Self::SiteFailing),
        ("site-recovered", Self::SiteRecovered),
        ("new-crash", Self::NewCrash),
        ("instance-down", Self::InstanceDown),
        ("crash-loop", Self::CrashLoop),
        ("proxy-down", Self::ProxyDown),
        ("vm-limit", Self::VmLimit),
        ("unconnected-vms", Self::UnconnectedVms),
        ("split-mnesia", Self::SplitMnesia),
        ("host-lost", Self::HostLost),
        ("disk-low", Self::DiskLow),
        ("certificate-expiring", Self::CertificateExpiring),
        ("resolved", Self::Resolved),
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, topic)| *topic == self).map_or("test", |(name, _)| name)
    }
}
