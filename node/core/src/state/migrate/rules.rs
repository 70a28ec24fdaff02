//! The formats of earlier releases, and the rules of `apply` that differ between them.

use crate::format::Format;

impl Format {
    /// The format of 0.1.0. Every daemon reads it.
    pub(in crate::state) const FIRST: Self = Self(1);
    pub(in crate::state) const OF_0_2: Self = Self(11);
    pub(in crate::state) const OF_0_3: Self = Self(12);
    pub(in crate::state) const OF_0_4: Self = Self(13);
    pub(in crate::state) const OF_0_5: Self = Self(14);
    pub(in crate::state) const OF_0_6: Self = Self(15);

    /// The released formats that are no longer live, oldest first. The simulator starts clusters in them.
    #[cfg(feature = "testing")]
    pub const RETIRED: [Self; 5] = [Self::FIRST, Self::OF_0_2, Self::OF_0_3, Self::OF_0_4, Self::OF_0_5];

    /// Whether only development builds wrote this format. This daemon does not implement those.
    pub(in crate::state) const fn was_never_released(self) -> bool {
        Self::FIRST.0 < self.0 && self.0 < Self::OF_0_2.0
    }

    /// The format of a state or a node that was stored without one.
    pub(in crate::state) const fn first() -> Self {
        Self::FIRST
    }

    /// Whether `apply` follows this rule in this format.
    pub(in crate::state) const fn has(self, change: Change) -> bool {
        self.0 >= change.since().0
    }
}

/// A rule that every live format has, but that the entries of some older format must be replayed without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum Change {
    /// The state stores structured facts where format 1 has text: in events, failures, actors, skipped nodes and requests
    /// for operator action.
    Facts,
    /// A release is quarantined only if it may have caused the failure. Format 1 quarantines after any failure.
    Blame,
    /// Node names are case-insensitive.
    AnyCase,
    /// The state records which releases have run.
    Runs,
    /// A rollout deploys a revision, and the state records both its release and its settings.
    Revisions,
    /// The state records the order in which an app's versions were committed.
    VersionOrder,
    /// A drain or removal is rejected if another one was applied after its quorum check.
    QuorumGuard,
    /// New settings never get a number that a node has reported.
    FreshNumbers,
    /// Secrets can be set before their app exists.
    EarlySecrets,
    /// The CA can be rotated, and former voters give up their keys.
    Rotation,
    /// Deploys, restarts, rollbacks and catch-ups upgrade failing nodes first, instead of refusing them.
    FailingFirst,
    /// A catch-up that has lost its node is tried again.
    SkippedNodes,
    /// Settings record the writable paths that they were deployed with.
    WritablePaths,
    /// Nodes report new crashes after a deploy.
    LateCrashes,
    /// A raise from format 12 or older keeps the defaults that format 13 changed, in the specs that are already stored.
    KeptDefaults,
    /// A rollout watches the nodes that it has not changed.
    Peers,
    /// An alert has a start, a cause and an end.
    AlertDetails,
    /// A rollback can select its revision. A release that has worked is not quarantined for a failure in a new VM.
    RollbackTargets,
}

impl Change {
    const fn since(self) -> Format {
        match self {
            Self::Facts | Self::Blame | Self::AnyCase | Self::Runs | Self::Revisions | Self::VersionOrder => {
                Format::OF_0_2
            }
            Self::QuorumGuard | Self::FreshNumbers | Self::EarlySecrets | Self::Rotation => Format::OF_0_3,
            Self::FailingFirst | Self::SkippedNodes | Self::WritablePaths | Self::LateCrashes => {
                Format::OF_0_4
            }
            Self::KeptDefaults => Format::OF_0_5,
            Self::Peers | Self::AlertDetails | Self::RollbackTargets => Format::OF_0_6,
        }
    }
}
