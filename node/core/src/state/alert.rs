//! Lasting problems that the leader reports to webhooks. The state keeps them so that a new leader does not report them
//! again.

use crate::ids::{AppName, NodeId};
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
    /// Since format 15.
    SplitMnesia {
        app: AppName,
    },
}

impl Alert {
    #[must_use]
    pub const fn subject(&self) -> (Option<&AppName>, Option<NodeId>) {
        match self {
            Self::InstanceDown { app, node } | Self::CrashLoop { app, node } => (Some(app), Some(*node)),
            Self::HostLost { node } | Self::DiskLow { node } | Self::NodeCertificate { node } => {
                (None, Some(*node))
            }
            Self::OperatorCertificate { .. } => (None, None),
            Self::SiteCertificate { app, .. } | Self::UnconnectedVms { app } | Self::SplitMnesia { app } => {
                (Some(app), None)
            }
        }
    }
}
