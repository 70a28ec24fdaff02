//! Finds the files in which a running VM keeps data. Uses `/proc` and the file system, and runs as the app's user.

mod kinds;
mod open;
mod places;

pub use places::Places;

use jiff::Timestamp;
use relupd_core::storage::{DataFile, DataKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Of a directory that the boot has listed, only this many entries are looked at.
const MAX_ENTRIES: usize = 10_000;

/// What is known apart from the open files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leads {
    /// `None` if the VM has no record of its boot.
    pub boot: Option<BootFiles>,
    /// What earlier inspections have found.
    pub known: BTreeSet<DataFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootFiles {
    pub ended_at: Timestamp,
    /// A path may be relative to the working directory.
    pub paths: Vec<(BootAccess, PathBuf)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootAccess {
    /// It has read the file, or tried to.
    Read,
    /// It has asked whether the file exists.
    Looked,
    Listed,
}

/// Fails if the process has exited or belongs to another user.
pub fn data_files(pid: u32, places: &Places, leads: &Leads) -> io::Result<BTreeSet<DataFile>> {
    let open = open::written_files(pid)?;
    let mut found = BTreeSet::from_iter(open.iter().filter_map(|file| of_open_file(file, places)));
    if let Some(boot) = &leads.boot {
        let is_log = |path: &Path| open.iter().any(|file| file.path == path && file.is_append_only);
        let written = boot.paths.iter().filter_map(|(access, path)| {
            let path = places.directory.join(path).canonicalize().ok()?;
            written_since(*access, &path, boot.ended_at, places)
                .filter(|_| *access != BootAccess::Looked || !is_log(&path))
        });
        found.extend(written);
    }
    found.extend(leads.known.iter().filter(|file| file.path.try_exists().unwrap_or(true)).cloned());
    Ok(without_repeats(found))
}

fn of_open_file(file: &open::WrittenFile, places: &Places) -> Option<DataFile> {
    if let Some(database) = kinds::database(&file.path, &file.link) {
        return Some(database);
    }
    // Two processes can append to one log.
    if file.is_append_only || !places.may_hold_data(&file.path) {
        return None;
    }
    let kind = if file.is_readable { DataKind::File } else { DataKind::Output };
    Some(DataFile { kind, path: file.path.clone() })
}

/// A VM that boots now would not see what this one writes there later.
fn written_since(access: BootAccess, path: &Path, since: Timestamp, places: &Places) -> Option<DataFile> {
    let is_written = |path: &Path| places.may_hold_data(path) && places.has_app_written(path, since);
    let has_data = match access {
        BootAccess::Read | BootAccess::Looked => is_written(path),
        BootAccess::Listed => {
            fs::read_dir(path).ok()?.take(MAX_ENTRIES).flatten().any(|entry| is_written(&entry.path()))
        }
    };
    has_data.then(|| {
        kinds::database(path, path)
            .unwrap_or_else(|| DataFile { kind: DataKind::File, path: path.to_owned() })
    })
}

/// Keeps one entry for each path, and drops the files that belong to a database's directory or are its journal.
fn without_repeats(found: BTreeSet<DataFile>) -> BTreeSet<DataFile> {
    let is_plain = |kind: &DataKind| [DataKind::File, DataKind::Output].contains(kind);
    // A boot that lists a database's directory makes it look like plain data too.
    let (plain, databases): (Vec<_>, Vec<_>) = found.into_iter().partition(|file| is_plain(&file.kind));
    let mut kinds = BTreeMap::new();
    for DataFile { kind, path } in databases.into_iter().chain(plain) {
        kinds.entry(path).or_insert(kind);
    }
    let is_database = |path: &Path| kinds.get(path).is_some_and(|kind| !is_plain(kind));
    let is_part = |path: &Path| {
        path.ancestors().skip(1).any(is_database)
            || kinds::owner_of_journal(path).is_some_and(|owner| is_database(&owner))
    };
    let whole = kinds.iter().filter(|(path, _)| !is_part(path));
    whole.map(|(path, kind)| DataFile { kind: *kind, path: path.clone() }).collect()
}

#[cfg(test)]
mod tests;
