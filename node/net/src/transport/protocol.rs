//! The protocols between daemons, which ALPN selects.

use std::fmt;

/// A protocol between daemons. Each has its own ALPN name, so that exactly one handler checks and serves a connection
/// and each protocol is versioned separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Gossip,
    Raft,
    Store,
    /// Preflight checks for a planned upgrade.
    Preflight,
    /// Upgrades of relupd itself.
    Upgrade,
    /// Operators' requests about an app on a host.
    Apps,
    /// Joining the cluster. The only protocol open to clients without a certificate.
    Join,
}

impl Protocol {
    pub const ALL: [Self; 7] =
        [Self::Gossip, Self::Raft, Self::Store, Self::Preflight, Self::Upgrade, Self::Apps, Self::Join];

    /// The name in the TLS handshake.
    #[must_use]
    pub const fn alpn(self) -> &'static str {
        match self {
            Self::Gossip => "relupd-gossip/1",
            Self::Raft => "relupd-raft/1",
            Self::Store => "relupd-store/1",
            Self::Preflight => "relupd-preflight/1",
            Self::Upgrade => "relupd-upgrade/1",
            Self::Apps => "relupd-apps/1",
            Self::Join => "relupd-join/1",
        }
    }

    pub(super) fn from_alpn(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.alpn().as_bytes() == name)
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gossip => "gossip",
            Self::Raft => "raft",
            Self::Store => "store",
            Self::Preflight => "preflight",
            Self::Upgrade => "upgrade",
            Self::Apps => "apps",
            Self::Join => "join",
        })
    }
}
