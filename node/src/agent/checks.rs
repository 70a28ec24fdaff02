//! Preflight checks that compare files. `release-intact` verifies that the files of both versions are complete and
//! unmodified. `library-versions`, `relup-children` and `application-restarts` find what a hot upgrade would miss or
//! lose: libraries rebuilt under the same version, processes that no instruction starts or stops, and process state.
//!
//! `release-intact` reads every file, which may take longer than the interval at which the agent observes the app. If
//! the attempt is cancelled, the check keeps running and the next attempt waits for it.

use super::executor::{ActionExecutor, DamageResult};
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, DriverError, Method, Transition};
use relupd_core::state::purpose::Purpose;
use relupd_core::state::release::ReleaseId;
use relupd_host::driver::checks::for_app;
use relupd_release::derive::Omissions;
use relupd_release::diff::{Rebuilt, ReleaseDiff};
use relupd_release::verify::{Difference, DifferenceKind};
use std::sync::Arc;

/// The maximum number of files or libraries listed in a reason.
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
        let compared = match (&from, &to, transition.method) {
            (Some(from), Some(to), Method::Hot) => self.context.compared(from, to).await,
            _ => Vec::new(),
        };
        // A restart or a settings change keeps the same release.
        let from = from.filter(|from| Some(from) != to.as_ref());
        for (release, remedy) in [(from, OLD_FILES_REMEDY), (to, NEW_FILES_REMEDY)] {
            if let Some(release) = release {
                checks.push(files_check(&release, &damage_after_restoring(self, &release).await, remedy));
            }
        }
        checks.extend(self.driver.preflight(transition).await?);
        checks.extend(compared);
        let state = self.context.state().borrow().clone();
        let rollout = state.apps.get(&self.app).and_then(|app| state.rollout(app.rollout?).ok());
        let purpose = rollout.map_or(Purpose::Roll, |rollout| rollout.plan.purpose.clone());
        let named = |Check { name, result }| Check { name, result: for_app(result, &self.app) };
        Ok(checks.into_iter().map(named).map(|check| check.counted(&purpose, state.format)).collect())
    }
}

/// Restores a release's missing files, then lists the remaining damage. Restoring changes no existing file, so it is
/// also done for the running version, which must be complete for the next boot.
async fn damage_after_restoring(executor: &ActionExecutor, release: &ReleaseId) -> DamageResult {
    if let Err(error) = executor.restore_if_deleted(release).await {
        tracing::warn!(app = %executor.app, %release, %error, "cannot restore a deleted release");
    }
    let found = damage(executor, release).await;
    if !found.as_ref().is_ok_and(|found| only_missing(found)) {
        return found;
    }
    match executor.restore(release).await {
        Ok(()) => damage(executor, release).await,
        Err(error) => {
            tracing::warn!(app = %executor.app, %release, %error, "cannot restore missing files");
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
        Err(DriverError::Failed { what: "checking the release files", reason: ended.to_string() })
    })
}

fn only_missing(found: &[Difference]) -> bool {
    !found.is_empty() && found.iter().all(|difference| matches!(difference.what, DifferenceKind::Missing))
}

fn join_differences(found: &[Difference]) -> String {
    let mut named: Vec<String> = found.iter().take(MAX_LISTED).map(ToString::to_string).collect();
    named.extend((found.len() > MAX_LISTED).then(|| format!("and {} more", found.len() - MAX_LISTED)));
    named.join(", ")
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
    Check { name: format!("P1b files of {} are unmodified", release.version), result }
}

pub const LIBRARIES: &str = "P4b libraries with the same version have the same code";
pub const PROCESSES: &str = "P4c the relup starts and stops the changed children";
pub const COMPLETE: &str = "P4 the relup applies every change of code";
const CONFIGURATION: &str = "P5 the configuration is unchanged";
const STATE: &str = "P4d the relup does not restart an application";

/// The checks that compare two releases.
pub const COMPARISONS: [&str; 3] = [LIBRARIES, PROCESSES, STATE];

/// The `library-versions` check.
#[must_use]
pub fn libraries_check(rebuilt: &Rebuilt) -> Check {
    let result = if !rebuilt.native.is_empty() {
        CheckResult::NotHot {
            reason: format!("native code was rebuilt: {}", join_names(rebuilt.native.iter())),
            remedy: "upgrade by restart to load it".to_owned(),
        }
    } else if rebuilt.code.is_empty() {
        CheckResult::Passed
    } else {
        let libraries = join_names(rebuilt.code.iter());
        let reason = format!("{libraries}: same version but different code; it loads at the next restart");
        CheckResult::Warning { reason }
    };
    Check { name: LIBRARIES.to_owned(), result }
}

