//! Preflight checks: the results that a node finds before it acts, and the results that a plan predicts.

use crate::checks::{CheckId, CheckName};
use crate::state::rollout::purpose::Purpose;
use relupd_release::verdict::Reason;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub name: CheckName,
    pub result: CheckResult,
}

impl Check {
    /// Turns a failure into a warning if the check protects the app's data on disk and the rollout is a rollback, which
    /// those checks never refuse.
    #[must_use]
    pub fn with_effective_severity(self, purpose: &Purpose) -> Self {
        let protects_data = matches!(self.name.id, Some(CheckId::NodeName | CheckId::DataFiles));
        if protects_data && *purpose == Purpose::Rollback {
            return Self { result: self.result.into_warning(), ..self };
        }
        self
    }

    /// Turns a failure to evaluate the runtime configuration into a warning. A task may supply what it lacks, so the node
    /// evaluates it again before it stops the app.
    #[must_use]
    pub fn before_tasks(self) -> Self {
        match self.result {
            CheckResult::Failed { reason, .. } if self.name == CheckName::EVALUATES => {
                let reason =
                    format!("{reason}; unless a task fixes that, the rollout fails without stopping the app");
                Self { name: self.name, result: CheckResult::Warning { reason } }
            }
            _ => self,
        }
    }

    /// The form stored with the rollout: a passed check keeps only its key.
    #[must_use]
    pub fn in_brief(&self) -> Self {
        let name =
            if self.result == CheckResult::Passed { self.name.key().into() } else { self.name.clone() };
        Self { name, result: self.result.clone() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckResult {
    Passed,
    /// Passed for `restart`, not for `hot`.
    NotHot {
        reason: String,
        #[serde(default)]
        remedy: String,
    },
    /// Failed, but the app's policy only warns.
    Warning {
        reason: String,
    },
    Failed {
        reason: String,
        remedy: String,
    },
}

impl CheckResult {
    pub(crate) fn into_warning(self) -> Self {
        match self {
            Self::NotHot { reason, .. } | Self::Failed { reason, .. } => Self::Warning { reason },
            Self::Passed | Self::Warning { .. } => self,
        }
    }

    /// Truncates the reason and the remedy to `longest` characters.
    #[must_use]
    pub fn bounded(self, longest: usize) -> Self {
        let cut = |text: String| match text.char_indices().nth(longest) {
            Some((end, _)) => format!("{} ...", &text[..end]),
            None => text,
        };
        match self {
            Self::Passed => Self::Passed,
            Self::NotHot { reason, remedy } => Self::NotHot { reason: cut(reason), remedy: cut(remedy) },
            Self::Warning { reason } => Self::Warning { reason: cut(reason) },
            Self::Failed { reason, remedy } => Self::Failed { reason: cut(reason), remedy: cut(remedy) },
        }
    }
}

/// A check of a planned transition, possibly before the node has the release. Never part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedCheck {
    pub name: CheckName,
    pub status: CheckStatus,
    /// Every reason for a restart that the check found. Its result names only the first few.
    pub reasons: Vec<Reason>,
    /// The check allows a hot upgrade whose code has to load at a safe point.
    pub needs_safe_point: bool,
    /// If the check allows a hot upgrade: the first few holders that may keep what the old code made.
    pub kept_state: String,
}

impl PlannedCheck {
    #[must_use]
    pub const fn new(name: CheckName, status: CheckStatus) -> Self {
        Self { name, status, reasons: Vec::new(), needs_safe_point: false, kept_state: String::new() }
    }

    #[must_use]
    pub fn unknown(name: CheckName, reason: &str) -> Self {
        Self::new(name, CheckStatus::Unknown { reason: reason.to_owned() })
    }

    /// Changes the result, if it is known.
    #[must_use]
    pub fn map(self, change: impl FnOnce(Check) -> Check) -> Self {
        let CheckStatus::Known(result) = self.status else { return self };
        let Check { name, result } = change(Check { name: self.name, result });
        Self {
            name,
            status: CheckStatus::Known(result),
            reasons: self.reasons,
            needs_safe_point: self.needs_safe_point,
            kept_state: self.kept_state,
        }
    }
}

/// The expected result of a check before the release is on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckStatus {
    /// The result is already known.
    Known(CheckResult),
    /// The check passes, and the plan shows the figures in `note`.
    Passes { note: String },
    /// The result cannot be predicted.
    Unknown { reason: String },
    /// The node is still fetching the release.
    Fetching,
}

impl From<Check> for PlannedCheck {
    fn from(check: Check) -> Self {
        Self::new(check.name, CheckStatus::Known(check.result))
    }
}

impl From<PlannedCheck> for Check {
    fn from(PlannedCheck { name, status, .. }: PlannedCheck) -> Self {
        let result = match status {
            CheckStatus::Known(result) => result,
            CheckStatus::Passes { .. } => CheckResult::Passed,
            CheckStatus::Unknown { reason } => CheckResult::Warning { reason },
            CheckStatus::Fetching => CheckResult::Warning { reason: "still fetching the release".to_owned() },
        };
        Self { name, result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passed_check_keeps_only_its_key() {
        let check = |result| Check { name: "P3 relup leads there".into(), result };
        let passed = check(CheckResult::Passed).in_brief();
        assert_eq!(passed, Check { name: "P3".into(), result: CheckResult::Passed });
        let warned = check(CheckResult::Warning { reason: "it is long".to_owned() });
        assert_eq!(warned.in_brief(), warned);
    }

    #[test]
    fn a_data_check_never_refuses_a_rollback() {
        let refuses = |name: &CheckName, purpose| {
            let result = CheckResult::Failed { reason: String::new(), remedy: String::new() };
            let check = Check { name: name.clone(), result };
            check.clone().with_effective_severity(purpose) == check
        };
        for name in &[CheckName::KEEPS_NAME, CheckName::SHARES_NO_FILES] {
            assert!(refuses(name, &Purpose::Roll));
            assert!(!refuses(name, &Purpose::Rollback));
        }
        assert!(refuses(&CheckName::MEMORY, &Purpose::Rollback));
    }
}
