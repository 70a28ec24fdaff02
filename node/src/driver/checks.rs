//! What the preflights of both drivers share: the names of checks, and their results. The first word of a name is its
//! key in policies and documents.

use super::{Check, CheckResult, Condition, Method, Observation, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_core::words::seen;

pub(super) fn check(name: &str, result: CheckResult) -> Check {
    Check { name: name.to_owned(), result }
}

pub(super) fn failed(reason: impl Into<String>, remedy: &str) -> CheckResult {
    CheckResult::Failed { reason: reason.into(), remedy: remedy.to_owned() }
}

pub(super) fn not_hot(reason: impl Into<String>, remedy: &str) -> CheckResult {
    CheckResult::NotHot { reason: reason.into(), remedy: remedy.to_owned() }
}

/// The version, or "nothing", for messages.
pub(super) fn or_nothing(version: Option<&ReleaseVersion>) -> &str {
    version.map_or("nothing", ReleaseVersion::as_str)
}

/// Whether the node runs the version that the transition starts from, in a clean condition.
pub(super) fn stands_on_from(observed: &Observation, transition: &Transition) -> CheckResult {
    match (&transition.from, &observed.condition) {
        (None, Condition::Absent | Condition::Debris { .. }) => CheckResult::Passed,
        (Some(from), Condition::Clean | Condition::Debris { .. }) if observed.version() == Some(from) => {
            CheckResult::Passed
        }
        (Some(from), Condition::Stopped | Condition::Debris { .. })
            if observed.permanent.as_ref() == Some(from) =>
        {
            match transition.method {
                Method::Restart | Method::Overlap => CheckResult::Passed,
                Method::Hot | Method::First => {
                    not_hot("the app does not run", "see why with `relupctl app show APP`")
                }
            }
        }
        (_, Condition::Trial) => failed(
            format!("{} runs on trial", observed.version().map_or("a version", ReleaseVersion::as_str)),
            "end the rollout that it belongs to: commit it, or roll it back",
        ),
        (from, _) => {
            let repair = "run `relupctl node repair NODE --app APP`, then plan again";
            failed(format!("{} should run here, but {}", or_nothing(from.as_ref()), seen(observed)), repair)
        }
    }
}

pub(super) const PLACED: &str = "P1 release is placed";
pub(super) const SAME_ERTS: &str = "P2 same ERTS";
pub(super) const RELUP_THERE: &str = "P3 relup leads there";
pub(super) const RELUP_BACK: &str = "P3b relup leads back";
pub(super) const PROTOCOLS: &str = "P4 consolidated protocols are the same";
pub(super) const RELUP_COVERS: &str = "P4 relup covers every changed module";
pub(super) const POINTERS_AGREE: &str = "P6 pointers and release handler agree";
pub(super) const LIBRARIES: &str = "P7 libraries and symbol versions are on this host";
pub(super) const ARGUMENTS: &str = "P5 arguments of the VM";
pub(super) const ONE_CONFIGURATION: &str = "P5 the VM has one configuration file";
pub(super) const NATIVE: &str = "P7b relup replaces no module with native code";
pub(super) const PERMISSIONS: &str = "P8 owner, permissions and space";
pub(super) const HANDLER: &str = "P9 release handler";
pub(super) const WOULD_INSTALL: &str = "P10 release handler would install it";
pub(super) const PROCESSES_ANSWER: &str = "P11 processes to be suspended answer";
pub(super) const OLD_CODE: &str = "P12 no process runs old code";
pub(super) const NOT_HALF: &str = "P13 nothing is half installed";
pub(super) const SMOKE_BOOT: &str = "P14 the runtime system starts on this host";
pub(super) const STARTS: &str = "P14 its own script starts the VM";
pub(super) const HARDENED: &str = "P15 programs and NIFs are hardened";

pub(super) const NEW_VM_NAME: &str = "P17 name and reach of the VM";
pub(super) const PRIVATE: &str = "P16 secrets are closed to other users";

/// The checks of every hot upgrade.
pub(super) const HOT: [&str; 9] = [
    SAME_ERTS,
    RELUP_THERE,
    RELUP_BACK,
    NATIVE,
    RELUP_COVERS,
    HANDLER,
    WOULD_INSTALL,
    PROCESSES_ANSWER,
    OLD_CODE,
];

pub(super) fn boot_files_name(version: &ReleaseVersion) -> String {
    format!("P5 boot files and configuration of {version}")
}

pub(super) fn completed_name(version: &ReleaseVersion) -> String {
    format!("P5 configuration of {version} is completed as at boot")
}