/// The `relup-children` and `application-restarts` checks. They are omitted if they find nothing, because the files
/// alone cannot prove that they pass.
#[must_use]
pub fn process_checks(diff: &ReleaseDiff, may_refuse: bool) -> Vec<Check> {
    let (waiting, restarted) = (diff.pending_changes(), diff.restarted_applications());
    let is_certain = waiting.iter().any(|one| one.is_certain);
    let changes = waiting.iter().filter(|one| one.is_certain == is_certain).map(|one| one.what.as_str());
    let changes = changes.collect::<Vec<_>>().join("; ");
    let started = (!waiting.is_empty()).then(|| Check {
        name: PROCESSES.to_owned(),
        result: if is_certain && may_refuse {
            let remedy = "upgrade by restart, or start and stop them with `apply` in the appup; if it already does, set \
                          `relup-children = \"warn\"` in [upgrade.checks]";
            CheckResult::NotHot { reason: format!("needs a restart: {changes}"), remedy: remedy.to_owned() }
        } else {
            CheckResult::Warning { reason: format!("needs a restart: {changes}") }
        },
    });
    let kept = (!restarted.is_empty()).then(|| Check {
        name: STATE.to_owned(),
        result: CheckResult::NotHot {
            reason: format!("the relup restarts {}, which loses process state", restarted.join(", ")),
            remedy: "migrate the state in the appup instead".to_owned(),
        },
    });
    started.into_iter().chain(kept).collect()
}

/// What a relup from appups leaves out, for the `relup-modules` and `configuration` checks. They are omitted if they find
/// nothing.
#[must_use]
pub fn omission_checks(omissions: &Omissions, may_refuse: bool, has_booted: bool) -> Vec<Check> {
    let code = (!omissions.restart.is_empty()).then(|| {
        let reason = join_names(omissions.restart.iter());
        let remedy =
            "use `relupctl release relup --derive --from OLD --to NEW`, or raise the application's version and fix its appup"
                .to_owned();
        let result =
            if may_refuse { CheckResult::NotHot { reason, remedy } } else { CheckResult::Warning { reason } };
        Check { name: COMPLETE.to_owned(), result }
    });
    let configuration = (!omissions.configuration.is_empty() && !has_booted).then(|| {
        let reason = format!(
            "{}; a hot upgrade applies this only where it is read again, and this release has never been booted; hint: \
             run `relupctl app restart APP` afterwards",
            join_names(omissions.configuration.iter())
        );
        Check { name: CONFIGURATION.to_owned(), result: CheckResult::Warning { reason } }
    });
    code.into_iter().chain(configuration).collect()
}

pub const STARTUP: &str = "P4 the relup applies changes to start-up code";

/// Only a warning, because the author of an appup may know that the difference does not matter.
#[must_use]
pub fn startup_check(missed: &[String]) -> Option<Check> {
    let reason = format!("{}; hint: run `relupctl app restart APP` afterwards", join_names(missed.iter()));
    (!missed.is_empty()).then(|| Check { name: STARTUP.to_owned(), result: CheckResult::Warning { reason } })
}

/// A check for releases that could not be compared.
#[must_use]
pub fn unknown_check(name: &str, reason: &str) -> Check {
    let reason = format!("cannot compare the releases: {reason}");
    Check { name: name.to_owned(), result: CheckResult::Warning { reason } }
}

fn join_names<'a>(all: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = all.len().saturating_sub(MAX_LISTED);
    let first: Vec<&str> = all.take(MAX_LISTED).map(String::as_str).collect();
    let first = first.join(", ");
    if more == 0 { first } else { format!("{first} and {more} more") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebuilt_code_is_a_warning_and_rebuilt_native_code_needs_a_restart() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(libraries_check(&Rebuilt::default()).result, CheckResult::Passed);
        let code = Rebuilt { code: names(&["stdlib-4.2"]), ..Rebuilt::default() };
        let CheckResult::Warning { reason } = libraries_check(&code).result else { panic!() };
        assert_eq!(reason, "stdlib-4.2: same version but different code; it loads at the next restart");
        let many = names(&["a", "b", "c", "d", "e", "f", "g"]);
        let CheckResult::NotHot { reason, .. } = libraries_check(&Rebuilt { native: many, ..code }).result
        else {
            panic!()
        };
        assert_eq!(reason, "native code was rebuilt: a, b, c, d, e and 2 more");
    }
}
