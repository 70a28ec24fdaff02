//! Judges an upgraded node by what happens inside its VM: new crashes, outages, and rates that got worse.
//!
//! A [`Monitor`] receives every [`Sample`] of one app on one node. Between rollouts it builds a baseline. During a trial
//! it compares the samples with that baseline and with those of other nodes, and the agent acts on its [`Judgement`].
//!
//! While a rollout changes other nodes, new crashes are kept out of the baseline, and reported to the leader together with
//! what [`Stability`] has seen.

mod activity;
mod crashes;
mod evidence;
mod exposure;
mod history;
mod judgement;
mod monitor;
mod narrowing;
mod outages;
mod peaks;
mod prometheus;
mod rates;
mod reference;
mod rejoin;
mod sample;
mod selectors;
mod signature;
mod stability;
mod statistics;
mod surges;
#[cfg(test)]
mod tests;
mod trial;
mod watch;

pub use activity::{Activity, Part, Subject, peers_to_ask};
pub use crashes::LEAST_IN_CHANGED_CODE;
pub use evidence::Evidence;
pub use history::{History, Known, PeerBaseline};
pub(crate) use judgement::FIRST_JUDGEMENT_WITHIN;
pub use judgement::Judgement;
pub use monitor::Monitor;
pub use narrowing::Narrowed;
pub use prometheus::evaluate;
pub use rejoin::{Rejoin, RejoinWatch};
pub use sample::{Crashes, LATENCY_BUCKETS, ProxyTotals, Rates, Sample};
pub use signature::{Cause, Signature, Source};
pub use stability::Stability;
pub use watch::LateCrash;
