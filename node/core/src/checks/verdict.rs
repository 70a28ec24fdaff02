//! Turns the verdict on an upgrade into the results of checks, to which the app's policy then applies.

use super::id::CheckPolicy;
use super::name::CheckName;
use crate::driver::{CheckResult, CheckStatus, PlannedCheck};
use crate::message;
use crate::message::escaped;
use crate::spec::PreflightPolicy;
use relupd_release::verdict::{Reason, RestartCause, UpgradeVerdict, first_few};

/// The checks of a shipped relup that are listed even if they pass. The files cannot prove that the others do.
pub const ALWAYS_LISTED: [CheckName; 5] = [
    CheckName::SAME_ERTS,
    CheckName::RELUP_DOWN,
    CheckName::NATIVE,
    CheckName::RELUP_COVERS,
    CheckName::SAME_LIBRARIES,
];

/// The check that a reason against a shipped relup fails.
const fn check_of(cause: &RestartCause) -> CheckName {
    match cause {
        RestartCause::Erts { .. } => CheckName::SAME_ERTS,
        RestartCause::Irreversible { .. } => CheckName::RELUP_DOWN,
        RestartCause::NativeModule { .. } => CheckName::NATIVE,
        RestartCause::Protocols { .. } => CheckName::PROTOCOLS,
        RestartCause::Omitted { .. } => CheckName::RELUP_COVERS,
        RestartCause::NotLoaded { .. } | RestartCause::NoCodeChange { .. } => CheckName::RELUP_COMPLETE,
        RestartCause::Startup { .. } | RestartCause::Assets => CheckName::STARTUP,
        RestartCause::Shape { .. } | RestartCause::NotInspected { .. } => CheckName::STATE_CONVERTED,
        RestartCause::Leftover { .. } => CheckName::NO_LEFTOVERS,
        RestartCause::ErtsRebuilt { .. } | RestartCause::Rebuilt { .. } | RestartCause::NativeCode { .. } => {
            CheckName::SAME_LIBRARIES
        }
        RestartCause::Processes { .. } => CheckName::CHILDREN,
        RestartCause::RestartsApplication { .. } => CheckName::KEEPS_STATE,
        RestartCause::Configuration { .. } | RestartCause::File { .. } => CheckName::SAME_CONFIGURATION,
        // No policy can relax this check.
        _ => CheckName::RELUP_UP,
    }
}

/// The check that this reason of the verdict fails.
#[must_use]
pub const fn failed_check(verdict: &UpgradeVerdict, reason: &Reason) -> CheckName {
    if verdict.is_shipped { check_of(&reason.cause) } else { CheckName::DERIVED }
}

#[must_use]
pub fn checks(verdict: &UpgradeVerdict) -> Vec<PlannedCheck> {
    let (advice, warnings): (Vec<_>, Vec<_>) = verdict.warnings.iter().cloned().partition(is_advice);
    let mut checks = if verdict.is_shipped {
        checks_of_shipped(&verdict.reasons, &warnings)
    } else {
        vec![check_of_derived(verdict)]
    };
    checks.extend(advice.iter().map(warning_check));
    checks
}

/// Whether a warning is about the upgrade as a whole, and belongs to none of the checks of a relup.
const fn is_advice(warning: &Reason) -> bool {
    matches!(warning.cause, RestartCause::Untested(_))
}

fn warning_check(Reason { description, cause, .. }: &Reason) -> PlannedCheck {
    let remedy = cause.remedy().unwrap_or_default();
    let reason = message!("{}", escaped(description); hint: "{remedy}").line();
    PlannedCheck::new(CheckName::TESTED_VERSIONS, CheckStatus::Known(CheckResult::Warning { reason }))
}

fn check_of_derived(verdict: &UpgradeVerdict) -> PlannedCheck {
    let status = if verdict.is_hot() {
        CheckStatus::Passes { note: verdict.details() }
    } else {
        CheckStatus::Known(CheckResult::NotHot { reason: escaped(&verdict.details()), remedy: String::new() })
    };
    PlannedCheck {
        name: CheckName::DERIVED,
        status,
        reasons: verdict.reasons.clone(),
        needs_safe_point: verdict.is_hot() && verdict.needs_safe_point,
        kept_state: escaped(&first_few(
            verdict.holders.iter().filter(|_| verdict.is_hot()).flat_map(|holders| &holders.kept),
            ", ",
        )),
    }
}

