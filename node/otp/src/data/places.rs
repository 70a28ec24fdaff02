//! Tells the places where an app may keep data from those of its logs, uploads, caches and temporary files.

use crate::root::copies;
use jiff::Timestamp;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A file is disposable if one of these is a word in its path.
const DISPOSABLE: [&str; 15] = [
    "cache", "cached", "caches", "dump", "lock", "log", "logs", "pid", "static", "temp", "tmp", "tzdata",
    "upload", "uploads", "dumps",
];

const OF_THE_SYSTEM: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];

/// relupd keeps its own files under these names in a release root, which may be the working directory.
const OF_RELUPD: [&str; 5] = ["bin", "current", "lib", "releases", "versions"];

#[derive(Clone, Debug)]
pub struct Places {
    /// The VM's working directory.
    pub directory: PathBuf,
    pub root: PathBuf,
    /// The VM's temporary directory.
    pub temporary: PathBuf,
    /// The user that the VM runs as.
    pub uid: u32,
}

impl Places {
    pub(super) fn may_hold_data(&self, path: &Path) -> bool {
        let within = |base: &Path| path.strip_prefix(base).ok().filter(|_| base != Path::new("/"));
        match within(&self.root).or_else(|| within(&self.directory)) {
            Some(below) => !is_of_relupd(below) && !is_disposable(below),
            None => {
                let is_in = |base: &Path| path.starts_with(base);
                !is_in(&self.temporary)
                    && !OF_THE_SYSTEM.iter().map(Path::new).any(is_in)
                    && !is_disposable(path)
            }
        }
    }

    /// Another user's file is configuration, and a hot upgrade updates the copies of a release's files.
    pub(super) fn has_app_written(&self, path: &Path, since: Timestamp) -> bool {
        let Ok(found) = path.metadata() else { return false };
        let is_newer =
            found.modified().ok().and_then(|at| Timestamp::try_from(at).ok()).is_some_and(|at| at > since);
        found.is_file() && is_newer && found.uid() == self.uid && !copies::is_copy(&self.directory, path)
    }
}

/// `below` is relative to the release root or the working directory. An application's `priv` is the app's own.
fn is_of_relupd(below: &Path) -> bool {
    let first = below.iter().next().unwrap_or_default().to_string_lossy();
    let is_in_release = OF_RELUPD.contains(&&*first) && !below.iter().any(|part| part == "priv");
    is_in_release || first.starts_with(".rel") || first.starts_with(".erlang")
}

fn is_disposable(path: &Path) -> bool {
    let text = path.to_string_lossy().to_lowercase();
    text.split(|c: char| !c.is_alphabetic()).any(|word| DISPOSABLE.contains(&word))
}
