//! The errors that stop the daemon.

use super::recovery::RecoverError;
use crate::api::ServeError;
use crate::telemetry::metrics;
use relupd_core::AnyError;
use relupd_net::identity::{DirectoryError, KeyError};
use relupd_net::transport::BindError;
use relupd_sys::supervisor::TaskFailure;

use std::io;
use std::path::PathBuf;

/// Why the daemon did not start, or had to stop.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum DaemonError {
    #[error("cannot create {path}")]
    Directory {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot use the state directory")]
    #[diagnostic(forward(0))]
    State(#[from] DirectoryError),
    #[error("cannot generate this host's key")]
    #[diagnostic(forward(0))]
    Key(#[from] KeyError),
    #[error("cannot recover")]
    #[diagnostic(forward(0))]
    Recover(#[from] RecoverError),
    #[error("cannot start as a member of the cluster")]
    #[diagnostic(forward(0))]
    Member(#[source] AnyError),
    #[error("`listen` is {0:?}, which is neither an address nor a network interface of this host")]
    #[diagnostic(help("correct it in relupd.toml (`ip address` lists both)"))]
    NoInterface(String),
    #[error("cannot serve the API")]
    Api(#[from] ServeError),
    #[error("cannot serve the API")]
    #[diagnostic(forward(0))]
    Bind(#[from] BindError),
    #[error("cannot serve the API")]
    Listener(#[source] io::Error),
    #[error("cannot serve metrics")]
    #[diagnostic(forward(0))]
    Metrics(#[from] metrics::MetricsError),
    /// This member may be unable to honor its raft votes and acknowledgements.
    #[error("consensus failed")]
    #[diagnostic(help("see the log for the cause"))]
    Failed,
    #[error("task {task:?} {failure}")]
    #[diagnostic(help("this is a bug in relupd; see the log for the cause"))]
    Task { task: String, failure: TaskFailure },
}
