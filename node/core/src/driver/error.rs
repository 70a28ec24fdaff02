//! Errors of drivers and service managers.

use crate::Message;
use std::path::PathBuf;
use std::time::Duration;

/// A failed driver step. After any of these, the agent observes the host again before its next decision.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum DriverError {
    /// A precondition does not hold; nothing was changed.
    #[error("{what} refused: {reason}")]
    #[diagnostic(forward(reason))]
    Refused { what: &'static str, reason: Message },
    /// The VM cannot be upgraded hot after all, and runs the same code as before.
    #[error("a restart is needed: {reason}")]
    #[diagnostic(forward(reason))]
    NeedsRestart { reason: Message },
    /// The step started and failed; the agent must observe its effect.
    #[error("{what} failed: {reason}")]
    #[diagnostic(forward(reason))]
    Failed { what: &'static str, reason: Message },
    /// The step timed out and may still succeed.
    #[error("{what} timed out after {after:?}")]
    TimedOut { what: &'static str, after: Duration },
    #[error("the VM went away during {what}")]
    VmGone { what: &'static str },
    #[error("{what}: {path}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("service manager request failed")]
    #[diagnostic(forward(0))]
    Service(#[from] ServiceError),
}

impl DriverError {
    pub fn refused(what: &'static str, reason: impl Into<Message>, remedy: &str) -> Self {
        Self::Refused { what, reason: reason.into().with_hint(remedy) }
    }

    /// Whether a retry may succeed: disk space can be freed and a service manager restarted, but a refused precondition
    /// or a failed step would fail again.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Io { .. } => true,
            Self::Service(ServiceError::Io { .. } | ServiceError::Manager { .. }) => true,
            Self::Service(ServiceError::Start { .. } | ServiceError::Stop { .. })
            | Self::Refused { .. }
            | Self::NeedsRestart { .. }
            | Self::Failed { .. }
            | Self::TimedOut { .. }
            | Self::VmGone { .. } => false,
        }
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ServiceError {
    #[error("cannot start {instance}: {reason}")]
    #[diagnostic(forward(reason))]
    Start { instance: String, reason: Message },
    #[error("cannot stop {instance}: still running {after:?} after SIGKILL")]
    Stop { instance: String, after: Duration },
    #[error("service manager error for {instance}: {reason}")]
    #[diagnostic(forward(reason))]
    Manager { instance: String, reason: Message },
    /// The list of started processes cannot be read or written.
    #[error("{path}")]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}
