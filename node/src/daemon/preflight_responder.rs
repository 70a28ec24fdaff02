//! Runs the preflight checks of planned upgrades on this node. For them it may fetch and place the release
//! before any rollout, and removes it again if no rollout follows.

use super::local_settings::NodeSettings;
use crate::clock::{monotonic, wall};
use crate::cluster::Cluster;
use crate::driver::NextStart;
use crate::driver::{
    CheckResult, DriverError, Method, Outlook, PlannedCheck, PlannedTransition, ReleaseDriver, Transition,
    Wanted,
};
use crate::preflight::{PATIENCE, PreflightAnswer, PreflightQuestion, Responder, with_policy};
use crate::releases::{NodeReleases, StageError};
use async_trait::async_trait;
use jiff::SignedDuration;
use relupd_core::chain;
use relupd_core::format::Change;
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::state::ClusterState;
use relupd_core::state::release::ReleaseId;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

/// How long a question waits for the release to be placed. When it is asked again later, the release is
/// there.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Both rounds of checks have to end within the time that the asking node waits.
const CHECKS_TIMEOUT: Duration = PATIENCE.saturating_sub(Duration::from_secs(1));

/// A plan that is not started within this time no longer keeps its release here.
const PLAN_LIFETIME: SignedDuration = SignedDuration::from_hours(1);

const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(60);

/// Changes of the state rarely come alone. The clean-up waits for the next ones.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The open drivers of the apps on this node. Weak references: a worker drops its driver before it opens
/// another.
#[derive(Clone)]
pub(super) struct OpenDrivers(watch::Sender<BTreeMap<AppName, Weak<dyn ReleaseDriver>>>);

impl OpenDrivers {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(BTreeMap::new()))
    }

    pub(super) fn opened(&self, app: &AppName, driver: &Arc<dyn ReleaseDriver>) {
        self.0.send_modify(|open| {
            open.insert(app.clone(), Arc::downgrade(driver));
        });
    }

    pub(super) fn get(&self, app: &AppName) -> Option<Arc<dyn ReleaseDriver>> {
        self.0.borrow().get(app)?.upgrade()
    }

    pub(super) fn names(&self) -> Vec<AppName> {
        self.0.borrow().keys().cloned().collect()
    }

    /// Changes when a driver is opened.
    pub(super) fn changes(&self) -> watch::Receiver<BTreeMap<AppName, Weak<dyn ReleaseDriver>>> {
        self.0.subscribe()
    }
}

pub(super) struct LocalResponder {
    pub(super) node: NodeSettings,
    pub(super) open: OpenDrivers,
    pub(super) placement: PlanPlacement,
}

#[async_trait]
impl Responder for LocalResponder {
    async fn answer(&self, question: &PreflightQuestion) -> PreflightAnswer {
        let state = self.node.cluster.state();
        let app = state.apps.get(&question.app);
        let app = app.ok_or_else(|| format!("does not know app {} yet: plan again", question.app))?;
        let driver = self.open.get(&question.app);
        let driver = driver.ok_or_else(|| {
            format!("cannot manage app {0}: `relupctl app show {0}` says why", question.app)
        })?;
        let transition = Transition {
            from: question.from.clone(),
            to: question.to.version.clone(),
            method: question.method,
            operation: "plan".to_owned(),
        };
        let description = question.description.clone();
        // If the cluster does not know the release, the free space is enough to report.
        let size = state.release(&question.to.name, &question.to.version).map_or(0, |record| record.size);
        let planned = PlannedTransition { transition, manifest: question.to.manifest, description, size };
        let cannot_check = |error: DriverError| format!("could not run the checks: {}", chain(&error));
        let check = async || driver.dry_run(&planned).await.map_err(cannot_check);
        let began = monotonic();
        let mut found = check().await?;
        // Other nodes may ask about any release. Only releases that the cluster knows are fetched.
        let is_known = state
            .release(&question.to.name, &question.to.version)
            .is_ok_and(|record| record.id == question.to);
        if is_known && state.format.has(Change::WholeReleases) && is_worth_placing(&found) {
            match self.placement.place(&question.app, &question.to, PLACEMENT_TIMEOUT).await {
                Ok(()) => {
                    let left = CHECKS_TIMEOUT.saturating_sub(monotonic().since(began));
                    match timeout(left, check()).await {
                        Ok(checked) => found = checked?,
                        // The next question has more time.
                        Err(_) => report_missing(&mut found, &Outlook::Coming),
                    }
                }
                Err(outlook) => report_missing(&mut found, &outlook),
            }
        }
        // A hot upgrade may turn out to need a restart. The asking node drops these checks if it does not.
        let may_restart = question.method == Method::Hot && question.settings.is_some();
        let may_overlap =
            question.method == Method::Overlap || (may_restart && app.spec.upgrade.overlap.is_some());
        if let Some(erlang) = driver.erlang().filter(|_| may_overlap) {
            found.extend(erlang.second_instance_checks().await.map_err(cannot_check)?);
        }
        if let Some([from, to]) = question.settings.filter(|_| found.iter().any(is_placed)) {
            let settings = self
                .node
                .start_settings(&app.spec_with(to), to)
                .ok()
                .filter(|_| state.format.has(Change::Revisions));
            let next =
                NextStart { transition: &planned.transition, settings, is_new: from != to, may_overlap };
            found.extend(
                next.checks(&*driver).await.map_err(cannot_check)?.into_iter().map(PlannedCheck::from),
            );
        }
        Ok(found.into_iter().map(|found| with_policy(&app.spec, found)).collect())
    }
}

