//! The changes that a VM has missed if its boot did a certain thing. The VM's record of its boot says whether it did.

use crate::diff::applications::PrivateFile;
use crate::diff::modules::ChangedModule;
use crate::releases::Programs;
use relupd_release::ApplicationName;
use relupd_release::function::{FunctionId, source_name};
use relupd_release::verdict::{Call, RestartCause, StartupSubject};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};

/// More functions than this are not added to the record of a boot. The static rules still cover them.
const MAX_NEW_CALLEES: usize = 500;

/// Something that a boot may have done.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BootFact {
    /// The boot ran this function, or one of its funs.
    Ran(FunctionId),
    /// The boot asked whether this function is exported, or listed the exports of its module.
    Probed(FunctionId),
    /// The boot read this module's attributes.
    Attributes(String),
    /// The boot tried to load this module, or listed the modules of its application.
    Module(ApplicationName, String),
    /// The boot opened this path within an application, or listed a directory above it.
    File(ApplicationName, String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootChange {
    pub fact: BootFact,
    /// The module that changed, or those that may read the file. Listing one of them in the spec accepts the change.
    pub modules: BTreeSet<String>,
    /// The modules whose start-up code leads to the change, as far as the calls show.
    pub starters: Starters,
    /// Whether the function differs only in the order of a list.
    pub is_reordered: bool,
    /// What the function's new version calls, directly or not, and the old one did not. It joins the record if the
    /// function is loaded anyway, so that a later change to it is noticed.
    pub new_callees: BTreeSet<FunctionId>,
    /// The servers that may reach the function through a module name in a variable.
    #[serde(default)]
    pub dynamic_callers: BTreeSet<String>,
    /// Where the function's result ends up, if it has no other effect and some caller ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Users>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starters {
    /// The modules whose processes run the code again when they restart.
    pub processes: BTreeSet<String>,
    /// The modules whose processes convert their state or remount, which has the same result.
    pub converted: BTreeSet<String>,
    /// The modules whose code only a boot runs again.
    pub others: BTreeSet<String>,
}

/// Where the result of a changed function without side effects ends up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    /// The functions that may keep it, write it somewhere, or pass it to unknown code.
    pub keeping: BTreeSet<FunctionId>,
    /// The functions that only log or check it.
    pub ignoring: BTreeSet<FunctionId>,
    /// The calls that they make for that.
    #[serde(default)]
    pub calls: BTreeSet<Call>,
}

impl Starters {
    pub(super) fn is_empty(&self) -> bool {
        self.processes.is_empty() && self.converted.is_empty() && self.others.is_empty()
    }
}

impl BootChange {
    pub(crate) fn new(fact: BootFact, modules: impl IntoIterator<Item = String>) -> Self {
        Self {
            fact,
            modules: modules.into_iter().collect(),
            starters: Starters::default(),
            is_reordered: false,
            new_callees: BTreeSet::new(),
            dynamic_callers: BTreeSet::new(),
            users: None,
        }
    }

    pub(super) fn of_file(file: &PrivateFile, readers: impl IntoIterator<Item = String>) -> Self {
        Self::new(BootFact::File(file.application.clone(), format!("priv/{}", file.path)), readers)
    }

    /// The changes that a boot can notice in a module without calling it.
    pub(super) fn of_interface(module: &ChangedModule<'_>) -> Vec<Self> {
        let Some(application) = module.application else { return Vec::new() };
        let name = module.name.to_owned();
        if module.is_added || module.is_removed {
            return vec![Self::new(BootFact::Module(application.clone(), name.clone()), [name])];
        }
        let exports = module.removed_exports.iter().chain(&module.added_exports);
        let mut facts = Vec::from_iter(exports.cloned().map(BootFact::Probed));
        if module.has_other_attributes {
            facts.push(BootFact::Attributes(name.clone()));
        }
        facts.into_iter().map(|fact| Self::new(fact, [name.clone()])).collect()
    }

    pub(super) fn add_new_callees(&mut self, Programs { from, to }: Programs<'_>) {
        let BootFact::Ran(function) = &self.fact else { return };
        let symbol = from.symbol(function);
        let old_callees = BTreeSet::from_iter(from.callees(symbol));
        let mut pending =
            VecDeque::from_iter(to.callees(symbol).filter(|callee| !old_callees.contains(callee)));
        while self.new_callees.len() < MAX_NEW_CALLEES
            && let Some(callee) = pending.pop_front()
        {
            if to.has_module(&callee.module) && !self.new_callees.contains(&callee) {
                pending.extend(to.callees(to.symbol(&callee)));
                self.new_callees.insert(callee);
            }
        }
    }

    /// The changed file, if this is about one.
    pub(crate) fn path(&self) -> Option<&str> {
        if let BootFact::File(_, path) = &self.fact { Some(path) } else { None }
    }

    /// The cause if the record shows the fact.
    pub(crate) fn to_cause(&self) -> RestartCause {
        let change = match &self.fact {
            BootFact::Ran(function) => {
                format!("{}, and it ran", describe_change(function, self.is_reordered))
            }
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
        let Starters { processes, others, .. } = &self.starters;
        let only_process = if processes.len() == 1 { processes.first() } else { None };
        RestartCause::Startup {
            change: format!("{change} while the app started"),
            is_restartable: only_process.is_some() && others.is_empty(),
            module: only_process.unwrap_or(&changed).clone(),
            changed,
            path: Vec::new(),
            subject: if self.path().is_some() { StartupSubject::File } else { StartupSubject::Code },
        }
    }

    /// The cause if `library` has listed the modules of an application. Accepting the library covers every later module too.
    pub(crate) fn cause_if_listed_by(&self, library: &str) -> RestartCause {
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

    /// The cause if one of these servers, which were still starting when the record ended, may have run the function since.
    pub(crate) fn cause_if_run_later(&self, unfinished: &BTreeSet<String>) -> Option<RestartCause> {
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
}

pub(super) fn describe_change(function: &FunctionId, is_reordered: bool) -> String {
    format!("{function} changed{}", if is_reordered { " only in the order of a list" } else { "" })
}
