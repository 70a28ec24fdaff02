//! While a node prepares, gives its old and new release the digested assets of the other releases that serve pages. No
//! node is upgraded before all have prepared, so every host has a page's assets before any host serves that page.

use super::executor::{ActionExecutor, remove_staged};
use relupd_core::Message;
use relupd_core::state::ClusterState;
use relupd_core::state::release::{ReleaseId, RevisionId};
use relupd_core::state::rollout::{Phase, Rollout};
use relupd_host::driver::assets::{Neighbor, NeighborFiles};
use relupd_host::driver::backend::StagedRelease;
use relupd_release::assets::digested;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time limit for staging a release that is only needed for its assets. It must not hold up a rollout for long.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

impl ActionExecutor {
    /// Gives the rollout's releases the assets of their neighbors. Shares as much as it can, and returns what failed.
    pub(super) async fn share_assets(&self, state: &ClusterState, rollout: &Rollout) -> Vec<Message> {
        let placed = match self.driver.files.placed_releases().await {
            Ok(placed) => placed,
            Err(error) => return vec![Message::of(&error)],
        };
        let is_placed = |release: &ReleaseId| placed.get(&release.version) == Some(&release.manifest);
        let (to, from) = (rollout.plan.to.release(), rollout.from_of(self.node).map(RevisionId::release));
        let releases = Releases::of(state, rollout);
        let mut problems = Vec::new();
        let mut staged = Vec::new();
        for release in BTreeSet::from_iter(from.into_iter().chain([to.clone()])) {
            if !is_placed(&release) {
                continue;
            }
            let Some(manifest) = self.context.manifest(&release).await else {
                continue;
            };
            // A new node, or one that missed a rollout, may never have had a neighbor.
            let may_fetch = release == to && digested(&manifest).next().is_some();
            let mut neighbors = Vec::new();
            for other in releases.neighbors_of(&release) {
                // Removing a release also withdraws its assets.
                if self.in_catalog(&other.version).as_ref() != Some(other) {
                    continue;
                }
                let mut files = if is_placed(other) { NeighborFiles::Placed } else { NeighborFiles::Absent };
                if may_fetch && !is_placed(other) {
                    match self.stage_briefly(other).await {
                        Ok(copy) => {
                            files = NeighborFiles::Staged(copy.tree.clone());
                            staged.push(copy);
                        }
                        Err(problem) => problems.push(problem.context(format!("cannot fetch {other}"))),
                    }
                }
                if let Some(manifest) = self.context.manifest(other).await {
                    neighbors.push(Neighbor { version: other.version.clone(), manifest, files });
                }
            }
            let shared = self.driver.store().await.share_assets(&release.version, manifest, neighbors).await;
            problems.extend(shared.err().map(|error| Message::of(&error)));
        }
        for copy in &staged {
            remove_staged(copy).await;
        }
        problems
    }

    async fn stage_briefly(&self, release: &ReleaseId) -> Result<StagedRelease, Message> {
        let staged = tokio::time::timeout(FETCH_TIMEOUT, self.stage(release)).await;
        staged.map_err(|_| Message::from("timed out"))?.map_err(|error| Message::of(&error))
    }
}

/// The releases whose pages clients may have during a rollout.
struct Releases<R> {
    to: R,
    /// The app's release before the rollout.
    current: Option<R>,
    /// The release that `current` replaced.
    earlier: Option<R>,
    /// What the rollout's nodes run before it.
    running: BTreeSet<R>,
}

impl Releases<ReleaseId> {
    fn of(state: &ClusterState, rollout: &Rollout) -> Self {
        let before = |rollout: &Rollout| rollout.previous.as_ref().map(RevisionId::release);
        let current = before(rollout);
        // The app's history would not do, because it forgets a release that was rolled back.
        let latest = state.rollouts.values().rev().find(|other| {
            other.plan.app == rollout.plan.app
                && other.phase == Phase::Completed
                && Some(other.plan.to.release()) == current
                && before(other) != current
        });
        let running = rollout.plan.steps.iter().filter_map(|step| step.from.as_ref());
        Self {
            to: rollout.plan.to.release(),
            earlier: latest.and_then(|latest| before(latest)),
            current,
            running: running.map(RevisionId::release).collect(),
        }
    }
}

impl<R: Ord> Releases<R> {
    /// Returns the other releases whose assets `release` gets. Only a release that replaces the current one goes without the
    /// earlier one's assets. The others keep them, since the rollout may yet be refused or rolled back.
    fn neighbors_of(&self, release: &R) -> BTreeSet<&R> {
        let is_new = *release == self.to && self.current.as_ref() != Some(release);
        let mut all = Vec::from_iter(self.running.iter().chain(&self.current).chain([&self.to]));
        if !is_new {
            all.extend(self.earlier.iter());
        }
        all.into_iter().filter(|other| *other != release).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The app runs release 2, which replaced 1.
    fn neighbors(running: &[u8], to: u8, of: u8) -> Vec<u8> {
        let running = running.iter().copied().collect();
        let releases = Releases { to, current: Some(2), earlier: Some(1), running };
        releases.neighbors_of(&of).into_iter().copied().collect()
    }

    #[test]
    fn a_new_release_gets_the_assets_of_the_running_ones_only() {
        assert_eq!(neighbors(&[2], 3, 3), [2]);
        assert_eq!(neighbors(&[0, 2], 3, 3), [0, 2]);
        assert_eq!(neighbors(&[2], 1, 1), [2]);
    }

    #[test]
    fn the_running_release_keeps_the_assets_of_the_one_that_it_replaced() {
        assert_eq!(neighbors(&[2], 3, 2), [1, 3]);
        assert_eq!(neighbors(&[2], 2, 2), [1]);
    }

    #[test]
    fn a_node_that_joins_or_catches_up_gets_what_the_others_have() {
        assert_eq!(neighbors(&[], 2, 2), [1]);
        assert_eq!(neighbors(&[0], 2, 2), [0, 1]);
    }
}
