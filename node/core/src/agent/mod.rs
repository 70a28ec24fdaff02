//! The agent's decision logic: what one app on one node needs next. The daemon carries out the decisions.

pub mod action;
pub mod core;
pub mod decide;
pub mod ledger;
pub mod memory;
pub mod outcome;
pub mod task;
pub mod work;

use crate::Message;
use crate::ids::AppName;
use crate::instance::InstanceState;
use crate::state::release::ReleaseId;
use std::time::Duration;

/// The cluster or this host did not respond. This says nothing about the app, so the agent retries.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ContextError {
    #[error("no response from a leader with a quorum: {reason}")]
    #[diagnostic(forward(reason))]
    NoQuorum { reason: Message },
    #[error("cannot fetch release {release}: {reason}")]
    #[diagnostic(forward(reason))]
    Fetch { release: Box<ReleaseId>, reason: Message },
    #[error("cannot manage app {app} on this node: {reason}")]
    #[diagnostic(forward(reason))]
    Open { app: AppName, reason: Message },
}

/// A problem with an app, which the agent reports for display to operators. `None` clears it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The failed health check and its result.
    Health(Option<String>),
    /// The step that failed.
    Step(Option<String>),
    State(InstanceState),
    /// relupd has replaced or stopped the instance, so its crashes no longer matter.
    Replaced,
    /// The same, but its crashes may be the reason.
    RolledBack,
    /// The time until a step is retried.
    Retry(Option<Duration>),
}
