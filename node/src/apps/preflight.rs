//! Runs the preflight checks for a plan on this node. If they need the release, it is fetched and placed first.

use super::open::OpenDrivers;
use super::plan_placement::PlanPlacement;
use super::settings::NodeSettings;
use crate::preflight::{PATIENCE, PreflightAnswer, PreflightQuestion, Responder, with_policy};
use async_trait::async_trait;
use relupd_core::chain;
use relupd_core::driver::{CheckResult, DriverError, Method, Outlook, PlannedCheck, Revision, Transition};
use relupd_core::format::Change;
use relupd_core::ids::SettingsId;
use relupd_host::driver::backend::{NextStart, PlannedTransition};
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::time::timeout;

/// How long a request waits for the release to be placed. Placing continues, so a later request will find it.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Both rounds of checks must finish before the requesting node times out.
const CHECKS_TIMEOUT: Duration = PATIENCE.saturating_sub(Duration::from_secs(1));

pub(crate) struct LocalResponder {
    pub(crate) node: NodeSettings,
    pub(crate) open: OpenDrivers,
    pub(crate) placement: PlanPlacement,
}

#[async_trait]
impl Responder for LocalResponder {
    async fn answer(&self, question: &PreflightQuestion) -> PreflightAnswer {
        let state = self.node.cluster.state();
        let app = state.apps.get(&question.app);
        let app =
            app.ok_or_else(|| format!("app {} is not known here yet; hint: plan again", question.app))?;
        let driver = self.open.get(&question.app);
        let driver = driver.ok_or_else(|| {
            format!("cannot manage app {0}; hint: see `relupctl app show {0}` for the reason", question.app)
        })?;
        let [from, to] = question.settings.unwrap_or([SettingsId::FOUND; 2]);
        let transition = Transition {
            from: question.from.clone().map(|version| Revision { version, settings: from }),
            to: Revision { version: question.to.version.clone(), settings: to },
            method: question.method,
            operation: "plan".to_owned(),
        };
        let description = question.description.clone();
        // The size of an unknown release is taken as 0, so the check only reports the free space.
        let size = state.release(&question.to.name, &question.to.version).map_or(0, |record| record.size);
        let planned = PlannedTransition { transition, manifest: question.to.manifest, description, size };
        let cannot_check = |error: DriverError| format!("cannot run the checks: {}", chain(&error));
        let check = async || driver.checks.dry_run(&planned).await.map_err(cannot_check);
        let began = monotonic();
        let mut found = check().await?;
        // A request may name any release, but only those known to the cluster are fetched.
        let is_known = state
            .release(&question.to.name, &question.to.version)
            .is_ok_and(|record| record.id == question.to);
        if is_known && state.format.has(Change::WholeReleases) && is_worth_placing(&found) {
            match self.placement.place(&question.app, &question.to, PLACEMENT_TIMEOUT).await {
                Ok(()) => {
                    let left = CHECKS_TIMEOUT.saturating_sub(monotonic().since(began));
                    match timeout(left, check()).await {
                        Ok(checked) => found = checked?,
                        // The next request skips the placement, so it has more time.
                        Err(_) => report_missing(&mut found, &Outlook::Coming),
                    }
                }
                Err(outlook) => report_missing(&mut found, &outlook),
            }
        }
        // A hot upgrade may turn out to need a restart. If it does not, the requesting node drops these checks.
        let may_restart = question.method == Method::Hot && question.settings.is_some();
        let may_overlap =
            question.method == Method::Overlap || (may_restart && app.spec.upgrade.overlap.is_some());
        if may_overlap {
            found.extend(driver.checks.overlap_checks().await.map_err(cannot_check)?);
        }
        if question.settings.is_some() && found.iter().any(is_placed) {
            let settings = self
                .node
                .start_settings(&app.spec_with(to), to)
                .ok()
                .filter(|_| state.format.has(Change::Revisions));
            let next = NextStart { transition: &planned.transition, settings, may_overlap };
            found.extend(
                driver.start_checks(&next).await.map_err(cannot_check)?.into_iter().map(PlannedCheck::from),
            );
        }
        Ok(found.into_iter().map(|found| with_policy(&app.spec, found)).collect())
    }
}

/// Whether this is the `release-present` check, and the release is not on this node.
fn is_missing(found: &PlannedCheck) -> bool {
    found.name.starts_with("P1 ") && matches!(found.outlook, Outlook::Unknown { .. })
}

fn is_placed(found: &PlannedCheck) -> bool {
    found.name.starts_with("P1 ") && found.outlook == Outlook::Known(CheckResult::Passed)
}

/// Whether placing the release would allow more checks: it is missing, and no check (such as disk space) has failed.
fn is_worth_placing(found: &[PlannedCheck]) -> bool {
    let fails = |found: &PlannedCheck| matches!(found.outlook, Outlook::Known(CheckResult::Failed { .. }));
    found.iter().any(is_missing) && !found.iter().any(fails)
}

fn report_missing(found: &mut [PlannedCheck], outlook: &Outlook) {
    found.iter_mut().filter(|found| is_missing(found)).for_each(|found| found.outlook = outlook.clone());
}
