//! Formats of the log and of snapshots.
//!
//! A cluster may run two daemon versions for a while. Each node reports the newest format it can read, and the state
//! records the format that all nodes write. `RaiseFormat` raises it permanently once every node can read the next one.

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// The version of log entries and snapshots, and of the rules that `apply` follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Format(pub u16);

impl Format {
    /// The format of 0.1.0. Every daemon reads it.
    pub const FIRST: Self = Self(1);

    /// The format of 0.2.0.
    pub const OF_0_2: Self = Self(11);

    /// The format of 0.3.0.
    pub const OF_0_3: Self = Self(12);

    /// The format of 0.4.0.
    pub const OF_0_4: Self = Self(13);

    /// The format of 0.5.0.
    pub const OF_0_5: Self = Self(14);

    /// The format of 0.6.0.
    pub const OF_0_6: Self = Self(15);

    /// The oldest format in which this daemon manages apps: that of the previous release. It still reads older ones, and
    /// raises them to this one (`state::migrate`).
    pub const OLDEST_LIVE: Self = Self(15);

    /// The format of 0.7.0.
    pub const OF_0_7: Self = Self(16);

    /// The newest format that this daemon reads; new clusters start with it. All changes share it until it is released.
    /// After that, the first change that an older daemon would misread needs a new format.
    pub const NEWEST: Self = Self::OF_0_7;

    /// Formats that only development builds wrote. This daemon does not implement them.
    pub(crate) const fn was_never_released(self) -> bool {
        Self::FIRST.0 < self.0 && self.0 < Self::OF_0_2.0
    }

    /// The newest format that a cluster can write if its oldest daemon reads this one.
    pub(crate) const fn writable(self) -> Self {
        if self.was_never_released() { Self::FIRST } else { self }
    }

