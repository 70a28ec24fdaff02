//! Decides every preflight check that is not specific to Erlang: those for all drivers, then those of the `restart`
//! driver. The callers gather the facts. The Erlang driver's checks are in `node/otp/src/preflight`.

use relupd_core::checks::CheckName;
use relupd_core::driver::{
    Check, CheckResult, CheckStatus, Condition, DriverError, Method, Observation, PlannedCheck, Transition,
};
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::message::escaped;
use relupd_core::words::seen;
use relupd_core::{Message, chain};
use relupd_release::verify::Difference;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The maximum number of files listed in a reason.
const MAX_LISTED: usize = 5;

const OLD_FILES_REMEDY: &str = "restore these files from the release archive, because a rollback needs them; if the \
    change is intentional, set `release-intact = \"warn\"` in [upgrade.checks]";

const NEW_FILES_REMEDY: &str = "check the disk, delete these files and plan again to restore them; if the change is \
    intentional, set `release-intact = \"warn\"` in [upgrade.checks]";

pub const fn check(name: CheckName, result: CheckResult) -> Check {
    Check { name, result }
}

pub fn failed(reason: impl Into<Message>, remedy: &str) -> CheckResult {
    CheckResult::Failed { reason: reason.into().line(), remedy: remedy.to_owned() }
}

pub fn not_hot(reason: impl Into<Message>, remedy: &str) -> CheckResult {
    CheckResult::NotHot { reason: reason.into().line(), remedy: remedy.to_owned() }
}

pub fn warning(reason: impl Into<Message>) -> CheckResult {
    CheckResult::Warning { reason: reason.into().line() }
}

/// The reason and the remedy of a check that an error fails.
pub fn reason_and_remedy(error: Message) -> (String, String) {
    let remedy = Vec::from_iter(error.hints()).join("; ");
    (error.text, remedy)
}

/// Puts the app's name in place of `APP` in a result's commands. Most checks are decided without knowing it.
pub fn for_app(result: CheckResult, app: &AppName) -> CheckResult {
    let fill = |text: &str| {
        let command = |part: &str| match part.starts_with("relupctl ") {
            true => part
                .split(' ')
                .map(|word| if word == "APP" { app.as_str() } else { word })
                .collect::<Vec<_>>()
                .join(" "),
            false => part.to_owned(),
        };
        text.split('`').map(command).collect::<Vec<_>>().join("`")
    };
    match result {
        CheckResult::Passed => CheckResult::Passed,
        CheckResult::Warning { reason } => CheckResult::Warning { reason: fill(&reason) },
        CheckResult::NotHot { reason, remedy } => {
            CheckResult::NotHot { reason: fill(&reason), remedy: fill(&remedy) }
        }
        CheckResult::Failed { reason, remedy } => {
            CheckResult::Failed { reason: fill(&reason), remedy: fill(&remedy) }
        }
    }
}

/// The version, or "nothing", for messages.
pub fn or_nothing(version: Option<&ReleaseVersion>) -> &str {
    version.map_or("nothing", ReleaseVersion::as_str)
}

/// Whether the node runs the version that the transition starts from, in a clean condition.
pub fn check_current_version(observed: &Observation, transition: &Transition) -> CheckResult {
    match (transition.old_version(), &observed.condition) {
        (None, Condition::Absent | Condition::Debris { .. }) => CheckResult::Passed,
        (Some(from), Condition::Clean | Condition::Debris { .. }) if observed.version() == Some(from) => {
            CheckResult::Passed
        }
        (Some(from), Condition::Stopped | Condition::Debris { .. } | Condition::Unknown { .. })
            if observed.permanent_version() == Some(from) =>
        {
            match transition.method {
                Method::Restart | Method::Overlap => CheckResult::Passed,
                Method::Hot | Method::First => not_hot(
                    "the app is not running or not responding",
                    "run `relupctl app show APP` to see why",
                ),
            }
        }
        (_, Condition::Trial) => failed(
            format!("{} is still a trial", observed.version().map_or("a version", ReleaseVersion::as_str)),
            "finish its rollout first: commit it or roll it back",
        ),
        (from, _) => {
            let repair = "run `relupctl node repair NODE --app APP`, then plan again";
            failed(format!("expected {} on this node, but {}", or_nothing(from), seen(observed)), repair)
        }
    }
}

/// Which of a transition's two releases is checked.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    Old,
    New,
}

/// Whether the files of a release are complete and unmodified.
pub fn release_intact(
    version: &ReleaseVersion,
    side: Side,
    damage: &Result<Vec<Difference>, DriverError>,
) -> Check {
    let remedy = match side {
        Side::Old => OLD_FILES_REMEDY,
        Side::New => NEW_FILES_REMEDY,
    };
    let result = match damage {
        Ok(found) if found.is_empty() => CheckResult::Passed,
        Ok(found) if found.iter().all(is_app_data) => CheckResult::Warning {
            reason: format!(
                "files under priv have changed: {}; the next release starts with its own copy unless the spec sets \
                 `writable = [\"lib/NAME-*/priv\"]` in [paths]",
                join_differences(found)
            ),
        },
        Ok(found) => failed(join_differences(found), remedy),
        Err(error) => failed(Message::of(error), "check the disk and the file permissions"),
    };
    check(CheckName::unmodified(version), result)
}

