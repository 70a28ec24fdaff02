//! The errors that stop the daemon.

use super::recovery::RecoverError;
use crate::api::ServeError;
use crate::telemetry::metrics;
use relupd_net::identity::{DirectoryError, KeyError};
use relupd_net::transport::BindError;
use std::error::Error;
use std::io;
use std::path::PathBuf;

/// Why the daemon did not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error("cannot create {path}")]
    Directory {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot use the state directory")]
    State(#[from] DirectoryError),
    #[error("cannot generate this host's key")]
    Key(#[from] KeyError),
    #[error("cannot recover")]
    Recover(#[from] RecoverError),
    #[error("cannot start as a member of the cluster")]
    Member(#[source] Box<dyn Error + Send + Sync>),
    #[error(
        "`listen` is {0:?}, which is neither an address nor a network interface of this host; hint: correct it in relupd.toml (`ip address` lists both)"
    )]
    NoInterface(String),
    #[error("cannot serve the API")]
    Api(#[from] ServeError),
    #[error("cannot serve the API")]
    Bind(#[from] BindError),
    #[error("cannot serve the API")]
    Listener(#[source] io::Error),
    #[error("cannot serve metrics")]
    Metrics(#[from] metrics::MetricsError),
    /// This member may be unable to honor its raft votes and acknowledgements.
    #[error("consensus failed; hint: see the log for the cause")]
    Failed,
}