    /// The default for daemons that have not reported a format.
    pub(crate) const fn first() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A rule or stored field that older daemons do not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The state stores structured facts ([`FactOrText`]) where format 1 has text: in events, failures, actors, skipped nodes
    /// and requests for operator action.
    Facts,
    /// A release is quarantined only if it may have caused the failure. Format 1 quarantines after any failure.
    Blame,
    /// Each release has its own directory, which older daemons cannot find.
    WholeReleases,
    /// A hot upgrade must start and stop the same processes as the release does, unless the operator allows
    /// otherwise (`P4c`).
    WholeUpgrades,
    /// Node names are case-insensitive.
    AnyCase,
    /// The state records which releases have run.
    Runs,
    /// A rollout deploys a revision, and the state records both its release and its settings.
    Revisions,
    /// The cluster stores apps' secrets.
    Secrets,
    /// Nodes can be drained.
    Drains,
    /// Releases can be removed.
    Removals,
    /// Events record why an app is unhealthy.
    Incidents,
    /// relupd sets up an app's Erlang cluster.
    Distribution,
    /// Operators can be granted console access, and events record who used a console.
    Consoles,
    /// An app may have two instances on a host.
    Slots,
    /// The state file has a journal, without which it is incomplete after a crash.
    Journal,
    /// A drain or removal is rejected if another one was applied after its quorum check.
    QuorumGuard,
    /// `P17` and `P20` refuse a rollout that would lose data on disk. In earlier formats they only warn.
    DataChecks,
    /// A node that missed a rollout while it was drained catches up before it starts the app.
    CatchUpFirst,
    /// New settings never get a number that a node has reported.
    FreshNumbers,
    /// Relups can be derived, and a relup that would leave changes out is not used.
    DerivedRelups,
    /// Crashes, rates and Prometheus checks can fail an upgraded node.
    Gates,
    /// Releases record their origin, plans can bring their own spec, and secrets can be set before an app exists.
    Deploys,
    /// Freezes and deploy windows keep rollouts from starting.
    Freezes,
    /// The cluster sends notifications.
    Webhooks,
    /// The CA can be rotated, operators' certificates are renewed, and former voters give up their keys.
    Rotation,
    /// Deploys, restarts, rollbacks and catch-ups upgrade failing nodes first, instead of refusing them.
    FailingFirst,
    /// Plans can skip nodes, and deploys, restarts and rollbacks do not wait for a dead host.
    SkippedNodes,
    /// A deploy can lift its release's quarantine when it starts.
    Retries,
    /// Settings record the writable paths that they were deployed with, and other paths need a restart.
    WritablePaths,
    /// An outage fails an upgraded node by default, and rollouts record what the gates saw.
    Outages,
    /// Nodes report new crashes after a deploy.
    LateCrashes,
    /// Events distinguish one-off commands from expressions.
    OneOffCommands,
    /// Apps can be behind the proxy, with certificates, and in maintenance.
    Proxy,
    /// Operators can set and remove a node's labels.
    Labels,
    /// A spec can list the system packages that its hosts need.
    Packages,
    /// Hosts serve the digested assets of both releases of a rollout.
    SharedAssets,
    /// A node whose processes stay in old code restarts into the new release.
    RestartsForward,
    /// A spec can set an expression to evaluate after each hot load.
    AfterLoad,
    /// A spec can give the canary a bake of its own.
    CanaryBake,
    /// A raise from format 12 or older keeps the defaults that format 13 changed, in the specs that are already stored.
    KeptDefaults,
    /// A rollback skips the nodes that cannot prepare for it, if another node can.
    PartialRollbacks,
    /// A spec can set how long open requests may take during a hold.
    HoldDrain,
    /// `[proxy]` can have wildcards, redirects, other services, a default certificate and a request log.
    Sites,
    /// Proxies can forward requests to each other.
    Failover,
    /// Instances that stay hung or unhealthy can be replaced.
    Replacements,
    /// A spec can limit the app's memory, and apps cannot bind each other's ports.
    Limits,
    /// A rollback starts no VM that cannot help: after a failed restart, or while the app fails on every node.
    SharedFailures,
    /// A derived relup loads at a safe point, and renews channels, sockets and the views that hold outdated values.
    SafePoints,
    /// A derived relup lists the candidates for a holder, and a spec may have `upgrade.stateful`.
    Holders,
    /// Two releases whose hot upgrade has failed on old state are planned as a restart.
    FailedPairs,
    /// Nodes record the ssh and public addresses of their hosts.
    HostAddresses,
    /// Webhooks are told about VMs that cannot connect to each other.
    UnconnectedVms,
    /// The start and the end of a lasting share of failed requests are recorded.
    SiteFailures,
    /// An operator can run the tasks of a release that is not new.
    RepeatedTasks,
    /// A rollout watches the nodes that it has not changed, upgrades those that begin to fail next, and waits for health
    /// while it rolls back. Crashes that begin during a rollout belong to it.
    Peers,
    /// A spec can set how many instances must stay healthy.
    MinHealthy,
    /// A split Mnesia database is an alert.
    SplitMnesia,
    /// A derived relup also lists unregistered tables, process dictionaries, presence trackers and temporary files as
    /// candidates for a holder.
    MoreHolders,
    /// One instance can be replaced if all are stuck.
    StuckInstances,
    /// An alert has a start, a cause and an end. A proxy that is down, and a VM that is near a limit, are alerts.
    AlertDetails,
    /// A rollback can select its revision, or keep the current settings. A release that has worked is not quarantined
    /// for a failure in a new VM.
    RollbackTargets,
    /// An operator can be given a new key.
    NewOperatorKeys,
    /// An operator's key can be limited to some apps, and can expire.
    LimitedKeys,
    /// A site can be limited to some networks, and can ask for a password.
    PrivateSites,
}

