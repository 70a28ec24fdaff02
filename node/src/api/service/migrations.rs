//! Compares the migrations of a release with those that an app has deployed.

use crate::api::context::ApiContext;
use relupd_core::chain;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::rollout::Rollout;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_proto::api::v1;
use relupd_sys::clock::monotonic;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// The only copy of a manifest may be on a dead host, which must not delay a rollback.
const FETCH_TIMEOUT: Duration = Duration::from_secs(6);

/// `None` if there is no difference.
pub(super) async fn compare(
    context: &ApiContext,
    state: &ClusterState,
    app: &App,
    to: &ReleaseId,
) -> Option<v1::Migrations> {
    let member = context.member().ok()?;
    let began = monotonic();
    let mut incomplete = false;
    let mut lists = Vec::new();
    let current = app.current.as_ref().map(|current| current.release());
    for release in
        [Some(to.clone()), current].into_iter().chain(deployed_since(state, app, to).into_iter().map(Some))
    {
        let mut list = BTreeSet::new();
        if let Some(release) = release {
            let time_left = FETCH_TIMEOUT.saturating_sub(monotonic().since(began));
            match timeout(time_left, member.releases.migrations(&release)).await {
                Ok(Ok(found)) => list = found,
                Ok(Err(error)) => {
                    tracing::debug!(%release, error = chain(&error), "cannot list the release's migrations");
                    incomplete = true;
                }
                Err(_timed_out) => incomplete = true,
            }
        }
        lists.push(list);
    }
    let [target, current, ..] = lists.as_slice() else { return None };
    if incomplete {
        let has_any = lists.iter().any(|list| !list.is_empty());
        return has_any.then(|| v1::Migrations { incomplete, ..Default::default() });
    }
    let added = Vec::from_iter(target - current);
    let applied = BTreeSet::from_iter(lists.iter().flatten().cloned());
    let kept = Vec::from_iter(&applied - target);
    if added.is_empty() && kept.is_empty() {
        return None;
    }
    Some(v1::Migrations { added, kept, incomplete })
}

/// The releases that had a chance to migrate after `target`, in a task or at their boot, including those that were
/// rolled back. If `target` is new, that is only the last one, because projects delete old migrations.
fn deployed_since(state: &ClusterState, app: &App, target: &ReleaseId) -> Vec<ReleaseId> {
    let may_have_migrated = |rollout: &Rollout| {
        let to = rollout.plan.to.release();
        rollout.plan.app == *app.name()
            && rollout.plan.purpose == Purpose::Roll
            && rollout.previous.as_ref().is_none_or(|previous| !previous.is_of(&to))
            && (!rollout.tasks.is_empty() || rollout.nodes.values().any(|node| node.touched.is_some()))
    };
    let rollouts = state.rollouts.values().rev().filter(|rollout| may_have_migrated(rollout));
    let mut releases = Vec::from_iter(rollouts.map(|rollout| rollout.plan.to.release()));
    releases.truncate(releases.iter().rposition(|release| release == target).unwrap_or(1));
    releases.retain(|release| state.release(&release.name, &release.version).is_ok());
    releases
}