fn checks_of_shipped(reasons: &[Reason], warnings: &[Reason]) -> Vec<PlannedCheck> {
    let mut names = Vec::from(ALWAYS_LISTED);
    for name in reasons.iter().chain(warnings).map(|reason| check_of(&reason.cause)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let check = |name: CheckName| {
        let of =
            |all: &[Reason]| Vec::from_iter(all.iter().filter(|one| check_of(&one.cause) == name).cloned());
        let reasons = of(reasons);
        let warnings = of(warnings);
        PlannedCheck {
            status: CheckStatus::Known(result(&reasons, &warnings)),
            name,
            reasons,
            needs_safe_point: false,
            kept_state: String::new(),
        }
    };
    names.into_iter().map(check).collect()
}

fn result(reasons: &[Reason], warnings: &[Reason]) -> CheckResult {
    let line = |all: &[Reason]| first_few(all.iter().map(|reason| &reason.description), "; ");
    let Some(Reason { cause, .. }) = reasons.first() else {
        let reason = message!(
            "{}; a hot upgrade may not apply this", line(warnings);
            hint: "run `relupctl app restart APP` afterwards"
        )
        .line();
        return if warnings.is_empty() { CheckResult::Passed } else { CheckResult::Warning { reason } };
    };
    let (reason, remedy) =
        (escaped(&line(reasons)), cause.remedy().unwrap_or_else(|| "upgrade by restart".to_owned()));
    match cause {
        // An irreversible upgrade is an oversight, so the check fails. An irreversible downgrade uses a restart.
        RestartCause::Irreversible { is_upgrade: true } => CheckResult::Failed { reason, remedy },
        _ => CheckResult::NotHot { reason, remedy },
    }
}

/// Turns each reason into a warning if the policy relaxes its check, as a node would.
#[must_use]
pub fn under_policy(mut verdict: UpgradeVerdict, policy: &PreflightPolicy) -> UpgradeVerdict {
    let refuses = |reason: &Reason| policy.of(&failed_check(&verdict, reason)) == CheckPolicy::Refuse;
    let (reasons, relaxed): (_, Vec<_>) = verdict.reasons.iter().cloned().partition(refuses);
    verdict.reasons = reasons;
    verdict.warnings.extend(relaxed);
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shipped(causes: impl IntoIterator<Item = RestartCause>) -> UpgradeVerdict {
        let reasons = causes.into_iter().map(Reason::from).collect();
        UpgradeVerdict { is_shipped: true, reasons, ..UpgradeVerdict::default() }
    }

    #[test]
    fn a_check_names_a_few_of_its_reasons_and_carries_all() {
        let omitted = |module: &str| RestartCause::Omitted { module: module.to_owned(), is_rollback: false };
        let found = checks(&shipped(["a", "b", "c", "d", "e"].map(omitted)));
        let unmet =
            Vec::from_iter(found.iter().filter(|one| one.status != CheckStatus::Known(CheckResult::Passed)));
        let [
            PlannedCheck {
                name,
                status: CheckStatus::Known(CheckResult::NotHot { reason, .. }),
                reasons,
                ..
            },
        ] = unmet[..]
        else {
            panic!("{found:?}")
        };
        assert_eq!((name, reasons.len()), (&CheckName::RELUP_COVERS, 5));
        assert!(reason.ends_with("; and 2 more"), "{reason}");
    }

    #[test]
    fn the_policy_decides_whether_a_reason_only_warns() {
        let is_hot = |cause: RestartCause, relaxed: &[&str]| {
            let checks = relaxed.iter().map(|number| ((*number).to_owned(), CheckPolicy::Warn)).collect();
            under_policy(shipped([cause]), &PreflightPolicy { checks, ..PreflightPolicy::default() }).is_hot()
        };
        let not_loaded = || RestartCause::NotLoaded { module: "cart".to_owned() };
        assert!(!is_hot(not_loaded(), &[]));
        assert!(is_hot(not_loaded(), &["P4"]));
        assert!(is_hot(RestartCause::RestartsApplication { name: "shop".to_owned() }, &[]));
        assert!(!is_hot(RestartCause::NotCompared { error: String::new() }, &["P4"]));
    }

    #[test]
    fn the_check_of_a_derived_relup_carries_the_need_for_a_safe_point() {
        let mut verdict = shipped([]);
        verdict.is_shipped = false;
        assert!(!checks(&verdict)[0].needs_safe_point);
        verdict.needs_safe_point = true;
        assert!(checks(&verdict)[0].needs_safe_point);
    }
}
