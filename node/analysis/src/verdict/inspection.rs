//! What a VM holds that bears on a set of changes.

use crate::holders::Place;
use relupd_release::function::FunctionId;
use relupd_release::verdict::Holder;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What one VM has reported. It leaves out the processes that the upgrade replaces anyway: listed children, and connections
/// that are renewed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspection {
    /// The number of processes that each module started, or that are registered under its name.
    pub processes: BTreeMap<String, u64>,
    /// The modules with a process that their `code_change` does not reach, because it is not a plain generic server.
    pub unconvertible: BTreeSet<String>,
    /// The modules with a process that no supervisor has started.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unsupervised: BTreeSet<String>,
    /// The modules of the processes that `restart_children` replaces.
    pub restarted: BTreeSet<String>,
    /// The names in `restart_children` that no supervisor has, or only as a temporary child.
    pub unknown_children: Vec<String>,
    pub shapes: Vec<HeldShape>,
    pub funs: Vec<HeldFun>,
    /// The number of processes that stay in each changed module and take no system messages.
    pub loops: BTreeMap<String, u64>,
    /// The changed modules in whose previous version a process still runs.
    pub old_code: BTreeSet<String>,
    /// The number of LiveViews that would remount.
    pub views: u64,
    /// The number of channels and sockets that would reconnect.
    pub channels: u64,
    /// The jobs that would finish first or be retried, each with whether it runs a changed module itself.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<u64, bool>,
    /// The number of processes that take no system messages, by the module that they run in. Their state is unknown.
    pub opaque: BTreeMap<String, u64>,
    /// Processes and tables that did not answer in time or are too large, each described in words.
    pub skipped: Vec<String>,
    /// What could not be searched, in words, by the module, the application and the table that it belongs to.
    pub unsearched: BTreeMap<String, String>,
    /// Like `unsearched`, for the closures on the stacks of opaque processes, which hide the funs that they have captured.
    pub closures: BTreeMap<String, String>,
    /// The modules with changed or old funs that run in an opaque process, which has a closure on its stack.
    pub stack_funs: BTreeMap<String, String>,
    /// The changed modules whose previous version is still loaded, and may have funs that something holds.
    pub with_old_funs: BTreeSet<String>,
    /// The modules of the supervisors' children that have no process.
    pub idle_children: BTreeSet<String>,
    /// How many the VM has of each candidate for a holder. Servers are in `processes`. `None` if it has not looked.
    pub holders: Option<BTreeSet<(Place, u64)>>,
    /// `None` if the VM has no record of its boot.
    pub boot: Option<BootRecord>,
    /// Whether a load can repeat the calls that the boot has checked. One that relupd 0.6.0 has started cannot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repeats_checks: bool,
    /// The watched functions that have run on no VM of the app's Erlang cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unrun: BTreeSet<FunctionId>,
}

/// What the record of a VM's boot says about a set of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BootRecord {
    /// The indexes of the facts that are true.
    pub found: BTreeSet<usize>,
    /// Whether all other facts are false. That is unknown once start-up code has been replaced in the running VM.
    pub is_complete: bool,
    /// The modules that were still at work when the record ended.
    pub unfinished: BTreeSet<String>,
    /// The modules whose start-up work leads to a change, and was still waiting then, for example for a query.
    pub waiting: BTreeSet<String>,
    /// The modules with a process that has started since.
    pub started_later: BTreeSet<String>,
    /// The facts that are true only because these modules listed the modules of an application.
    pub listed_by: BTreeMap<usize, BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldShape {
    /// An index into the changed shapes.
    pub shape: usize,
    pub holder: Holder,
    pub count: u64,
}

/// A fun of a changed module. Funs of the form `fun M:F/A` always call the current code, and are not listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldFun {
    pub module: String,
    pub name: String,
    /// Whether the fun belongs to the module's previous version, which the next load purges.
    pub is_old: bool,
    pub holder: Holder,
    pub count: u64,
}
