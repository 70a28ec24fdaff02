//! Something that may hold what the old code made.

use relupd_release::function::{FunctionId, source_name};
use relupd_release::verdict::count;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Where a candidate for a holder is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// The processes of this module, or the one with this name, with their timers and subscriptions.
    Server(String),
    /// The open connections of this LiveView, component, hook, channel or socket.
    Connections(String),
    /// The processes that stay in one of the candidate's functions of this module, such as a loop or a long job.
    Running(String),
    Table(String),
    /// The persistent terms whose key is this atom, or a tuple with it.
    Term(String),
    /// What the VM cannot look for, in words. It is taken to exist.
    Other(String),
    /// The ETS tables that were created with this name, even if it is not registered.
    Tables(String),
    /// The idle processes whose dictionary has a key that is this atom, or a tuple with it.
    Dictionary(String),
    /// The entries of a presence tracker. Those of a connection end with it, so only those of other processes count.
    Tracked,
    /// Only a relup that relupd 0.6.0 has stored contains this. Files are not holders, so no VM is asked for it.
    TemporaryFiles,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub place: Place,
    /// The module that runs in the holder, or that writes to it.
    pub module: String,
    /// The functions from a changed one to the holder.
    pub path: Vec<String>,
    /// For [`Place::Running`], the functions of the module that may have a value from the old code.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub functions: BTreeSet<String>,
    /// The `functions` that wait in a loop.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub loops: BTreeSet<String>,
    /// The `functions` that call changed code and then end. One that outlasts the record of the boot is start-up work.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub finite: BTreeSet<String>,
    /// The kinds of change that lead here. It is empty if that is unknown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub causes: BTreeSet<Cause>,
    /// For [`Place::Other`], the functions that write there, if all of them are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writers: Option<BTreeSet<FunctionId>>,
}

/// A kind of change that leads to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    Code,
    File,
    /// A file that only matters if this server has read it while it started.
    FileAtStart,
}

impl Candidate {
    pub(crate) fn new(place: Place, module: &str, path: Vec<String>) -> Self {
        Self {
            place,
            module: module.to_owned(),
            path,
            functions: BTreeSet::new(),
            loops: BTreeSet::new(),
            finite: BTreeSet::new(),
            causes: BTreeSet::new(),
            writers: None,
        }
    }

    /// Two candidates with the same key are one.
    pub(crate) fn key(&self) -> (Place, String) {
        (self.place.clone(), self.module.clone())
    }

    /// The holder in words. `number` is how many the VM has, if that is known.
    pub(crate) fn describe(&self, number: Option<u64>) -> String {
        let some =
            |one, several| number.map_or_else(|| format!("any {one}"), |number| count(number, one, several));
        match &self.place {
            Place::Server(name) => format!("{} of {}", some("process", "processes"), source_name(name)),
            Place::Connections(name) => {
                format!("{} of {}", some("connection", "connections"), source_name(name))
            }
            Place::Running(name) => format!("{} in {}", some("process", "processes"), source_name(name)),
            Place::Table(name) | Place::Tables(name) => format!("ETS table {}", source_name(name)),
            Place::Term(key) => format!("persistent term {}", source_name(key)),
            Place::Other(description) => description.clone(),
            Place::Dictionary(key) => {
                format!("the key {} in the dictionary of {}", source_name(key), some("process", "processes"))
            }
            Place::Tracked => format!("the presence of {}", some("tracked process", "tracked processes")),
            Place::TemporaryFiles => "a file in /tmp".to_owned(),
        }
    }
}

/// The candidates of an upgrade, from the searches of the running release and of the other one.
///
/// A holder also counts if only the other release feeds it, because it then lacks something. But a call that the running
/// release never makes has stored nothing, so that needs a holder which the VM can find.
pub(crate) fn of_upgrade(running: &[Candidate], other: &[Candidate]) -> Vec<Candidate> {
    let written = BTreeSet::from_iter(running.iter().map(Candidate::key));
    let fed = other.iter().filter(|one| one.writers.is_none() || written.contains(&one.key()));
    merged(running.iter().chain(fed).cloned())
}

/// Each place once for each module, with its first path. Those that the VM can confirm come first, and of them those closest
/// to a change.
pub(super) fn merged(all: impl IntoIterator<Item = Candidate>) -> Vec<Candidate> {
    let mut by_place = BTreeMap::<_, Candidate>::new();
    for candidate in all {
        let known = by_place.entry(candidate.key()).or_insert_with(|| candidate.clone());
        known.functions.extend(candidate.functions);
        known.loops.extend(candidate.loops);
        known.finite.extend(candidate.finite);
        if known.causes.is_empty() || candidate.causes.is_empty() {
            known.causes.clear();
        } else {
            known.causes.extend(candidate.causes);
        }
        known.writers = known.writers.take().zip(candidate.writers).map(|(one, other)| &one | &other);
    }
    let mut merged = Vec::from_iter(by_place.into_values());
    merged.sort_by_key(|candidate| (matches!(candidate.place, Place::Other(_)), candidate.path.len()));
    merged
}
