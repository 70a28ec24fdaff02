//! Declares the alerts, and the topics by which a webhook selects them and other events.
//!
//! The variants of both are stored by name, and sets of them in the order of the variants. Never rename or reorder them.

use crate::format::Format;
use crate::ids::{AppName, NodeId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The format of an alert or a topic that the previous release has too.
const LIVE: Format = Format::OLDEST_LIVE;

/// A lasting problem that the leader reports to webhooks. The state keeps it so that a new leader does not report it again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Alert {
    InstanceDown { app: AppName, node: NodeId },
    CrashLoop { app: AppName, node: NodeId },
    HostLost { node: NodeId },
    DiskLow { node: NodeId },
    NodeCertificate { node: NodeId },
    OperatorCertificate { name: String },
    SiteCertificate { app: AppName, domain: String },
    UnconnectedVms { app: AppName },
    SplitMnesia { app: AppName },
    ProxyDown { node: NodeId },
    VmLimit { app: AppName, node: NodeId },
}

/// How a problem began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertStart {
    pub alert: Alert,
    /// When the leader first saw it.
    pub since: Timestamp,
    /// One line, which may be quoted from a host. Empty if the alert says it all.
    pub cause: String,
}

impl Alert {
    /// The table of alerts: the topic, the first format, and the app and the node that the alert is about.
    const fn row(&self) -> (Topic, Format, Option<&AppName>, Option<NodeId>) {
        match self {
            Self::InstanceDown { app, node } => (Topic::InstanceDown, LIVE, Some(app), Some(*node)),
            Self::CrashLoop { app, node } => (Topic::CrashLoop, LIVE, Some(app), Some(*node)),
            Self::HostLost { node } => (Topic::HostLost, LIVE, None, Some(*node)),
            Self::DiskLow { node } => (Topic::DiskLow, LIVE, None, Some(*node)),
            Self::NodeCertificate { node } => (Topic::CertificateExpiring, LIVE, None, Some(*node)),
            Self::OperatorCertificate { .. } => (Topic::CertificateExpiring, LIVE, None, None),
            Self::SiteCertificate { app, .. } => (Topic::CertificateExpiring, LIVE, Some(app), None),
            Self::UnconnectedVms { app } => (Topic::UnconnectedVms, LIVE, Some(app), None),
            Self::SplitMnesia { app } => (Topic::SplitMnesia, LIVE, Some(app), None),
            Self::ProxyDown { node } => (Topic::ProxyDown, LIVE, None, Some(*node)),
            Self::VmLimit { app, node } => (Topic::VmLimit, LIVE, Some(app), Some(*node)),
        }
    }

    /// The topic of the event that starts the alert.
    #[must_use]
    pub const fn topic(&self) -> Topic {
        let (topic, ..) = self.row();
        topic
    }

    /// The first live format in which the leader may raise the alert.
    #[must_use]
    pub const fn since(&self) -> Format {
        let (_, since, ..) = self.row();
        since
    }

    /// The app and the node that the alert is about.
    #[must_use]
    pub const fn subject(&self) -> (Option<&AppName>, Option<NodeId>) {
        let (.., app, node) = self.row();
        (app, node)
    }
}

/// A kind of event that webhooks receive. The manual and `relupctl notify set` call it an event.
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
    NewCrash,
    UnconnectedVms,
    SiteFailing,
    SiteRecovered,
    SplitMnesia,
    ProxyDown,
    VmLimit,
    /// The end of an alert.
    Resolved,
    /// Goes to one webhook, whatever its filters.
    Test,
    ScheduleFailed,
    ScheduleMissed,
}

impl Topic {
    /// The name and the first format of each topic, in the order of relupctl's help.
    const TABLE: &[(Self, &str, Format)] = &[
        (Self::RolloutStarted, "rollout-started", LIVE),
        (Self::RolloutCompleted, "rollout-completed", LIVE),
        (Self::RolloutRolledBack, "rollout-rolled-back", LIVE),
        (Self::RolloutRefused, "rollout-refused", LIVE),
        (Self::RolloutNeedsOperator, "rollout-needs-operator", LIVE),
        (Self::SiteFailing, "site-failing", LIVE),
        (Self::SiteRecovered, "site-recovered", LIVE),
        (Self::NewCrash, "new-crash", LIVE),
        (Self::InstanceDown, "instance-down", LIVE),
        (Self::CrashLoop, "crash-loop", LIVE),
        (Self::ScheduleFailed, "schedule-failed", Format::OF_0_7),
        (Self::ScheduleMissed, "schedule-missed", Format::OF_0_7),
        (Self::ProxyDown, "proxy-down", LIVE),
        (Self::VmLimit, "vm-limit", LIVE),
        (Self::UnconnectedVms, "unconnected-vms", LIVE),
        (Self::SplitMnesia, "split-mnesia", LIVE),
        (Self::HostLost, "host-lost", LIVE),
        (Self::DiskLow, "disk-low", LIVE),
        (Self::CertificateExpiring, "certificate-expiring", LIVE),
        (Self::Resolved, "resolved", LIVE),
        (Self::Test, "test", LIVE),
    ];

    fn row(self) -> (Self, &'static str, Format) {
        *Self::TABLE.iter().find(|(topic, ..)| *topic == self).expect("every topic has a row")
    }

    /// The topics that a webhook can select.
    pub fn selectable() -> impl Iterator<Item = Self> {
        Self::TABLE.iter().map(|(topic, ..)| *topic).filter(|topic| *topic != Self::Test)
    }

    /// The topic's name in the API and in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        let (_, name, _) = self.row();
        name
    }

    /// The first live format in which a webhook may select the topic.
    #[must_use]
    pub fn since(self) -> Format {
        let (.., since) = self.row();
        since
    }
}

#[cfg(test)]
mod tests {
    use super::Topic;

    #[test]
    fn every_topic_has_one_row_with_its_stored_name() {
        // Serde's error lists all variants: "unknown variant `?`, expected one of `rollout-started`, ...".
        let error = serde_json::from_value::<Topic>("?".into()).unwrap_err().to_string();
        let stored: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
        assert_eq!(stored.len(), Topic::TABLE.len(), "`Topic::TABLE` needs a row for each of {stored:?}");
        for name in stored {
            assert_eq!(serde_json::from_value::<Topic>(name.into()).unwrap().name(), name);
        }
    }

    #[test]
    fn a_webhook_can_select_every_topic_but_the_test() {
        let all = Topic::TABLE.iter().map(|(topic, ..)| *topic);
        let others: Vec<Topic> = all.filter(|topic| !Topic::selectable().any(|one| one == *topic)).collect();
        assert_eq!(others, [Topic::Test]);
    }
}
