//! Why the daemon stopped.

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
    #[error("cannot make this host's key")]
    Key(#[from] KeyError),
    #[error("cannot recover")]
    Recover(#[from] RecoverError),
    #[error("cannot start as a member of the cluster")]
    Member(#[source] Box<dyn Error + Send + Sync>),
    #[error(
        "`listen` names {0:?}, which is neither an address nor a network interface of this host (`ip address` lists both): correct it in relupd.toml"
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
    /// What this member has promised to others may no longer hold.
    #[error("consensus has failed; see the log for why")]
    Failed,
}