/// Only warns, because a rollout may be the fix for something worse than a missing stylesheet.
#[must_use]
pub fn unshared_assets(problem: Message) -> Check {
    let reason = problem.context("pages may not find their assets during this rollout");
    check(CheckName::PLACE_RELEASE, warning(reason))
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

/// The checks of an app that is new on this node. `problem` is why its spec cannot be used here.
pub fn host_setup(problem: Option<Message>) -> Vec<PlannedCheck> {
    let result = problem.map_or(CheckResult::Passed, failed_by);
    let later = "the app is new here, so the rollout runs the other checks";
    vec![check(CheckName::SET_UP, result).into(), PlannedCheck::unknown(CheckName::PLACED, later)]
}

fn failed_by(error: Message) -> CheckResult {
    let (reason, remedy) = reason_and_remedy(error);
    failed(reason, &remedy)
}

/// Whether the host has the spec's packages. `installed` has the names of its packages, or the reason why they are unknown.
pub(crate) fn packages(required: &[String], installed: Result<BTreeSet<String>, String>) -> PlannedCheck {
    let installed = match installed {
        Ok(installed) => installed,
        Err(reason) => return PlannedCheck::unknown(CheckName::PACKAGES, &reason),
    };
    let missing: Vec<&str> =
        required.iter().map(String::as_str).filter(|name| !installed.contains(*name)).collect();
    let result = match missing.as_slice() {
        [] => CheckResult::Passed,
        names => failed(
            format!("not installed: {}", names.join(", ")),
            "run `relupctl setup` in the app's project",
        ),
    };
    check(CheckName::PACKAGES, result).into()
}

/// The status of `release-present` if a plan cannot place the release. It fails if a rollout would get the same error.
pub fn not_placed(error: DriverError) -> CheckStatus {
    match error {
        DriverError::Refused { reason, .. } => CheckStatus::Known(failed_by(reason)),
        DriverError::Io { .. } => {
            CheckStatus::Known(failed(Message::of(&error), "fix this on the node, then plan again"))
        }
        temporary => CheckStatus::Unknown { reason: chain(&temporary) },
    }
}

/// The app's driver cannot be opened. `reason` is already encoded as a line.
pub fn cannot_manage(reason: String) -> Check {
    let remedy = "fix this on the node or in the app's spec, then plan again".to_owned();
    check(CheckName::MANAGE_APP, CheckResult::Failed { reason, remedy })
}

pub(super) fn unusable_settings(error: Message) -> Check {
    check(CheckName::RESOLVE_SETTINGS, failed(error, "correct the app's spec, then plan again"))
}

pub(super) fn host_variables(problems: Result<Vec<String>, DriverError>) -> Option<Check> {
    let problems = problems.unwrap_or_else(|error| vec![format!("unknown: {}", chain(&error))]);
    (!problems.is_empty())
        .then(|| check(CheckName::VARIABLES, CheckResult::Warning { reason: problems.join("; ") }))
}

/// The start script was tried with the running VM's variables, and the new settings may be what it lacks.
pub(super) fn relax_for_new_settings(checks: &mut [Check]) {
    for check in checks.iter_mut().filter(|check| check.name == CheckName::STARTS) {
        if let CheckResult::Failed { reason, .. } = &check.result {
            check.result = CheckResult::Warning { reason: reason.clone() };
        }
    }
}

/// What the `restart` driver finds where a version's program should be.
pub(crate) enum ProgramFile {
    NotPlaced,
    Missing(PathBuf),
    NotExecutable(PathBuf),
    Executable,
}

pub(crate) fn program_placed(version: &ReleaseVersion, program: &ProgramFile) -> Check {
    let remedy = "correct `restart.command` in the app's spec, or build the release with that program";
    let result = match program {
        ProgramFile::NotPlaced => {
            failed(format!("{version} is not placed"), "plan again; a rollout places missing releases first")
        }
        ProgramFile::Missing(path) => failed(format!("{} does not exist", path.display()), remedy),
        ProgramFile::NotExecutable(path) => {
            failed(format!("{} is not an executable file", path.display()), remedy)
        }
        ProgramFile::Executable => CheckResult::Passed,
    };
    check(CheckName::program_placed(version), result)
}

/// Whether the `restart` driver can make this transition from what it observes.
pub(crate) fn program_transition(observed: &Observation, transition: &Transition) -> Vec<Check> {
    let mut checks = vec![check(CheckName::RUNS_SOURCE, check_current_version(observed, transition))];
    if transition.method == Method::Hot && !transition.keeps_vm_as_is() {
        let result = not_hot(
            "the `restart` driver does not support hot upgrades",
            "set `upgrade.method` to \"auto\" or \"restart\"",
        );
        checks.push(check(CheckName::RELUP_BOTH_WAYS, result));
    }
    checks
}

/// A plan cannot check the program of a release that is not on this node yet.
pub(crate) fn program_planned(found: Check, target: &ReleaseVersion, is_placed: bool) -> PlannedCheck {
    if is_placed || found.name != CheckName::program_placed(target) {
        return found.into();
    }
    PlannedCheck::unknown(found.name, "not known yet: the release is not on this node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_packages_are_named_and_a_host_without_dpkg_does_not_fail() {
        let required = ["curl", "ffmpeg", "libvips42"].map(str::to_owned);
        let status =
            |installed: &[String]| packages(&required, Ok(installed.iter().cloned().collect())).status;
        assert_eq!(status(&required), CheckStatus::Known(CheckResult::Passed));
        let missing = failed("not installed: ffmpeg, libvips42", "run `relupctl setup` in the app's project");
        assert_eq!(status(&required[..1]), CheckStatus::Known(missing));
        assert!(matches!(packages(&required, Err("no dpkg".to_owned())).status, CheckStatus::Unknown { .. }));
    }

    #[test]
    fn commands_name_the_app_and_other_text_stays() {
        let found =
            not_hot("APP is not set", "run `relupctl app show APP`, or `relupctl app diff APP --verbose`");
        let expected =
            not_hot("APP is not set", "run `relupctl app show shop`, or `relupctl app diff shop --verbose`");
        assert_eq!(for_app(found, &"shop".parse().unwrap()), expected);
    }
}
