//! Places a release on this node for a plan, and removes it if no rollout follows.

use super::open::OpenDrivers;
use crate::cluster::Cluster;
use crate::releases::NodeReleases;
use jiff::SignedDuration;
use relupd_core::driver::CheckStatus;
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::state::ClusterState;
use relupd_core::state::release::ReleaseId;
use relupd_core::{AnyError, chain};
use relupd_host::driver::backend::Wanted;
use relupd_host::driver::checks::not_placed;
use relupd_sys::clock::wall;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

/// A plan that is not started within this time stops keeping its release on this node.
const PLAN_LIFETIME: SignedDuration = SignedDuration::from_hours(1);

const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(60);

/// State changes come in bursts, so the cleanup waits for them to settle.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The result of placing a release, or `None` while that is in progress.
type Placing = watch::Receiver<Option<Result<(), CheckStatus>>>;

/// Releases that are placed on this node for plans, before any rollout. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PlanPlacement {
    cluster: Cluster,
    releases: Arc<NodeReleases>,
    open: OpenDrivers,
    coming: Arc<Mutex<BTreeMap<AppName, (ReleaseId, Placing)>>>,
    placed: Arc<Notify>,
}

impl PlanPlacement {
    pub(crate) fn new(cluster: Cluster, releases: Arc<NodeReleases>, open: OpenDrivers) -> Self {
        Self { cluster, releases, open, coming: Arc::default(), placed: Arc::default() }
    }

    /// Places a release, waiting at most `time_limit`; after that, placing continues in the background. The error
    /// describes the release's status so far.
    pub(super) async fn place(
        &self,
        app: &AppName,
        release: &ReleaseId,
        time_limit: Duration,
    ) -> Result<(), CheckStatus> {
        let mut placing = self.placing(app, release).await;
        match timeout(time_limit, placing.wait_for(Option::is_some)).await {
            Err(_) => Err(CheckStatus::Fetching),
            Ok(Ok(ended)) => ended.clone().unwrap_or(Ok(())),
            Ok(Err(_)) => Err(unknown("the daemon panicked while placing the release; see its log")),
        }
    }

    /// Returns the placement in progress, or starts a new one, since the cause of an earlier failure may be fixed.
    async fn placing(&self, app: &AppName, release: &ReleaseId) -> Placing {
        let mut coming = self.coming.lock().await;
        if let Some((one, placing)) = coming.get(app)
            && one == release
            && placing.borrow().is_none()
            && placing.has_changed().is_ok()
        {
            return placing.clone();
        }
        let (sender, placing) = watch::channel(None);
        let work = self.clone().fetch_and_place(app.clone(), release.clone());
        tokio::spawn(async move { sender.send_replace(Some(work.await)) });
        coming.insert(app.clone(), (release.clone(), placing.clone()));
        placing
    }

    async fn is_under_way(&self, app: &AppName) -> bool {
        let coming = self.coming.lock().await;
        coming
            .get(app)
            .is_some_and(|(_, placing)| placing.borrow().is_none() && placing.has_changed().is_ok())
    }

    async fn fetch_and_place(self, app: AppName, release: ReleaseId) -> Result<(), CheckStatus> {
        let driver = || self.open.get(&app).ok_or_else(|| unknown("the app is no longer open on this node"));
        let cannot_fetch =
            |error: AnyError| unknown(&format!("cannot fetch the release: {}", chain(&*error)));
        // The benchmarks parse this line and the next for their timings.
        tracing::debug!(%app, %release, "placing a release for a plan");
        let directory = driver()?.files.staging_directory().await.map_err(not_placed)?;
        self.releases.require_free_space(&release, directory.as_deref()).await.map_err(cannot_fetch)?;
        let staged = self.releases.stage(&release, directory).await.map_err(cannot_fetch)?;
        let placed = driver()?.store().await.place_for_plan(&staged).await;
        tracing::debug!(%app, %release, "placed a release for a plan");
        self.placed.notify_one();
        // The driver has moved most of the tree away.
        let _left = tokio::fs::remove_dir_all(&staged.tree).await;
        placed.map_err(not_placed)
    }

    /// Removes releases that no plan or rollout needs. Runs until the member has stopped.
    pub(crate) async fn clean_up(self) {
        let (mut states, mut opened) = (self.cluster.states(), self.open.changes());
        let mut is_left = false;
        loop {
            tokio::select! {
                () = self.placed.notified() => {}
                // An earlier run of the daemon may have placed something for this app.
                Ok(()) = opened.changed() => {}
                () = tokio::time::sleep(CLEAN_UP_INTERVAL), if is_left => {}
                changed = states.changed(), if is_left => {
                    if changed.is_err() {
                        return;
                    }
                    tokio::time::sleep(SETTLE_TIME).await;
                }
            }
            is_left = self.remove_unwanted().await;
        }
    }

    /// Returns whether any release remains that a plan may still need.
    async fn remove_unwanted(&self) -> bool {
        let mut is_left = false;
        for app in self.open.names() {
            // Hold the driver only briefly: the worker cannot open the app's next driver until this one is dropped.
            let Some(driver) = self.open.get(&app) else { continue };
            let is_under_way = self.is_under_way(&app).await;
            let store = if is_under_way { None } else { driver.try_store() };
            let Some(store) = store else {
                is_left = true;
                continue;
            };
            let (cluster, of) = (self.cluster.clone(), app.clone());
            let is_wanted: Wanted = Arc::new(move |version| is_wanted(&cluster.state(), &of, version));
            is_left |= store.remove_unplanned(&is_wanted).await.unwrap_or_else(|error| {
                tracing::debug!(%app, error = chain(&error), "cannot remove a release placed for a plan yet");
                true
            });
        }
        is_left
    }
}

fn unknown(reason: &str) -> CheckStatus {
    CheckStatus::Unknown { reason: reason.to_owned() }
}

/// Whether the app has a running rollout, or a plan for this version that can still be started.
fn is_wanted(state: &ClusterState, app: &AppName, version: &ReleaseVersion) -> bool {
    let Some(known) = state.apps.get(app) else { return false };
    let startable = state.plans.values().any(|plan| {
        plan.app == *app
            && plan.basis == known.basis
            && plan.to.version == *version
            && wall().duration_since(plan.made_at) < PLAN_LIFETIME
    });
    known.rollout.is_some() || startable
}
