//! Recognizes a release that was built again, and got another version because no node had its files.

use super::{Origin, ReleaseId};
use crate::ids::ReleaseVersion;
use crate::state::ClusterState;
use crate::state::app::App;

impl ClusterState {
    /// Whether both releases were built from the same source, whatever the commit.
    #[must_use]
    pub fn have_same_content(&self, one: &ReleaseId, other: &ReleaseId) -> bool {
        let content = |release: &ReleaseId| Some(self.origin_of(release, &release.version)?.content);
        content(one).zip(content(other)).is_some_and(|(one, other)| one == other)
    }

    /// Whether a rollout to `release` stays on the app's committed release, or returns to an earlier one. A rebuild has
    /// the place of the release that it replaces.
    #[must_use]
    pub fn stays_or_returns(&self, app: &App, release: &ReleaseId) -> bool {
        let Some(current) = app.current.as_ref().map(|current| current.release()) else { return false };
        let (to, from) = (self.first_build(app, release), self.first_build(app, &current));
        to == from || app.was_committed_before(to, from) || self.have_same_content(release, &current)
    }

    /// The first committed version with the release's content and commit, or else the release's own version.
    fn first_build<'a>(&self, app: &'a App, release: &'a ReleaseId) -> &'a ReleaseVersion {
        let Some(origin) = self.origin_of(release, &release.version) else { return &release.version };
        let first = app.committed.iter().find(|version| self.origin_of(release, version) == Some(origin));
        first.unwrap_or(&release.version)
    }

    /// The origin of a version with the name of `release`.
    fn origin_of(&self, release: &ReleaseId, version: &ReleaseVersion) -> Option<&Origin> {
        self.release(&release.name, version).ok()?.origin.as_deref()
    }
}
