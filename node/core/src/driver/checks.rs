//! Preflight checks: the results that a node finds before it acts, and the results that a plan predicts.

use crate::format::{Change, Format};
use crate::spec::DATA_CHECKS;
use crate::state::purpose::Purpose;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The title. Its first word is the key, such as `P3`.
    pub name: String,
    pub result: CheckResult,
}

impl Check {
    pub const CLOSED: &str = "P16 distribution is closed to strangers";
    pub const KEEPS_NAME: &str = "P17 the VM keeps its node name";
    pub const MEMORY: &str = "P18 memory for a second life";
    pub const SECOND_INSTANCE: &str = "P19 a port and a name for a second life";

    pub const SHARES_NO_FILES: &str = "P20 no data files are open for writing";

    /// Its reason is the verdict on a derived relup.
    pub const DERIVED: &str = "P24 the VM can be upgraded hot";
    /// Whether the check applies only to an overlap.
    #[must_use]
    pub fn is_about_overlap(name: &str) -> bool {
        [Self::MEMORY, Self::SECOND_INSTANCE, Self::SHARES_NO_FILES].contains(&name)
    }

    /// Downgrades a failed data check to a warning during a rollback, or if the format predates data checks.
    #[must_use]
    pub fn counted(self, purpose: &Purpose, format: Format) -> Self {
        let may_refuse = *purpose != Purpose::Return && format.has(Change::DataChecks);
        match &self.result {
            CheckResult::Failed { reason, .. } if !may_refuse && DATA_CHECKS.contains(&self.key()) => {
                Self { result: CheckResult::Warning { reason: reason.clone() }, ..self }
            }
            _ => self,
        }
    }

    /// The key that policies use, e.g. `P3`.
    #[must_use]
    pub fn key(&self) -> &str {
        self.name.split(' ').next().unwrap_or(&self.name)
    }

    /// The form stored with the rollout: a passed check keeps only its key.
    #[must_use]
    pub fn in_brief(&self) -> Self {
        let name = if self.result == CheckResult::Passed { self.key() } else { &self.name };
        Self { name: name.to_owned(), result: self.result.clone() }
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
    pub name: String,
    pub outlook: Outlook,
}

/// The expected result of a check before the release is on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// The result is already known.
    Known(CheckResult),
    /// The check passes, and the plan shows the figures in `note`.
    Passes { note: String },
    /// The result cannot be predicted.
    Unknown { reason: String },
    /// The node is still fetching the release.
    Coming,
}

impl From<Check> for PlannedCheck {
    fn from(check: Check) -> Self {
        Self { name: check.name, outlook: Outlook::Known(check.result) }
    }
}

impl From<PlannedCheck> for Check {
    fn from(PlannedCheck { name, outlook }: PlannedCheck) -> Self {
        let result = match outlook {
            Outlook::Known(result) => result,
            Outlook::Passes { .. } => CheckResult::Passed,
            Outlook::Unknown { reason } => CheckResult::Warning { reason },
            Outlook::Coming => CheckResult::Warning { reason: "still fetching the release".to_owned() },
        };
        Self { name, result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passed_check_keeps_only_its_key() {
        let check = |result| Check { name: "P3 relup leads there".to_owned(), result };
        let passed = check(CheckResult::Passed).in_brief();
        assert_eq!(passed, Check { name: "P3".to_owned(), result: CheckResult::Passed });
        let warned = check(CheckResult::Warning { reason: "it is long".to_owned() });
        assert_eq!(warned.in_brief(), warned);
    }

    #[test]
    fn a_data_check_refuses_from_format_12_on_but_never_a_rollback() {
        let refuses = |name: &str, purpose, format| {
            let result = CheckResult::Failed { reason: String::new(), remedy: String::new() };
            let check = Check { name: name.to_owned(), result };
            check.clone().counted(purpose, format) == check
        };
        for name in [Check::KEEPS_NAME, Check::SHARES_NO_FILES] {
            assert!(refuses(name, &Purpose::Roll, Format::OF_0_3));
            assert!(!refuses(name, &Purpose::Return, Format::OF_0_3));
            assert!(!refuses(name, &Purpose::Roll, Format::OF_0_2));
        }
        assert!(refuses(Check::MEMORY, &Purpose::Return, Format::OF_0_2));
    }
}
