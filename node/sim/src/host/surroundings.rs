//! What the other nodes of a clustered app do to the instance on this host.

use relupd_core::gates::PeerBaseline;
use relupd_core::ids::ReleaseVersion;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Messages from this release crash processes here.
    pub crashes_of: Option<ReleaseVersion>,
    /// The health checks fail, because of another node's release or for lack of a quorum.
    pub is_unhealthy: bool,
    /// After a boot, the health checks fail for this long while the instance copies its data.
    pub warm_up: Duration,
    /// What the other daemons would answer, by name.
    pub baselines: Vec<(String, PeerBaseline)>,
    /// The kinds of crashes that they may rightly take as known. Only for the promises.
    pub known_kinds: BTreeSet<String>,
}
