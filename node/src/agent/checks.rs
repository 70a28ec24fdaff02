//! Runs the preflight checks of a rollout, and adds `release-intact`, which verifies that the files of both versions are
//! complete and unmodified. Then shares their assets.
//!
//! `release-intact` reads every file, which may take longer than the interval at which the agent observes the app. If
//! the attempt is cancelled, the check keeps running and the next attempt waits for it.

use super::executor::{ActionExecutor, DamageResult};
use relupd_core::agent::decide::apply_check_policy;
use relupd_core::chain;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, DriverError, Transition};
use relupd_core::ids::PlanId;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::rollout::kind::RolloutKind;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_host::driver::checks::{Side, for_app, release_intact, unshared_assets};
use relupd_host::packages::check_packages;
use relupd_release::verify::{Difference, DifferenceKind};
use std::sync::Arc;

impl ActionExecutor {
    /// Runs all checks. The old version's files are checked first, because a rollback needs them.
    pub(super) async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let mut checks = Vec::new();
        let from = transition.from.as_ref().and_then(|from| self.in_catalog(&from.version));
        let to = self.in_catalog(&transition.to.version);
        // A restart or a settings change keeps the same release.
        let from = from.filter(|from| Some(from) != to.as_ref());
        for (release, side) in [(from, Side::Old), (to, Side::New)] {
            if let Some(release) = release {
                let damage = damage_after_restoring(self, &release).await;
                checks.push(release_intact(&release.version, side, &damage));
            }
        }
        self.driver.checks.work_on(self.planned()).await;
        checks.extend(self.driver.preflight(transition).await?);
        checks.extend(self.context.proxy_check(&self.app, transition.to.settings).await);
        let state = self.context.state().borrow().clone();
        let rollout = state.apps.get(&self.app).and_then(|app| state.rollout(app.rollout?).ok());
        if let Some(rollout) = rollout {
            for problem in self.share_assets(&state, rollout).await {
                tracing::warn!(app = %self.app, error = problem.line(), "cannot share assets");
                checks.push(unshared_assets(problem));
            }
        }
        if let Some(app) = state.apps.get(&self.app) {
            let kind = rollout.map_or(RolloutKind::Planned, |rollout| rollout.plan.kind());
            checks.extend(check_packages(&app.spec.packages).await.map(|found| kind.relax(found.into())));
        }
        if rollout.is_some_and(|rollout| rollout.plan.runs_tasks) {
            checks = checks.into_iter().map(Check::before_tasks).collect();
        }
        let purpose = rollout.map_or(Purpose::Roll, |rollout| rollout.plan.purpose.clone());
        let named = |Check { name, result }| Check { name, result: for_app(result, &self.app) };
        Ok(checks.into_iter().map(named).map(|check| check.with_effective_severity(&purpose)).collect())
    }

    /// Evaluates the runtime configuration again, if it failed before the rollout's tasks ran.
    pub(super) async fn check_after_tasks(&self, transition: &Transition) -> Result<(), DriverError> {
        let state = self.context.state().borrow().clone();
        let rollout = state.apps.get(&self.app).and_then(|app| state.rollout(app.rollout?).ok());
        let Some(rollout) = rollout.filter(|rollout| rollout.plan.runs_tasks) else { return Ok(()) };
        let earlier = rollout.nodes.get(&self.node).map(|progress| progress.preflight()).unwrap_or_default();
        if !earlier.iter().any(|check| check.name == CheckName::EVALUATES) {
            return Ok(());
        }
        let Some(check) = self.driver.check_configuration(transition).await? else { return Ok(()) };
        match apply_check_policy(&rollout.spec, &check).result {
            CheckResult::Failed { reason, remedy } => Err(DriverError::refused("restart", reason, &remedy)),
            CheckResult::Passed | CheckResult::Warning { .. } | CheckResult::NotHot { .. } => Ok(()),
        }
    }

    /// The plan of the app's active rollout.
    fn planned(&self) -> Option<PlanId> {
        let state = self.context.state().borrow().clone();
        Some(state.rollout(state.apps.get(&self.app)?.rollout?).ok()?.plan.id)
    }
}

/// Restores a release's missing files, then lists the remaining damage. Restoring changes no existing file, so it is
/// also done for the running version, which must be complete for the next boot.
async fn damage_after_restoring(executor: &ActionExecutor, release: &ReleaseId) -> DamageResult {
    if let Err(error) = executor.restore_if_deleted(release).await {
        tracing::warn!(app = %executor.app, %release, error = chain(&error), "cannot restore a deleted release");
    }
    let found = damage(executor, release).await;
    if !found.as_ref().is_ok_and(|found| only_missing(found)) {
        return found;
    }
    match executor.restore(release).await {
        Ok(()) => damage(executor, release).await,
        Err(error) => {
            tracing::warn!(app = %executor.app, %release, error = chain(&error), "cannot restore missing files");
            found
        }
    }
}

/// Checks a release's files against its manifest. Finds no damage if this host does not have the manifest.
async fn damage(executor: &ActionExecutor, release: &ReleaseId) -> DamageResult {
    let Some(manifest) = executor.context.manifest(release).await else { return Ok(Vec::new()) };
    let mut damage_checks = executor.damage_checks.lock().await;
    let check = damage_checks.entry(release.clone()).or_insert_with(|| {
        let (driver, version) = (Arc::clone(&executor.driver.files), release.version.clone());
        tokio::spawn(async move { driver.damage(&version, manifest).await })
    });
    let found = check.await;
    damage_checks.remove(release);
    found.unwrap_or_else(|ended| {
        Err(DriverError::Failed { what: "checking the release files", reason: ended.to_string().into() })
    })
}

fn only_missing(found: &[Difference]) -> bool {
    !found.is_empty() && found.iter().all(|difference| matches!(difference.what, DifferenceKind::Missing))
}
