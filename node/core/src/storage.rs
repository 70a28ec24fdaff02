//! What an app keeps on the disks of its hosts, as each host reports it and as the cluster sums it up.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

/// A report lists at most this many files. One is enough to decide, and the others only explain.
pub const MAX_REPORTED_FILES: usize = 16;

/// Ordered by how much care the data needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataKind {
    Mnesia,
    Dets,
    /// A database that locks its files, such as SQLite.
    Database,
    /// Any other file that the app reads again.
    File,
    /// The log of Ra or Khepri, which the other hosts have too.
    Raft,
    /// It is open for writing, but nothing shows that the app reads it again.
    Output,
}

impl DataKind {
    /// Whether a second VM could open it, and so overwrite what the first one writes. DETS has no locks, and Mnesia and
    /// Ra are built on it.
    #[must_use]
    pub const fn is_unlocked(self) -> bool {
        matches!(self, Self::Mnesia | Self::Dets | Self::Raft)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataFile {
    pub kind: DataKind,
    /// For Mnesia and Ra, the directory.
    pub path: PathBuf,
}

impl fmt::Display for DataFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match self.kind {
            DataKind::Mnesia => write!(f, "Mnesia's directory {path}"),
            DataKind::Dets => write!(f, "the DETS file {path}"),
            DataKind::Database => write!(f, "the database {path}"),
            DataKind::Raft => write!(f, "Ra's directory {path}"),
            DataKind::File | DataKind::Output => write!(f, "the file {path}"),
        }
    }
}

/// Whether other nodes share an instance's Mnesia database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MnesiaCopies {
    /// Mnesia does not run, or only on this node.
    #[default]
    None,
    OnOtherNodes,
    /// relupd 0.6.0 started the VM, which cannot tell.
    Unknown,
}

/// What one host has found out about its instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostData {
    /// A file stays listed for as long as it exists, because a VM need not have touched it yet.
    pub files: BTreeSet<DataFile>,
    pub mnesia: MnesiaCopies,
    /// The VM is connected to other nodes by its release's own distribution.
    pub has_plain_peers: bool,
    /// The app has been placed on another host since, which waits for a new report.
    pub is_outdated: bool,
}

/// Where an app keeps its data. A file in a variant is the evidence for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Storage {
    /// It has written no data to its hosts.
    #[default]
    None,
    Files(DataFile),
    LocalDatabase(DataFile),
    /// Each host has a copy of the same data.
    Replicated,
    /// It has this library, which replicates with Raft.
    Quorum(String),
    /// No instance has been inspected yet.
    Uninspected,
    /// It has Mnesia on several hosts, which may or may not share it.
    UnknownMnesia,
}

impl Storage {
    /// A file that only one host has.
    #[must_use]
    pub const fn local_file(&self) -> Option<&DataFile> {
        match self {
            Self::Files(file) | Self::LocalDatabase(file) => Some(file),
            Self::None | Self::Replicated | Self::Quorum(_) | Self::Uninspected | Self::UnknownMnesia => None,
        }
    }

    #[must_use]
    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Uninspected | Self::UnknownMnesia)
    }

    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Files(_) => "local files",
            Self::LocalDatabase(_) => "a local database",
            Self::Replicated => "replicated",
            Self::Quorum(_) => "replicated by a quorum",
            Self::Uninspected | Self::UnknownMnesia => "unknown",
        }
    }

    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            Self::None => "the app has written no data to its hosts".to_owned(),
            Self::Files(file) | Self::LocalDatabase(file) => format!("the app keeps data in {file}"),
            Self::Replicated => "the app copies its data between its hosts".to_owned(),
            Self::Quorum(library) => format!("the release has {library}, which needs a majority"),
            Self::Uninspected => "no running instance has been inspected yet".to_owned(),
            Self::UnknownMnesia => {
                "until the app restarts, relupd cannot tell whether its Mnesia is replicated".to_owned()
            }
        }
    }
}
