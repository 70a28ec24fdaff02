//! The check titles and results that both drivers share. The first word of a title is the check's key.

use relupd_core::driver::{Check, CheckResult, Condition, Method, Observation, Transition};
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::words::seen;

pub fn check(name: &str, result: CheckResult) -> Check {
    Check { name: name.to_owned(), result }
}

pub fn failed(reason: impl Into<String>, remedy: &str) -> CheckResult {
    CheckResult::Failed { reason: reason.into(), remedy: remedy.to_owned() }
}

pub fn not_hot(reason: impl Into<String>, remedy: &str) -> CheckResult {
    CheckResult::NotHot { reason: reason.into(), remedy: remedy.to_owned() }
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
        CheckResult::NotHot { reason, remedy } => not_hot(fill(&reason), &fill(&remedy)),
        CheckResult::Failed { reason, remedy } => failed(fill(&reason), &fill(&remedy)),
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

pub const PLACED: &str = "P1 release is placed";
pub const SAME_ERTS: &str = "P2 same ERTS";
pub const RELUP_UP: &str = "P3 relup can upgrade";
pub const RELUP_DOWN: &str = "P3b relup can downgrade";
pub const PROTOCOLS: &str = "P4 consolidated protocols are unchanged";
pub const RELUP_COVERS: &str = "P4 relup covers every changed module";
pub const STATE_CONVERTED: &str = "P4 relup converts every changed state";
pub const NO_LEFTOVERS: &str = "P4 the VM runs the code of its release";
pub const POINTERS_AGREE: &str = "P6 pointers and release handler agree";
pub const CAN_BE_STOPPED: &str = "P6 relupd can stop the running process";
pub const LIBRARIES: &str = "P7 host has the required libraries and symbol versions";
pub const ARGUMENTS: &str = "P5 VM arguments";
pub const ONE_CONFIGURATION: &str = "P5 the VM has one configuration file";
pub const NATIVE: &str = "P7b relup replaces no module with native code";
pub const PERMISSIONS: &str = "P8 ownership, permissions and disk space";
pub const HANDLER: &str = "P9 release handler";
pub const WOULD_INSTALL: &str = "P10 release handler accepts the relup";
pub const SUSPENDABLE: &str = "P11 processes can be suspended";
pub const OLD_CODE: &str = "P12 no process runs old code";
pub const CLEAN_STATE: &str = "P13 nothing is partially installed";
pub const SMOKE_BOOT: &str = "P14 the runtime system starts on this host";
pub const STARTS: &str = "P14 the start script starts the VM";
pub const HARDENED: &str = "P15 programs and NIFs are hardened";

pub const NEW_VM_NAME: &str = "P17 name and reach of the VM";
pub const SET_UP: &str = "P25 the host is set up for the app";
pub const PRIVATE: &str = "P16 secrets are closed to other users";

/// The checks of every hot upgrade.
pub const HOT: [&str; 9] =
    [SAME_ERTS, RELUP_UP, RELUP_DOWN, NATIVE, RELUP_COVERS, HANDLER, WOULD_INSTALL, SUSPENDABLE, OLD_CODE];

pub fn boot_files_name(version: &ReleaseVersion) -> String {
    format!("P5 boot files and configuration of {version}")
}

pub fn completed_name(version: &ReleaseVersion) -> String {
    format!("P5 configuration of {version} can be completed as at boot")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_the_app_and_other_text_stays() {
        let found =
            not_hot("APP is not set", "run `relupctl app show APP`, or `relupctl app diff APP --verbose`");
        let expected =
            not_hot("APP is not set", "run `relupctl app show shop`, or `relupctl app diff shop --verbose`");
        assert_eq!(for_app(found, &"shop".parse().unwrap()), expected);
    }
}
