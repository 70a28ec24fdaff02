//! What the files of two releases show about a hot upgrade in one direction.

use crate::holders::{Candidate, Place};
use crate::rules::coverage::Witnesses;
use crate::rules::loading::Load;
use crate::rules::shapes::ShapeChange;
use crate::rules::startup::{BootChange, BootFact, StartupChange};
use crate::rules::work::Work;
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;
use relupd_release::verdict::{Accepted, Reason};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What the rules have found. It is stored with a derived relup, so a new field needs a default, and waits for a new format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// Why the upgrade needs a restart, whatever the VM holds.
    pub restart: Vec<Reason>,
    /// Whether the changes are for the relup that the releases ship. A stored relup is always derived, so it lacks this field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_shipped: bool,
    /// What the plan points out, such as the changes that a shipped relup leaves until the next boot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Reason>,
    pub loads: Vec<Load>,
    pub removes: BTreeSet<String>,
    /// The modules that appups load or remove instead.
    pub by_appup: BTreeSet<String>,
    /// The applications with changed modules or private files, each with its new directory.
    pub applications: BTreeMap<ApplicationName, String>,
    /// The applications whose version a shipped relup keeps. Their code is not verified after it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified: BTreeSet<ApplicationName>,
    pub startup: Vec<StartupChange>,
    pub shapes: Vec<ShapeChange>,
    /// The modules that match one of the changed structs.
    pub struct_users: BTreeSet<String>,
    /// The modules whose processes convert their state with `code_change`.
    pub conversions: BTreeSet<String>,
    /// The LiveViews, components, hooks, channels and sockets whose connections are renewed.
    pub remounts: BTreeSet<String>,
    /// The functions in which a process that is not a generic server waits for system messages.
    pub system_loops: BTreeSet<FunctionId>,
    pub has_new_assets: bool,
    /// What the VM has missed if its boot did a certain thing.
    pub boot: Vec<BootChange>,
    /// The shapes that no declaration shows, such as the atoms, names and results of the old code.
    pub outdated: Vec<ShapeChange>,
    /// For each changed module, the modules, applications and tables that it exchanges values with.
    pub near: BTreeMap<String, BTreeSet<String>>,
    /// The functions of changed modules that call themselves. A process that stays in any other is likely to finish. If
    /// this is `None`, none is expected to.
    pub recursive: Option<BTreeSet<FunctionId>>,
    /// The servers that may have an idle timeout, which a system message would restart.
    pub timed_servers: BTreeSet<String>,
    /// What must not be under way during the load.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work: Option<Work>,
    /// Whether channels, sockets and the holders of outdated values are renewed too, and not only the views in `remounts`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renews_connections: bool,
    /// The servers whose callbacks could take a system message for one of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uninterruptible: Option<BTreeSet<String>>,
    /// Everything that may hold what the old code made. `None` if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holders: Option<Vec<Candidate>>,
    /// The `remounts` that may go on handling events until they are renewed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub may_wait: BTreeSet<String>,
    /// What a VM must not have run, for the changed code to have left nothing in it. `None` if no VM can show that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witnesses: Option<Witnesses>,
    /// The callers of a helper that cannot reach the change, although the change can reach the helper.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub bystanders: BTreeSet<FunctionId>,
}

impl Changes {
    /// Everything to search the VM for. An inspection refers to them by their position.
    pub fn all_shapes(&self) -> impl Iterator<Item = &ShapeChange> {
        self.shapes.iter().chain(&self.outdated)
    }

    /// Everything to look for in the record of the boot, beginning with the facts of `boot`. An inspection refers to them by
    /// their position.
    #[must_use]
    pub fn boot_facts(&self) -> Vec<BootFact> {
        let users = self.boot.iter().flat_map(|change| &change.users);
        let functions =
            BTreeSet::from_iter(users.flat_map(|users| users.keeping.iter().chain(&users.ignoring)));
        let facts = self.boot.iter().map(|change| change.fact.clone());
        facts.chain(functions.into_iter().cloned().map(BootFact::Ran)).collect()
    }

    /// The functions of which it matters whether they have ever run.
    #[must_use]
    pub fn watched_functions(&self) -> BTreeSet<FunctionId> {
        let writers = self.holders.iter().flatten().flat_map(|candidate| &candidate.writers);
        writers.chain(self.witnesses.iter().map(|one| &one.functions)).flatten().cloned().collect()
    }

    /// Removes the fields that format 15 does not store.
    pub(super) fn remove_evidence(&mut self) {
        self.witnesses = None;
        self.bystanders.clear();
        self.boot.iter_mut().for_each(|change| change.users = None);
        for candidate in self.holders.iter_mut().flatten() {
            candidate.causes.clear();
            candidate.writers = None;
        }
    }

    /// Whether the changed code has left nothing behind, given that these functions have never run.
    #[must_use]
    pub fn is_unused(&self, unrun: &BTreeSet<FunctionId>) -> bool {
        self.witnesses.as_ref().is_some_and(|one| !one.functions.is_empty() && one.functions.is_subset(unrun))
    }

    /// The work that a load has to wait for, if it relies on the functions in `unrun` never having run.
    #[must_use]
    pub fn work_before_load(&self, accepted: &Accepted, unrun: &BTreeSet<FunctionId>) -> Option<Work> {
        let mut work = self.work(accepted);
        if let Some(witnesses) = self.witnesses.as_ref().filter(|_| self.is_unused(unrun)) {
            let functions = &mut work.get_or_insert_default().functions;
            for (module, names) in &witnesses.entries {
                functions.entry(module.clone()).or_default().extend(names.iter().cloned());
            }
        }
        work
    }

    /// The work in which two changed functions can meet.
    #[must_use]
    pub fn work(&self, accepted: &Accepted) -> Option<Work> {
        self.work.as_ref()?.unless_accepted(accepted)
    }

    /// The modules whose connections are renewed. Those that only keep state are included if the alternative is a restart.
    #[must_use]
    pub fn remounts(&self, accepted: &Accepted) -> BTreeSet<String> {
        let mut modules = self.remounts.clone();
        if accepted.refuses_state {
            let connections =
                self.holders.iter().flatten().filter(|one| matches!(one.place, Place::Connections(_)));
            modules.extend(
                connections.filter(|one| !self.is_accepted(one, accepted)).map(|one| one.module.clone()),
            );
        }
        modules
    }

    /// Whether the spec lists this holder, its writer, or everything that changed.
    #[must_use]
    pub fn is_accepted(&self, candidate: &Candidate, accepted: &Accepted) -> bool {
        let is_listed = match &candidate.place {
            Place::Server(name) | Place::Table(name) | Place::Tables(name) | Place::Term(name) => {
                accepted.covers(name)
            }
            _ => false,
        };
        is_listed || accepted.covers(&candidate.module) || self.are_all_covered(accepted)
    }

    /// Whether some module or file changed, and the spec lists each that did.
    fn are_all_covered(&self, accepted: &Accepted) -> bool {
        let edited = self.loads.iter().filter(|load| !load.is_rebuilt && !load.is_protocol);
        let modules =
            Vec::from_iter(edited.map(|load| &load.module).chain(&self.removes).chain(&self.by_appup));
        let files = Vec::from_iter(self.boot.iter().filter_map(BootChange::path));
        if modules.is_empty() && files.is_empty() {
            return false;
        }
        modules.iter().all(|module| accepted.covers(module))
            && files.iter().all(|path| accepted.covers_file(path))
    }
}
