//! How the steps of a driver and of a service manager fail.

use std::path::PathBuf;
use std::time::Duration;

/// Why a driver step failed. After any of these the agent observes before it decides.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// A precondition does not hold; nothing was changed.
    #[error("{what} refused: {reason}; {remedy}")]
    Refused { what: &'static str, reason: String, remedy: String },
    /// The step began and failed; its effect must be observed.
    #[error("{what} failed: {reason}")]
    Failed { what: &'static str, reason: String },
    /// The step did not end in time and may still succeed.
    #[error("{what} did not end within {after:?}")]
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
    #[error("service manager")]
    Service(#[from] ServiceError),
}

impl DriverError {
    /// Whether the host may allow it next time: a full disk can be emptied, a service manager restarted. A
    /// refused precondition or a failed step fails again.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Io { .. } => true,
            Self::Service(ServiceError::Io { .. } | ServiceError::Manager { .. }) => true,
            Self::Service(ServiceError::Start { .. } | ServiceError::Stop { .. })
            | Self::Refused { .. }
            | Self::Failed { .. }
            | Self::TimedOut { .. }
            | Self::VmGone { .. } => false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    #[error("cannot start {instance}: {reason}")]
    Start { instance: String, reason: String },
    #[error("cannot stop {instance}: still there {after:?} after SIGKILL")]
    Stop { instance: String, after: Duration },
    #[error("service manager on {instance}: {reason}")]
    Manager { instance: String, reason: String },
    /// The list of started processes cannot be read or written.
    #[error("{path}")]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}
