//! The record of which values of a spec relupd has chosen, and why.

use crate::storage::Storage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A key whose value relupd chooses unless the spec sets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DerivedKey {
    Keep,
    Distribution,
    Failover,
    HealthCheck,
    Interval,
    UnhealthyAfter,
    RestartAfter,
    RestartStuck,
    MinHealthy,
    CanaryBake,
    Bake,
    Stateful,
    Peers,
}

impl DerivedKey {
    pub(super) const ALL: [Self; 13] = [
        Self::Keep,
        Self::Distribution,
        Self::Failover,
        Self::HealthCheck,
        Self::Interval,
        Self::UnhealthyAfter,
        Self::RestartAfter,
        Self::RestartStuck,
        Self::MinHealthy,
        Self::CanaryBake,
        Self::Bake,
        Self::Stateful,
        Self::Peers,
    ];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Distribution => "distribution.mode",
            Self::Failover => "proxy.failover",
            Self::HealthCheck => "health.check",
            Self::Interval => "health.interval",
            Self::UnhealthyAfter => "health.unhealthy_after",
            Self::RestartAfter => "health.restart_after",
            Self::RestartStuck => "health.restart_stuck",
            Self::MinHealthy => "health.min_healthy",
            Self::CanaryBake => "upgrade.canary_bake",
            Self::Bake => "upgrade.bake",
            Self::Stateful => "upgrade.stateful",
            Self::Peers => "upgrade.gates.peers",
        }
    }

    /// Whether it only sets how long something takes.
    pub(super) const fn is_timing(self) -> bool {
        matches!(self, Self::Interval | Self::UnhealthyAfter | Self::CanaryBake | Self::Bake)
    }

    pub(super) fn is_set_in(self, file: &toml::Value) -> bool {
        self.name().split('.').try_fold(file, |section, name| section.get(name)).is_some()
    }
}

/// What a spec leaves to relupd, and what relupd has based its choices on. Stored from format 16 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Derived {
    pub keys: BTreeSet<DerivedKey>,
    /// The variables that relupd has added to the environment.
    pub variables: BTreeSet<String>,
    /// The applications in the release that matter for these choices.
    pub libraries: BTreeSet<String>,
    pub distribution: Option<DistributionReason>,
    /// As of the deploy that brought the spec, so that the next plan can show a change.
    pub storage: Storage,
    /// The spec was stored before format 16, which does not show for every key whether its file set it.
    pub is_partial: bool,
}

/// Why an app has the distribution mode that relupd has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DistributionReason {
    HasSsl,
    LacksSsl,
    /// The spec or the release gives the VM a name that other hosts can reach.
    OwnSettings,
    PlainPeers,
    NamedData,
    /// The app runs with it, and nothing calls for a change.
    Unchanged,
}
