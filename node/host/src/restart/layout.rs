//! The paths of an app with `driver = "restart"`.

use crate::driver::pointer;
use crate::driver::removal::{MARKER, marker};
use crate::files::{PathError, directories};
use relupd_core::ids::{AppName, ReleaseVersion};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestartLayout {
    root: PathBuf,
    run: PathBuf,
}

impl RestartLayout {
    /// An app with its release root at `root` and its own directory below `run_directory`.
    pub fn new(root: &Path, run_directory: &Path, app: &AppName) -> Self {
        Self { root: root.to_owned(), run: run_directory.join(app.as_str()) }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The app's own directory for files that must not survive a reboot.
    pub fn run(&self) -> &Path {
        &self.run
    }

    pub(super) fn versions(&self) -> PathBuf {
        self.root.join("versions")
    }

    /// The complete tree of a version. It is added and removed atomically.
    pub fn version(&self, version: &ReleaseVersion) -> PathBuf {
        self.versions().join(version.as_str())
    }

    /// Holds the digest of the version's manifest. It is written before the directory is renamed into place.
    pub(super) fn marker(&self, version: &ReleaseVersion) -> PathBuf {
        self.version(version).join(MARKER)
    }

    pub fn permanent(&self) -> PathBuf {
        self.root.join("permanent")
    }

    pub fn trial(&self) -> PathBuf {
        self.run.join("trial")
    }

    /// Records which process was started as which version.
    pub(super) fn process_record(&self) -> PathBuf {
        self.run.join("life")
    }
}

pub(super) type PointerFile = pointer::PointerFile<ReleaseVersion>;

pub(crate) fn read_pointer(path: &Path) -> io::Result<PointerFile> {
    PointerFile::read(path, |bytes| match String::from_utf8_lossy(bytes).trim_end() {
        "" => Err("it is empty".to_owned()),
        text => text.parse().map_err(|error| format!("{text:?} is not a version: {error}")),
    })
}

/// The directories of incomplete versions.
pub(super) fn debris(layout: &RestartLayout) -> Result<Vec<String>, PathError> {
    let versions = layout.versions();
    let mut found = Vec::new();
    for name in directories(&versions)? {
        let directory = versions.join(&name);
        if marker(&directory)?.is_none() {
            found.push(directory.to_string_lossy().into_owned());
        }
    }
    Ok(found)
}
