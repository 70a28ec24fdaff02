//! Lasting problems that the leader reports to webhooks. The state keeps them so that a new leader does not report them
//! again.

use crate::format::{Change, Format};
use crate::ids::{AppName, NodeId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Alert {
    InstanceDown {
        app: AppName,
        node: NodeId,
    },
    CrashLoop {
        app: AppName,
        node: NodeId,
    },
    HostLost {
        node: NodeId,
    },
    DiskLow {
        node: NodeId,
    },
    NodeCertificate {
        node: NodeId,
    },
    OperatorCertificate {
        name: String,
    },
    /// Since format 13.
    SiteCertificate {
        app: AppName,
        domain: String,
    },
    /// Since format 14.
    UnconnectedVms {
        app: AppName,
    },
    /// This and the following are since format 15.
    SplitMnesia {
        app: AppName,
    },
    ProxyDown {
        node: NodeId,
    },
    VmLimit {
        app: AppName,
        node: NodeId,
    },
}

/// How a problem began. Since format 15.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertStart {
    pub alert: Alert,
    /// When the leader first saw it.
    pub since: Timestamp,
    /// One line, which may be quoted from a host. Empty if the alert says it all.
    pub cause: String,
}

impl Alert {
    /// The first format that has it.
    #[must_use]
    pub const fn since(&self) -> Format {
        let change = match self {
            Self::InstanceDown { .. }
            | Self::CrashLoop { .. }
            | Self::HostLost { .. }
            | Self::DiskLow { .. }
            | Self::NodeCertificate { .. }
            | Self::OperatorCertificate { .. }
            // It takes a spec with `[proxy]`, which has a newer format already.
            | Self::SiteCertificate { .. } => Change::Webhooks,
            Self::UnconnectedVms { .. } => Change::UnconnectedVms,
            Self::SplitMnesia { .. } => Change::SplitMnesia,
            Self::ProxyDown { .. } | Self::VmLimit { .. } => Change::AlertDetails,
        };
        change.since()
    }

    #[must_use]
    pub const fn subject(&self) -> (Option<&AppName>, Option<NodeId>) {
        match self {
            Self::InstanceDown { app, node }
            | Self::CrashLoop { app, node }
            | Self::VmLimit { app, node } => (Some(app), Some(*node)),
            Self::HostLost { node }
            | Self::DiskLow { node }
            | Self::NodeCertificate { node }
            | Self::ProxyDown { node } => (None, Some(*node)),
            Self::OperatorCertificate { .. } => (None, None),
            Self::SiteCertificate { app, .. } | Self::UnconnectedVms { app } | Self::SplitMnesia { app } => {
                (Some(app), None)
            }
        }
    }
}
