//! chitchat's configuration, and the generation number that distinguishes starts of the daemon.
//!
//! chitchat carries heartbeats and facts. `rounds` decides which peers to contact and which are alive, so chitchat's
//! own rounds and failure detector only serve to forget long-dead nodes.

use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig};
use jiff::Timestamp;
use relupd_core::ids::{ClusterId, NodeId};
use relupd_sys::durable;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const HOUSEKEEPING: Duration = Duration::from_secs(2);

/// chitchat gives up on a node after about four times this silence, long after it is shown as dead.
const USUAL_SILENCE: Duration = Duration::from_secs(10);

/// After this time chitchat forgets a node's earlier generation, so that digests do not grow with every daemon restart.
/// The node stays in the view.
const DEAD_GENERATION_GRACE: Duration = Duration::from_secs(10 * 60);

/// How long a deleted key's tombstone is kept. A node that was offline for longer receives the full state again.
const DELETED_KEY_GRACE: Duration = Duration::from_secs(60 * 60);

#[derive(Clone, Debug)]
pub struct GossipSettings {
    /// Gossip from other clusters is refused.
    pub cluster: ClusterId,
    pub me: NodeId,
    /// The address at which peers reach this node.
    pub address: SocketAddr,
    /// See [`raise_generation`].
    pub generation: u64,
}

pub(super) fn configuration(settings: &GossipSettings) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: ChitchatId::new(settings.me.to_string(), settings.generation, settings.address),
        cluster_id: settings.cluster.to_string(),
        gossip_interval: HOUSEKEEPING,
        listen_addr: settings.address,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: 4.0,
            sampling_window_size: 1,
            max_interval: USUAL_SILENCE,
            initial_interval: USUAL_SILENCE,
            dead_node_grace_period: DEAD_GENERATION_GRACE,
        },
        marked_for_deletion_grace_period: DELETED_KEY_GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
#[error("cannot store the gossip generation in {path}")]
#[diagnostic(help("check that the state directory is writable and not full"))]
pub struct GenerationError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

/// Increases the generation stored in `path` and returns it. If it did not increase with each restart, peers would keep
/// the facts from the previous start. It is based on the wall clock, so losing the file is harmless. The file keeps it
/// increasing if the clock is set back.
pub fn raise_generation(path: &Path, wall: Timestamp) -> Result<u64, GenerationError> {
    let failed = |source| GenerationError { path: path.to_owned(), source };
    let text = durable::if_found(fs::read_to_string(path)).map_err(failed)?;
    // A corrupt file is treated as missing.
    let kept = text.and_then(|text| text.trim().parse().ok());
    let generation = next(kept, u64::try_from(wall.as_millisecond()).unwrap_or(0));
    durable::replace(path, format!("{generation}\n").as_bytes(), 0o644).map_err(failed)?;
    Ok(generation)
}

fn next(kept: Option<u64>, wall_ms: u64) -> u64 {
    kept.map_or(wall_ms, |kept| wall_ms.max(kept.saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generation_increases_even_if_the_clock_is_set_back() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("gossip-generation");
        let at = |ms| Timestamp::from_millisecond(ms).unwrap();
        assert_eq!(raise_generation(&path, at(5_000)).unwrap(), 5_000);
        assert_eq!(raise_generation(&path, at(5_000)).unwrap(), 5_001);
        assert_eq!(raise_generation(&path, at(1_000)).unwrap(), 5_002);
        assert_eq!(raise_generation(&path, at(9_000)).unwrap(), 9_000);
    }

    #[test]
    fn a_corrupt_generation_is_treated_as_missing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("gossip-generation");
        fs::write(&path, "12x").unwrap();
        assert_eq!(raise_generation(&path, Timestamp::from_millisecond(7).unwrap()).unwrap(), 7);
    }
}