impl Change {
    pub const fn since(self) -> Format {
        match self {
            Self::Facts
            | Self::Blame
            | Self::WholeReleases
            | Self::WholeUpgrades
            | Self::AnyCase
            | Self::Runs
            | Self::Revisions
            | Self::Secrets
            | Self::Drains
            | Self::Removals
            | Self::Incidents
            | Self::Distribution
            | Self::Consoles
            | Self::Slots
            | Self::Journal => Format::OF_0_2,
            Self::QuorumGuard
            | Self::DataChecks
            | Self::CatchUpFirst
            | Self::FreshNumbers
            | Self::DerivedRelups
            | Self::Gates
            | Self::Deploys
            | Self::Freezes
            | Self::Webhooks
            | Self::Rotation => Format::OF_0_3,
            Self::FailingFirst
            | Self::SkippedNodes
            | Self::Retries
            | Self::WritablePaths
            | Self::Outages
            | Self::LateCrashes
            | Self::OneOffCommands
            | Self::Proxy
            | Self::Labels
            | Self::Packages
            | Self::SharedAssets
            | Self::RestartsForward
            | Self::AfterLoad
            | Self::CanaryBake => Format::OF_0_4,
            Self::KeptDefaults
            | Self::PartialRollbacks
            | Self::HoldDrain
            | Self::Sites
            | Self::Failover
            | Self::Replacements
            | Self::Limits
            | Self::SharedFailures
            | Self::SafePoints
            | Self::Holders
            | Self::FailedPairs
            | Self::HostAddresses
            | Self::UnconnectedVms
            | Self::SiteFailures
            | Self::RepeatedTasks => Format::OF_0_5,
            Self::Peers
            | Self::MinHealthy
            | Self::SplitMnesia
            | Self::MoreHolders
            | Self::StuckInstances
            | Self::AlertDetails
            | Self::RollbackTargets
            | Self::NewOperatorKeys
            | Self::LimitedKeys
            | Self::PrivateSites => Format::OF_0_6,
        }
    }
}

impl Format {
    #[must_use]
    pub const fn has(self, change: Change) -> bool {
        self.0 >= change.since().0
    }
}

/// A structured fact, or the text that format 1 stores instead. Facts are rendered only for display, so rewording a
/// message does not change the state. Stored text is never rewritten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FactOrText<F> {
    /// Stored as a string, as in format 1.
    Text(String),
    /// Stored as a one-element list, to distinguish it from a string.
    Fact(F),
}

impl<F> FactOrText<F> {
    /// The stored text, or the rendered fact.
    pub fn words(&self, words: impl FnOnce(&F) -> String) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Fact(fact) => words(fact),
        }
    }
}

impl<F: Serialize> Serialize for FactOrText<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Fact(fact) => serializer.collect_seq([fact]),
        }
    }
}

impl<'de, F: Deserialize<'de>> Deserialize<'de> for FactOrText<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader(PhantomData))
    }
}

struct Reader<F>(PhantomData<F>);

impl<'de, F: Deserialize<'de>> Visitor<'de> for Reader<F> {
    type Value = FactOrText<F>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a one-element list")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(FactOrText::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let fact = list.next_element()?;
        fact.map(FactOrText::Fact).ok_or_else(|| A::Error::invalid_length(0, &self))
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum DecodeError {
    /// Written by a newer daemon.
    #[error("{what} has format {found}, this daemon supports up to {reads}")]
    #[diagnostic(help("install the newer relupd"))]
    NewerFormat { what: &'static str, found: Format, reads: Format },
    #[error("{what} has format {found}, which only development builds of relupd 0.2.0 wrote")]
    #[diagnostic(help(
        "with relupd 0.2.0, run `relupctl cluster raise-format` and `relupctl cluster \
         backup FILE`, then restore that backup"
    ))]
    UnreleasedFormat { what: &'static str, found: Format },
    #[error("{what} is damaged")]
    Damaged {
        what: &'static str,
        #[source]
        source: ciborium::de::Error<std::io::Error>,
    },
    #[error("{what} is empty")]
    Empty { what: &'static str },
}
