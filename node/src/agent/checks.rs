//! The checks of a preparation that compare files. `P1b` tells whether the files of both versions are
//! complete and unchanged. `P4b` to `P4d` tell what a hot upgrade would not apply: libraries that were built
//! again under their old version, processes that no instruction starts or stops, and state that is lost.
//!
//! `P1b` reads all files, which may take longer than the agent goes without observing the app. If the attempt
//! is given up meanwhile, the check goes on, and the next attempt waits for it.

use super::executor::{ActionExecutor, DamageResult};
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, DriverError, Method, Transition};
use relupd_core::state::purpose::Purpose;
use relupd_core::state::release::ReleaseId;
use relupd_release::diff::{Rebuilt, ReleaseDiff};
use relupd_release::verify::{Difference, DifferenceKind};
use std::sync::Arc;

/// How many files or libraries a reason names.
const NAMED: usize = 5;

const OLD_FILES_REMEDY: &str = "restore these files from the release's archive: the way back boots by them; where somebody \
                            has changed them on purpose: `P1b = \"warn\"` in [upgrade.checks]";

const NEW_FILES_REMEDY: &str = "delete these files, then plan again: preparing puts back what is missing; and look at the \
                             disk. Where somebody has changed them on purpose: `P1b = \"warn\"` in [upgrade.checks]";

impl ActionExecutor {
    /// Runs all checks. Those of the old version's files come first, because the way back needs these files.
    pub(super) async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>, DriverError> {
        let mut checks = Vec::new();
        let from = transition.from.as_ref().and_then(|from| self.in_catalog(&from.version));
        let to = self.in_catalog(&transition.to.version);
        let compared = match (&from, &to, transition.method) {
            (Some(from), Some(to), Method::Hot) => self.context.compared(from, to).await,
            _ => Vec::new(),
        };
        // A restart, and new settings, keep the release.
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
        Ok(checks.into_iter().map(|check| check.counted(&purpose, state.format)).collect())
    }
}

