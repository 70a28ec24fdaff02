//! The parts of the daemon that exist before it is a member.

use crate::config::Settings;
use crate::telemetry::Metrics;
use relupd_net::identity::{Candidate, IdentityDirectory};
use relupd_net::transport::Binding;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct DaemonContext {
    pub(crate) settings: Arc<Settings>,
    pub(crate) directory: Arc<IdentityDirectory>,
    pub(crate) candidate: Candidate,
    /// Cancelled when consensus has failed.
    pub(crate) failed: CancellationToken,
    /// Cancelled to restart the daemon within this process.
    pub(crate) restart: CancellationToken,
    pub(crate) metrics: Metrics,
}

/// The address and interface for connections from other hosts.
pub(crate) fn binding(settings: &Settings) -> Binding {
    Binding { address: settings.listen, interface: settings.interface.clone() }
}

pub(crate) fn state_file(settings: &Settings) -> PathBuf {
    settings.state_dir.join("raft.redb")
}
