//! Checks the state that the node is in before a transition.

use crate::observe::classify::{RawState, classify};
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Condition, Observation, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::checks::{check, check_current_version, failed};

/// `current-version` and `clean-state`: the node runs the version that the transition starts from, and is clean.
pub(crate) fn check_position(raw: &RawState, transition: &Transition) -> Vec<Check> {
    let observed = classify(raw);
    let half = half_installed(&observed);
    let agree = (half == CheckResult::Passed)
        .then(|| check(CheckName::POINTERS_AGREE, check_current_version(&observed, transition)));
    let waits = observed.process_to_stop().map(|pid| {
        let reason =
            format!("process {pid} belongs to another user, so the rollout will wait for you to stop it");
        check(CheckName::CAN_BE_STOPPED, CheckResult::Warning { reason })
    });
    agree.into_iter().chain([check(CheckName::CLEAN_STATE, half)]).chain(waits).collect()
}

/// `clean-state`: no earlier step left a trial or a half-finished installation.
fn half_installed(observed: &Observation) -> CheckResult {
    match &observed.condition {
        Condition::Trial => failed(
            format!("{} is still a trial", observed.version().map_or("a version", ReleaseVersion::as_str)),
            "finish or roll back its rollout, or run `relupctl node repair NODE --app APP`",
        ),
        Condition::HalfEnvironment { detail } | Condition::MixedCode { detail } => {
            failed(detail.clone(), "run `relupctl node repair NODE --app APP`, then plan again")
        }
        Condition::Absent
        | Condition::Clean
        | Condition::Stopped
        | Condition::TornPointers { .. }
        | Condition::HandlerLies { .. }
        | Condition::Debris { .. }
        | Condition::Unknown { .. } => CheckResult::Passed,
    }
}
