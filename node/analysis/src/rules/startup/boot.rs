//! The changes that a VM has missed if its boot did a certain thing. The VM's record of its boot says whether it did.

use crate::beam::{FunctionId, source_name};
use crate::diff::applications::PrivateFile;
use crate::diff::modules::ChangedModule;
use relupd_release::ids::ApplicationName;
use relupd_release::verdict::{RestartCause, StartupSubject};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Something that a boot may have done.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BootFact {
    /// It ran this function, or one of its funs.
    Ran(FunctionId),
    /// It asked whether this function is exported, or listed the exports of its module.
    Probed(FunctionId),
    /// It read this module's attributes.
    Attributes(String),
    /// It tried to load this module, or listed the modules of its application.
    Module(ApplicationName, String),
    /// It opened this path within an application, or listed a directory above it.
    File(ApplicationName, String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootChange {
    pub fact: BootFact,
    /// The module that changed, or those that may read the file. Listing one of them in the spec accepts the change.
    pub modules: BTreeSet<String>,
    /// The modules whose start-up code leads to it, as far as the calls show.
    pub starters: Starters,
    /// Whether the function differs only in the order of a list.
    pub is_reordered: bool,
    /// What the function's new version calls, directly or not, and the old one did not. It joins the record if the
    /// function is loaded anyway, so that a later change to it is noticed.
    pub new_callees: BTreeSet<FunctionId>,
    /// The servers that may reach it through a module name in a variable.
    #[serde(default)]
    pub dynamic_callers: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starters {
    /// Restarting their processes runs the code again.
    pub processes: BTreeSet<String>,
    /// Their processes convert their state or remount, which has the same result.
    pub converted: BTreeSet<String>,
    /// Only a boot runs their code again.
    pub others: BTreeSet<String>,
}

impl BootChange {
    pub(crate) fn new(fact: BootFact, modules: impl IntoIterator<Item = String>) -> Self {
        let (modules, starters) = (modules.into_iter().collect(), Starters::default());
        Self {
            fact,
            modules,
            starters,
            is_reordered: false,
            new_callees: BTreeSet::new(),
            dynamic_callers: BTreeSet::new(),
        }
    }

    pub(crate) fn of_file(file: &PrivateFile) -> Self {
        Self::new(BootFact::File(file.application.name.clone(), format!("priv/{}", file.path)), [])
    }

    /// What a program can find out about a module without calling it.
    pub(crate) fn of_interface(module: &ChangedModule<'_>) -> Vec<Self> {
        let Some(application) = module.application.clone() else { return Vec::new() };
        let name = module.name.to_owned();
        let facts = match module.is_added || module.is_removed {
            true => vec![BootFact::Module(application, name.clone())],
            false => {
                let exports = module.exports.iter().flatten().cloned().map(BootFact::Probed);
                exports
                    .chain(module.has_other_attributes.then(|| BootFact::Attributes(name.clone())))
                    .collect()
            }
        };
        facts.into_iter().map(|fact| Self::new(fact, [name.clone()])).collect()
    }

    pub(crate) fn path(&self) -> Option<&str> {
        if let BootFact::File(_, path) = &self.fact { Some(path) } else { None }
    }

    /// The cause if one of these servers, which were still starting when the record ended, may have run the function since.
    pub(crate) fn after_the_record(&self, unfinished: &BTreeSet<String>) -> Option<RestartCause> {
        let BootFact::Ran(function) = &self.fact else { return None };
        let server = self.dynamic_callers.intersection(unfinished).next()?;
        Some(RestartCause::Startup {
            change: format!(
                "{function} changed, and {} may have called it while it started",
                source_name(server)
            ),
            module: server.clone(),
            changed: function.module.clone(),
            is_restartable: true,
            path: Vec::new(),
            subject: StartupSubject::Code,
        })
    }

    /// The cause if `library` has listed the modules of an application. Accepting it covers every later module too.
    pub(crate) fn listed_by(&self, library: &str) -> RestartCause {
        let BootFact::Module(application, module) = &self.fact else { return self.to_cause() };
        RestartCause::Startup {
            change: format!(
                "the module {} was added or removed, and {} listed the modules of {application} while the app started",
                source_name(module),
                source_name(library)
            ),
            module: library.to_owned(),
            changed: library.to_owned(),
            is_restartable: false,
            path: Vec::new(),
            subject: StartupSubject::Code,
        }
    }

    pub(crate) fn to_cause(&self) -> RestartCause {
        let change = match &self.fact {
            BootFact::Ran(function) => format!("{}, and it ran", changed(function, self.is_reordered)),
            BootFact::Probed(function) => {
                format!("the export {function} was added or removed, and it was looked for")
            }
            BootFact::Attributes(module) => {
                format!("the attributes of {} changed, and they were read", source_name(module))
            }
            BootFact::Module(application, module) => format!(
                "the module {} was added or removed, and the modules of {application} were looked up",
                source_name(module)
            ),
            BootFact::File(application, path) => format!("{path} of {application} changed, and it was read"),
        };
        let changed = self.path().or(self.modules.first().map(String::as_str)).unwrap_or_default().to_owned();
        let only = self.starters.processes.first().filter(|_| self.starters.processes.len() == 1);
        RestartCause::Startup {
            change: format!("{change} while the app started"),
            is_restartable: only.is_some() && self.starters.others.is_empty(),
            module: only.unwrap_or(&changed).clone(),
            changed,
            path: Vec::new(),
            subject: if self.path().is_some() { StartupSubject::File } else { StartupSubject::Code },
        }
    }
}

pub(crate) fn changed(function: &FunctionId, is_reordered: bool) -> String {
    format!("{function} changed{}", if is_reordered { " only in the order of a list" } else { "" })
}