/// Lists what is wrong with a release's files after missing ones were restored. That changes no existing
/// file. So it is also done for the running version, which the next boot needs complete.
async fn damage_after_restoring(executor: &ActionExecutor, release: &ReleaseId) -> DamageResult {
    if let Err(error) = executor.put_back(release).await {
        tracing::warn!(app = %executor.app, %release, %error, "cannot put a deleted release back");
    }
    let found = damage(executor, release).await;
    if !found.as_ref().is_ok_and(|found| lacks_only(found)) {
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
    let look = damage_checks.entry(release.clone()).or_insert_with(|| {
        let (driver, version) = (Arc::clone(&executor.driver.files), release.version.clone());
        tokio::spawn(async move { driver.damage(&version, manifest).await })
    });
    let found = look.await;
    damage_checks.remove(release);
    found.unwrap_or_else(|ended| {
        Err(DriverError::Failed { what: "look at the placed release", reason: ended.to_string() })
    })
}

fn lacks_only(found: &[Difference]) -> bool {
    !found.is_empty() && found.iter().all(|difference| matches!(difference.what, DifferenceKind::Missing))
}

fn join_differences(found: &[Difference]) -> String {
    let mut named: Vec<String> = found.iter().take(NAMED).map(ToString::to_string).collect();
    named.extend((found.len() > NAMED).then(|| format!("and {} more", found.len() - NAMED)));
    named.join(", ")
}

/// Whether it is data that an application keeps in its `priv` directory, as some do. Native code is never
/// data.
fn is_apps_own(difference: &Difference) -> bool {
    let mut parts = difference.path.iter();
    let is_private =
        parts.next().is_some_and(|part| part == "lib") && parts.nth(1).is_some_and(|part| part == "priv");
    is_private && difference.path.extension().is_none_or(|extension| extension != "so")
}

fn files_check(release: &ReleaseId, found: &DamageResult, remedy: &str) -> Check {
    let failed = |reason, remedy: &str| CheckResult::Failed { reason, remedy: remedy.to_owned() };
    let result = match found {
        Ok(found) if found.is_empty() => CheckResult::Passed,
        Ok(found) if found.iter().all(is_apps_own) => CheckResult::Warning {
            reason: format!(
                "the app has written {}: the next release begins with its own again, unless [paths] of the app's spec has \
                 `writable = [\"lib/NAME-*/priv\"]`",
                join_differences(found)
            ),
        },
        Ok(found) => failed(join_differences(found), remedy),
        Err(error) => failed(chain(error), "look at the disk, and at who may read there"),
    };
    Check { name: format!("P1b files of {} are as they were released", release.version), result }
}

pub const LIBRARIES: &str = "P4b libraries of equal versions hold the same code";
pub const PROCESSES: &str = "P4c the relup starts and stops whom the release does";
const STATE: &str = "P4d the relup restarts no application";

/// The checks that compare two releases.
pub const COMPARISONS: [&str; 3] = [LIBRARIES, PROCESSES, STATE];

/// `P4b`, for a hot upgrade.
#[must_use]
pub fn libraries_check(rebuilt: &Rebuilt) -> Check {
    let result = if !rebuilt.native.is_empty() {
        CheckResult::NotHot {
            reason: format!("native code was built again: {}", join_names(rebuilt.native.iter())),
            remedy: "let it go by restart, which loads it".to_owned(),
        }
    } else if rebuilt.code.is_empty() {
        CheckResult::Passed
    } else {
        let libraries = join_names(rebuilt.code.iter());
        let reason =
            format!("{libraries}: same version, other code, which takes effect with the next restart");
        CheckResult::Warning { reason }
    };
    Check { name: LIBRARIES.to_owned(), result }
}

/// `P4c` and `P4d`, for a hot upgrade. Where nothing speaks against it they are left out, because files do
/// not tell everything.
#[must_use]
pub fn process_checks(diff: &ReleaseDiff, may_refuse: bool) -> Vec<Check> {
    let (waiting, restarted) = (diff.pending_changes(), diff.restarted_applications());
    let is_certain = waiting.iter().any(|one| one.is_certain);
    let told = waiting.iter().filter(|one| one.is_certain == is_certain).map(|one| one.what.as_str());
    let told = told.collect::<Vec<_>>().join("; ");
    let started = (!waiting.is_empty()).then(|| Check {
        name: PROCESSES.to_owned(),
        result: if is_certain && may_refuse {
            let remedy = "let it go by restart, or have the appup start and stop them with `apply`; where it does already: \
                          `P4c = \"warn\"` in [upgrade.checks]";
            CheckResult::NotHot { reason: format!("waits for a restart: {told}"), remedy: remedy.to_owned() }
        } else {
            CheckResult::Warning { reason: format!("waits for a restart: {told}") }
        },
    });
    let kept = (!restarted.is_empty()).then(|| Check {
        name: STATE.to_owned(),
        result: CheckResult::NotHot {
            reason: format!(
                "what the processes of {} hold is lost: the relup restarts it",
                restarted.join(", ")
            ),
            remedy: "let the appup migrate their state".to_owned(),
        },
    });
    started.into_iter().chain(kept).collect()
}

/// A check for releases that could not be compared.
#[must_use]
pub fn unknown_check(name: &str, reason: &str) -> Check {
    let reason = format!("not known, as the releases could not be compared: {reason}");
    Check { name: name.to_owned(), result: CheckResult::Warning { reason } }
}

fn join_names<'a>(all: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = all.len().saturating_sub(NAMED);
    let first: Vec<&str> = all.take(NAMED).map(String::as_str).collect();
    let first = first.join(", ");
    if more == 0 { first } else { format!("{first} and {more} more") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_code_waits_for_a_restart_and_other_native_code_takes_one() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(libraries_check(&Rebuilt::default()).result, CheckResult::Passed);
        let code = Rebuilt { code: names(&["stdlib-4.2"]), ..Rebuilt::default() };
        let CheckResult::Warning { reason } = libraries_check(&code).result else { panic!() };
        assert_eq!(reason, "stdlib-4.2: same version, other code, which takes effect with the next restart");
        let many = names(&["a", "b", "c", "d", "e", "f", "g"]);
        let CheckResult::NotHot { reason, .. } = libraries_check(&Rebuilt { native: many, ..code }).result
        else {
            panic!()
        };
        assert_eq!(reason, "native code was built again: a, b, c, d, e and 2 more");
    }
}
