//! Compares a tree on disk with a manifest, byte for byte. Read-only.

use crate::ids::Digest;
use crate::manifest::{EntryKind, ManifestEntry, MemberPath, Mode};
use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// One difference between a tree and its manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Relative to the tree's root.
    pub path: PathBuf,
    pub what: DifferenceKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    Missing,
    KindMismatch { expected: &'static str },
    ModeMismatch { expected: Mode, found: u32 },
    SizeMismatch { expected: u64, found: u64 },
    ContentMismatch,
    TargetMismatch { found: PathBuf },
    Unlisted,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.what {
            DifferenceKind::Missing => write!(f, "{path} is missing"),
            DifferenceKind::KindMismatch { expected } => write!(f, "{path} is not {expected}"),
            DifferenceKind::ModeMismatch { expected, found } => {
                write!(f, "{path} has permissions {found:o} instead of {:o}", expected.bits())
            }
            DifferenceKind::SizeMismatch { expected, found } => {
                write!(f, "{path} is {found} bytes instead of {expected}")
            }
            DifferenceKind::ContentMismatch => write!(f, "{path} has different content"),
            DifferenceKind::TargetMismatch { found } => {
                write!(f, "{path} points to {} instead", found.display())
            }
            DifferenceKind::Unlisted => write!(f, "{path} does not belong to the release"),
        }
    }
}

/// The tree could not be read, so it is unknown whether it differs.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
#[error("cannot verify {}", path.display())]
#[diagnostic(help("check permissions and the disk"))]
pub struct VerifyError {
    path: PathBuf,
    source: io::Error,
}

impl VerifyError {
    /// The path that could not be read, and the reason.
    #[must_use]
    pub fn into_parts(self) -> (PathBuf, io::Error) {
        (self.path, self.source)
    }
}

/// Lists the differences between the tree at `root` and `entries`. Unlisted files are only reported inside the
/// `closed` directories; elsewhere they may belong to other releases.
pub fn verify_tree<'m>(
    root: &Path,
    entries: impl IntoIterator<Item = &'m ManifestEntry>,
    closed: &[MemberPath],
) -> Result<Vec<Difference>, VerifyError> {
    let mut tree = Tree { root, differences: Vec::new(), listed: BTreeSet::new() };
    for entry in entries {
        tree.parents(&entry.path)?;
        tree.entry(entry)?;
        tree.listed.insert(entry.path.as_str().into());
    }
    for directory in closed {
        tree.unlisted(Path::new(directory.as_str()))?;
    }
    Ok(tree.differences)
}

struct Tree<'r> {
    root: &'r Path,
    differences: Vec<Difference>,
    /// Paths that the entries list or imply.
    listed: BTreeSet<PathBuf>,
}

impl Tree<'_> {
    fn differ(&mut self, path: impl Into<PathBuf>, what: DifferenceKind) {
        self.differences.push(Difference { path: path.into(), what });
    }

    /// Checks the ancestors of a path. A link in place of one could point into another tree.
    fn parents(&mut self, path: &MemberPath) -> Result<(), VerifyError> {
        for ancestor in path.ancestors() {
            if !self.listed.insert(ancestor.into()) {
                return Ok(());
            }
            if self.metadata(ancestor)?.is_some_and(|found| !found.is_dir()) {
                self.differ(ancestor, DifferenceKind::KindMismatch { expected: "a directory" });
            }
        }
        Ok(())
    }

    fn entry(&mut self, entry: &ManifestEntry) -> Result<(), VerifyError> {
        let path = entry.path.as_str();
        let Some(found) = self.metadata(path)? else {
            self.differ(path, DifferenceKind::Missing);
            return Ok(());
        };
        match &entry.kind {
            EntryKind::Directory if found.is_dir() => {}
            EntryKind::Directory => {
                self.differ(path, DifferenceKind::KindMismatch { expected: "a directory" })
            }
            EntryKind::Symlink { target } if found.is_symlink() => {
                let place = entry.path.below(self.root);
                let points_to = fs::read_link(&place).map_err(|source| failed(&place, source))?;
                if points_to != Path::new(target.as_str()) {
                    self.differ(path, DifferenceKind::TargetMismatch { found: points_to });
                }
            }
            EntryKind::Symlink { .. } => {
                self.differ(path, DifferenceKind::KindMismatch { expected: "a link" })
            }
            EntryKind::File { mode, size, digest } if found.is_file() => {
                self.file(path, &found, (*mode, *size, *digest))?;
            }
            EntryKind::File { .. } => self.differ(path, DifferenceKind::KindMismatch { expected: "a file" }),
        }
        Ok(())
    }

    fn file(
        &mut self,
        path: &str,
        found: &Metadata,
        (mode, size, digest): (Mode, u64, Digest),
    ) -> Result<(), VerifyError> {
        let permissions = found.permissions().mode() & 0o7777;
        if permissions != mode.bits() {
            self.differ(path, DifferenceKind::ModeMismatch { expected: mode, found: permissions });
        }
        if found.len() != size {
            self.differ(path, DifferenceKind::SizeMismatch { expected: size, found: found.len() });
        } else if digest_of(&self.root.join(path))? != digest {
            self.differ(path, DifferenceKind::ContentMismatch);
        }
        Ok(())
    }

    /// Reports unlisted paths. An unlisted directory is reported as a whole, without being read.
    fn unlisted(&mut self, directory: &Path) -> Result<(), VerifyError> {
        let place = self.root.join(directory);
        if !fs::symlink_metadata(&place).is_ok_and(|found| found.is_dir()) {
            return Ok(());
        }
        for child in fs::read_dir(&place).map_err(|source| failed(&place, source))? {
            let child = child.map_err(|source| failed(&place, source))?;
            let path = directory.join(child.file_name());
            let kind = child.file_type().map_err(|source| failed(&child.path(), source))?;
            if !self.listed.contains(&path) {
                self.differ(path, DifferenceKind::Unlisted);
            } else if kind.is_dir() {
                self.unlisted(&path)?;
            }
        }
        Ok(())
    }

    fn metadata(&self, path: &str) -> Result<Option<Metadata>, VerifyError> {
        let place = self.root.join(path);
        match fs::symlink_metadata(&place) {
            Ok(found) => Ok(Some(found)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(source) => Err(failed(&place, source)),
        }
    }
}

fn digest_of(place: &Path) -> Result<Digest, VerifyError> {
    let mut hasher = blake3::Hasher::new();
    let file = File::open(place).map_err(|source| failed(place, source))?;
    hasher.update_reader(file).map_err(|source| failed(place, source))?;
    Ok(hasher.finalize().into())
}

fn failed(place: &Path, source: io::Error) -> VerifyError {
    VerifyError { path: place.to_owned(), source }
}
