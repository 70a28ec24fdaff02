//! A change that takes effect only when something starts again.

use relupd_release::verdict::{RestartCause, StartupSubject};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A change that a running process of `module` has missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartupChange {
    pub module: String,
    /// The module that changed, which may be another one.
    pub cause: String,
    pub description: String,
    /// Whether every boot runs this code. Otherwise it only matters while `module` has a process.
    pub runs_at_boot: bool,
    /// Whether restarting the process applies the change.
    pub is_restartable: bool,
    /// The calls that lead from the start-up code to the change.
    #[serde(default)]
    pub path: Vec<String>,
    /// Whether the process misses a conversion for a downgrade, and not start-up code.
    #[serde(default)]
    pub lacks_downgrade: bool,
    #[serde(default)]
    pub subject: StartupSubject,
    /// Indexes into `Changes::boot`. A boot that did none of those things has not run the changed code. This is empty if no
    /// record can show that.
    #[serde(default)]
    pub evidence: BTreeSet<usize>,
    /// The modules on `path`.
    #[serde(default)]
    pub through: BTreeSet<String>,
}

impl StartupChange {
    /// A change that any process of this module has missed.
    pub(crate) fn of_processes(module: &str, description: String) -> Self {
        Self {
            module: module.to_owned(),
            cause: module.to_owned(),
            description,
            runs_at_boot: false,
            is_restartable: true,
            path: Vec::new(),
            lacks_downgrade: false,
            subject: StartupSubject::Code,
            evidence: BTreeSet::new(),
            through: BTreeSet::new(),
        }
    }

    /// Whether the module's own code changed, rather than another module or a file that it reads.
    pub(crate) fn is_in_own_code(&self) -> bool {
        self.cause == self.module && self.subject == StartupSubject::Code
    }

    pub(crate) fn to_cause(&self) -> RestartCause {
        let Self { module, cause: changed, description: change, is_restartable, path, subject, .. } =
            self.clone();
        if self.lacks_downgrade {
            RestartCause::NoDowngrade { module }
        } else {
            RestartCause::Startup { change, module, changed, is_restartable, path, subject }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_a_module_reads_is_not_its_own_code() {
        let change =
            |subject| StartupChange { subject, ..StartupChange::of_processes("shop_sup", String::new()) };
        assert!(change(StartupSubject::Code).is_in_own_code());
        assert!(!change(StartupSubject::File).is_in_own_code());
    }
}
