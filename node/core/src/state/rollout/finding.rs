//! What the gates found on an upgraded node. This summary is all of its signals that the state holds.

use crate::spec::gates::{Signal, Threshold};
use relupd_release::function::FunctionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Finding {
    NewCrash(NewCrash),
    Rate(WorseRate),
    Prometheus {
        check: String,
        result: QueryResult,
    },
    /// The previous release has not been observed for long enough.
    NoBaseline,
    NoCollector {
        reason: String,
    },
    /// A gate needs requests, but the app emits no telemetry for them.
    NoTelemetry,
    TooFewRequests {
        served: u64,
        wanted: u32,
    },
    /// The VM has not connected to the running VMs on these nodes, although its predecessor had.
    Unconnected {
        peers: Vec<String>,
    },
}

impl Finding {
    /// Returns the key of the finding's gate in `[upgrade.gates]`, or else the name of what is missing.
    #[must_use]
    pub const fn gate(&self) -> &'static str {
        match self {
            Self::NewCrash(_) => Signal::Crashes.key(),
            Self::Rate(rate) => rate.signal.key(),
            Self::Prometheus { .. } => "prometheus",
            Self::NoBaseline => "baseline",
            Self::NoCollector { .. } | Self::NoTelemetry => "collector",
            Self::TooFewRequests { .. } => "min_requests",
            Self::Unconnected { .. } => "peers",
        }
    }

    /// The crash or the check that it is about, or `outage`; empty for other findings.
    #[must_use]
    pub fn subject(&self) -> &str {
        match self {
            Self::NewCrash(NewCrash { signature: subject, .. }) | Self::Prometheus { check: subject, .. } => {
                subject
            }
            Self::Rate(WorseRate { outage: Some(_), .. }) => "outage",
            _ => "",
        }
    }
}

/// A crash that the previous release did not produce, or far more rarely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCrash {
    /// For example, `KeyError in ShopWeb.CartLive.render/1`.
    pub signature: String,
    pub is_changed: bool,
    pub count: u64,
    /// How many of them ended a process that had lived since the upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_lived: Option<u64>,
    pub within: Duration,
    /// The names of the other nodes whose previous release did not produce it either.
    pub peers: Vec<String>,
    /// Why it does not fail the node, whatever its gate says.
    #[serde(rename = "doubt")]
    pub caveat: Option<Caveat>,
    /// For a known crash: its count in its busiest minute before. Format 15 has [`Caveat::SeenBefore`] instead, even in a
    /// failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usual: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Caveat {
    /// It may be chance.
    TooRare,
    /// It may be a crash of the previous release that has disappeared, under another signature.
    Renamed,
    /// This node had it before the baseline began.
    SeenBefore,
    OneClient,
    /// It looks like the outage of a dependency, and no other node rules that out.
    Outage,
    NoBaseline,
    /// It ended a job on a node that has not been upgraded. Stored from format 16 on.
    Retried,
}

/// What the gates saw on a node until it passed its bake or failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    pub span: Duration,
    /// `None` if they cannot be seen.
    pub requests: Option<Requests>,
    /// `None` if they cannot be seen.
    pub crashes: Option<u64>,
    /// Events of LiveViews and messages to channels, if there were any. This and the rest are stored from format 16 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<Tally>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<Tally>,
    /// Whether this was enough evidence to end a bake early.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_conclusive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub count: u64,
    /// Those of `count` that crashed.
    pub failed: u64,
}

/// How many of the functions that a release changes have run on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exercise {
    pub changed: u64,
    pub ran: u64,
    /// The first few of the others.
    pub not_run: Vec<String>,
}

impl Exercise {
    /// A new version of a library can change thousands.
    const NAMED: usize = 5;

    #[must_use]
    pub fn new(changed: usize, unrun: &BTreeSet<FunctionId>) -> Self {
        Self {
            changed: changed as u64,
            ran: changed.saturating_sub(unrun.len()) as u64,
            not_run: unrun.iter().take(Self::NAMED).map(ToString::to_string).collect(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    /// Without health checks.
    pub count: u64,
    /// Those of `count` that were answered with a 5xx status.
    pub failed: u64,
    pub health_checks: u64,
}

/// A rate that is significantly higher than with the previous release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorseRate {
    pub signal: Signal,
    /// For latency: the duration from which a request counts.
    pub slower_than: Duration,
    pub now: Measure,
    /// On this node, before the upgrade.
    pub before: Option<Measure>,
    /// On `peers`, at the same time.
    pub elsewhere: Option<Measure>,
    pub peers: Vec<String>,
    /// Set if most requests fail or hang.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outage {
    /// A dependency may be down briefly.
    Suspected,
    /// It has lasted too long to be blamed on a dependency.
    Confirmed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measure {
    /// Events, or bytes for memory.
    pub count: u64,
    pub requests: u64,
    pub span: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QueryResult {
    Passed,
    Below {
        value: Threshold,
        min: Threshold,
    },
    Above {
        value: Threshold,
        max: Threshold,
    },
    /// The query failed, or returned no value.
    Unknown {
        reason: String,
    },
}
