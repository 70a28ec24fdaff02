//! Runs the preflight checks of a rollout, and adds `release-intact`, which verifies that the files of both versions are
//! complete and unmodified.
//!
//! `release-intact` reads every file, which may take longer than the interval at which the agent observes the app. If
//! the attempt is cancelled, the check keeps running and the next attempt waits for it.

use super::executor::{ActionExecutor, DamageResult};
use relupd_core::chain;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, DriverError, Transition};
use relupd_core::message::escaped;
use relupd_core::state::purpose::Purpose;
use relupd_core::state::release::ReleaseId;
use relupd_host::driver::checks::for_app;
use relupd_release::verify::{Difference, DifferenceKind};
use std::sync::Arc;

/// The maximum number of files listed in a reason.
const MAX_LISTED: usize = 5;

const OLD_FILES_REMEDY: &str = "restore these files from the release archive, because a rollback needs them; if the \
    change is intentional, set `release-intact = \"warn\"` in [upgrade.checks]";

const NEW_FILES_REMEDY: &str = "check the disk, delete these files and plan again to restore them; if the change is \
    intentional, set `release-intact = \"warn\"` in [upgrade.checks]";

impl ActionExecutor {
    /// Runs all checks. The old version's files are checked first, because a rollback needs them.
    pub(super) async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let mut checks = Vec::new();
        let from = transition.from.as_ref().and_then(|from| self.in_catalog(&from.version));
        let to = self.in_catalog(&transition.to.version);
        // A restart or a settings change keeps the same release.
        let from = from.filter(|from| Some(from) != to.as_ref());
        for (release, remedy) in [(from, OLD_FILES_REMEDY), (to, NEW_FILES_REMEDY)] {
            if let Some(release) = release {
                checks.push(files_check(&release, &damage_after_restoring(self, &release).await, remedy));
            }
        }
        checks.extend(self.driver.preflight(transition).await?);
        let state = self.context.state().borrow().clone();
        let rollout = state.apps.get(&self.app).and_then(|app| state.rollout(app.rollout?).ok());
        let purpose = rollout.map_or(Purpose::Roll, |rollout| rollout.plan.purpose.clone());
        let named = |Check { name, result }| Check { name, result: for_app(result, &self.app) };
        Ok(checks
            .into_iter()
            .map(named)
            .map(|check| check.with_effective_severity(&purpose, state.format))
            .collect())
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

/// Finds no damage if this host does not have the manifest.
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

fn join_differences(found: &[Difference]) -> String {
    let mut named: Vec<String> = found.iter().take(MAX_LISTED).map(ToString::to_string).collect();
    named.extend((found.len() > MAX_LISTED).then(|| format!("and {} more", found.len() - MAX_LISTED)));
    escaped(&named.join(", "))
}

/// Whether the file is data in an application's `priv` directory, which some apps write to. Native code is never data.
fn is_app_data(difference: &Difference) -> bool {
    let mut parts = difference.path.iter();
    let is_private =
        parts.next().is_some_and(|part| part == "lib") && parts.nth(1).is_some_and(|part| part == "priv");
    is_private && difference.path.extension().is_none_or(|extension| extension != "so")
}

fn files_check(release: &ReleaseId, found: &DamageResult, remedy: &str) -> Check {
    let failed = |reason, remedy: &str| CheckResult::Failed { reason, remedy: remedy.to_owned() };
    let result = match found {
        Ok(found) if found.is_empty() => CheckResult::Passed,
        Ok(found) if found.iter().all(is_app_data) => CheckResult::Warning {
            reason: format!(
                "the app has written to {}; the next release starts with its own copy unless the spec sets \
                 `writable = [\"lib/NAME-*/priv\"]` in [paths]",
                join_differences(found)
            ),
        },
        Ok(found) => failed(join_differences(found), remedy),
        Err(error) => failed(chain(error), "check the disk and the file permissions"),
    };
    Check { name: CheckName::unmodified(&release.version), result }
}
