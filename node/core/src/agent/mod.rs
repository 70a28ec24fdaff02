//! The deciding half of an agent: what one app on one node needs next. The daemon's half carries it out.

pub mod action;
pub mod core;
pub mod decide;
pub mod ledger;
pub mod memory;
pub mod outcome;
pub mod task;
pub mod work;

use crate::ids::AppName;
use crate::state::release::ReleaseId;
use std::time::Duration;

/// The cluster or this host could not answer. That says nothing about the app, so the agent tries again.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    #[error("no leader with a quorum answered: {reason}")]
    NoQuorum { reason: String },
    #[error("cannot fetch release {release}: {reason}")]
    Fetch { release: ReleaseId, reason: String },
    #[error("cannot work on app {app} here: {reason}")]
    Open { app: AppName, reason: String },
}

/// What an agent tells of an ailing app, for whoever looks at it. `None`: that is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The health check that has failed, with its answer.
    Health(Option<String>),
    /// The step that has failed.
    Step(Option<String>),
    /// The app went down while relupd did nothing to it.
    Crashed,
    /// In how much time a step is tried again.
    Retry(Option<Duration>),
}
