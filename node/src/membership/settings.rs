//! The configuration of chitchat, and the number that tells one start of the daemon from the next.
//!
//! chitchat carries heartbeats and facts. Whom to ask and who is alive is decided in `rounds`, so chitchat's
//! own rounds and its failure detector only serve to forget nodes that have been dead for long.

use crate::durable;
use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig};
use jiff::Timestamp;
use relupd_core::ids::{ClusterId, NodeId};
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const HOUSEKEEPING: Duration = Duration::from_secs(2);

/// chitchat gives a node up after some four times this silence, long after it is shown as dead.
const USUAL_SILENCE: Duration = Duration::from_secs(10);

/// After this time chitchat forgets an earlier start of a node, so that digests do not grow with every
/// restart of a daemon. The view keeps the node.
const DEAD_GENERATION_GRACE: Duration = Duration::from_secs(10 * 60);

/// How long the mark of a deleted key is kept. A node that was away for longer gets everything anew.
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

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot store the gossip generation in {path}: check that the state directory is writable and not full"
)]
pub struct GenerationError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

/// Raises the number stored in `path` and returns it. It tells one start of this daemon from the next: if it
/// did not rise with each restart, peers would keep the facts of the previous start. The number comes from
/// the wall clock, so that a lost file does no harm. The file keeps it rising when the clock was set back.
pub fn raise_generation(path: &Path, wall: Timestamp) -> Result<u64, GenerationError> {
    let failed = |source| GenerationError { path: path.to_owned(), source };
    let kept = match fs::read_to_string(path) {
        // A damaged file counts as lost.
        Ok(text) => text.trim().parse().ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed(error)),
    };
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
    fn the_generation_rises_even_when_the_clock_was_set_back() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("gossip-generation");
        let at = |ms| Timestamp::from_millisecond(ms).unwrap();
        assert_eq!(raise_generation(&path, at(5_000)).unwrap(), 5_000);
        assert_eq!(raise_generation(&path, at(5_000)).unwrap(), 5_001);
        assert_eq!(raise_generation(&path, at(1_000)).unwrap(), 5_002);
        assert_eq!(raise_generation(&path, at(9_000)).unwrap(), 9_000);
    }

    #[test]
    fn a_damaged_generation_counts_as_lost() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("gossip-generation");
        fs::write(&path, "12x").unwrap();
        assert_eq!(raise_generation(&path, Timestamp::from_millisecond(7).unwrap()).unwrap(), 7);
    }
}
