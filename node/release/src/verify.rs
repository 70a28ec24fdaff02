//! Compares a tree on disk with a manifest, byte for byte. Read-only.

use crate::ids::Digest;
use crate::manifest::{EntryKind, ManifestEntry, MemberPath, Mode};
use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

const CHUNK: usize = 64 * 1024;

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

/// Lists the differences between the tree at `root` and `entries`. Other files are ignored, because they may belong to
/// other releases or to the app.
pub fn verify_tree<'m>(
    root: &Path,
    entries: impl IntoIterator<Item = &'m ManifestEntry>,
) -> Result<Vec<Difference>, VerifyError> {
    let mut tree =
        Tree { root, differences: Vec::new(), directories: BTreeSet::new(), chunk: vec![0; CHUNK] };
    for entry in entries {
        tree.parents(&entry.path)?;
        tree.entry(entry)?;
    }
    Ok(tree.differences)
}

struct Tree<'t> {
    root: &'t Path,
    differences: Vec<Difference>,
    /// Those that have been checked.
    directories: BTreeSet<&'t str>,
    chunk: Vec<u8>,
}

impl<'t> Tree<'t> {
    fn differ(&mut self, path: impl Into<PathBuf>, what: DifferenceKind) {
        self.differences.push(Difference { path: path.into(), what });
    }

    /// Checks the ancestors of a path. A link in place of one could point into another tree.
    fn parents(&mut self, path: &'t MemberPath) -> Result<(), VerifyError> {
        for ancestor in path.ancestors() {
            if !self.directories.insert(ancestor) {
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
        } else if self.digest_of(path)? != digest {
            self.differ(path, DifferenceKind::ContentMismatch);
        }
        Ok(())
    }

    fn digest_of(&mut self, path: &str) -> Result<Digest, VerifyError> {
        let (place, mut hasher) = (self.root.join(path), blake3::Hasher::new());
        let mut file = File::open(&place).map_err(|source| failed(&place, source))?;
        loop {
            match file.read(&mut self.chunk).map_err(|source| failed(&place, source))? {
                0 => return Ok(hasher.finalize().into()),
                length => hasher.update(&self.chunk[..length]),
            };
        }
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

fn failed(place: &Path, source: io::Error) -> VerifyError {
    VerifyError { path: place.to_owned(), source }
}