/// Whether this is the first check, which looks for the release itself, and the release is not here.
fn is_missing(found: &PlannedCheck) -> bool {
    found.name.starts_with("P1 ") && matches!(found.outlook, Outlook::Unknown { .. })
}

fn is_placed(found: &PlannedCheck) -> bool {
    found.name.starts_with("P1 ") && found.outlook == Outlook::Known(CheckResult::Passed)
}

/// Whether placing the release would tell more: it is not here, and no check, such as the one for disk
/// space, fails already.
fn is_worth_placing(found: &[PlannedCheck]) -> bool {
    let fails = |found: &PlannedCheck| matches!(found.outlook, Outlook::Known(CheckResult::Failed { .. }));
    found.iter().any(is_missing) && !found.iter().any(fails)
}

fn report_missing(found: &mut [PlannedCheck], outlook: &Outlook) {
    found.iter_mut().filter(|found| is_missing(found)).for_each(|found| found.outlook = outlook.clone());
}

/// The result of placing a release: `None` while it is under way.
type Placing = watch::Receiver<Option<Result<(), Outlook>>>;

/// Releases that are placed on this node for plans, before any rollout. Cheap to clone.
#[derive(Clone)]
pub(super) struct PlanPlacement {
    cluster: Cluster,
    releases: Arc<NodeReleases>,
    open: OpenDrivers,
    coming: Arc<Mutex<BTreeMap<AppName, (ReleaseId, Placing)>>>,
    placed: Arc<Notify>,
}

impl PlanPlacement {
    pub(super) fn new(cluster: Cluster, releases: Arc<NodeReleases>, open: OpenDrivers) -> Self {
        Self { cluster, releases, open, coming: Arc::default(), placed: Arc::default() }
    }

    /// Places a release, and waits for it for at most `patience`. If it takes longer, placing goes on. The
    /// error is what is known about the release until then.
    pub(super) async fn place(
        &self,
        app: &AppName,
        release: &ReleaseId,
        patience: Duration,
    ) -> Result<(), Outlook> {
        let mut placing = self.placing(app, release).await;
        match timeout(patience, placing.wait_for(Option::is_some)).await {
            Err(_) => Err(Outlook::Coming),
            Ok(Ok(ended)) => ended.clone().unwrap_or(Ok(())),
            Ok(Err(_)) => Err(unknown("placing the release ended in a panic; see the daemon's log")),
        }
    }

    /// Returns the placement that is under way, or begins a new one: what made the last one fail may be
    /// repaired.
    async fn placing(&self, app: &AppName, release: &ReleaseId) -> Placing {
        let mut coming = self.coming.lock().await;
        if let Some((one, placing)) = coming.get(app)
            && one == release
            && placing.borrow().is_none()
            && placing.has_changed().is_ok()
        {
            return placing.clone();
        }
        let (tell, placing) = watch::channel(None);
        let work = self.clone().fetch_and_place(app.clone(), release.clone());
        tokio::spawn(async move { tell.send_replace(Some(work.await)) });
        coming.insert(app.clone(), (release.clone(), placing.clone()));
        placing
    }

    async fn is_under_way(&self, app: &AppName) -> bool {
        let coming = self.coming.lock().await;
        coming
            .get(app)
            .is_some_and(|(_, placing)| placing.borrow().is_none() && placing.has_changed().is_ok())
    }

    async fn fetch_and_place(self, app: AppName, release: ReleaseId) -> Result<(), Outlook> {
        let driver = || self.open.get(&app).ok_or_else(|| unknown("the app was closed meanwhile"));
        let cannot_fetch =
            |error: StageError| unknown(&format!("cannot fetch the release: {}", chain(&error)));
        let directory = driver()?.staging_directory().await.map_err(not_placed)?;
        self.releases.expect_room(&release, directory.as_deref()).await.map_err(cannot_fetch)?;
        let staged = self.releases.stage(&release, directory).await.map_err(cannot_fetch)?;
        let placed = driver()?.place_for_plan(&staged).await;
        self.placed.notify_one();
        // The driver has moved most of the tree away.
        let _left = tokio::fs::remove_dir_all(&staged.tree).await;
        placed.map_err(not_placed)
    }

    /// Removes releases that no plan or rollout needs any more. Runs until the member has stopped.
    pub(super) async fn clean_up(self) {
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

    /// Removes what is not wanted. Returns whether something is left that a plan may still need.
    async fn remove_unwanted(&self) -> bool {
        let mut is_left = false;
        for app in self.open.names() {
            // The driver is held only briefly: a worker opens the app's next driver once this one is
            // dropped.
            let Some(driver) = self.open.get(&app) else { continue };
            if self.is_under_way(&app).await {
                is_left = true;
                continue;
            }
            let (cluster, of) = (self.cluster.clone(), app.clone());
            let is_wanted: Wanted = Arc::new(move |version| is_wanted(&cluster.state(), &of, version));
            is_left |= driver.remove_unplanned(&is_wanted).await.unwrap_or_else(|error| {
                tracing::debug!(%app, error = chain(&error), "a release that was placed for a plan stays for now");
                true
            });
        }
        is_left
    }
}

fn unknown(reason: &str) -> Outlook {
    Outlook::Unknown { reason: reason.to_owned() }
}

/// Reports problems that a rollout would meet, too, as failed checks.
fn not_placed(error: DriverError) -> Outlook {
    match error {
        DriverError::Refused { reason, remedy, .. } => Outlook::Known(CheckResult::Failed { reason, remedy }),
        DriverError::Io { .. } => {
            let remedy = "repair that on this node, then plan again".to_owned();
            Outlook::Known(CheckResult::Failed { reason: chain(&error), remedy })
        }
        temporary => unknown(&chain(&temporary)),
    }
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
