//! One of the two releases in a comparison.

use crate::beam::Beam;
use crate::ids::{ApplicationName, ApplicationVersion};
use crate::info::{ReleaseError, ReleaseInfo, content, relup};
use crate::manifest::{EntryKind, Manifest, ManifestEntry};
use crate::relup::Relup;
use crate::terms::Term;
use std::collections::BTreeMap;
use std::io;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// Only the second release has it.
    Added,
    /// Only the first release has it.
    Removed,
    /// Both releases have it, but it differs.
    Changed,
}

/// An application that was added or removed, or whose version changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationChange {
    pub name: ApplicationName,
    pub from: Option<ApplicationVersion>,
    pub to: Option<ApplicationVersion>,
    /// Whether the release starts it rather than just loading it.
    pub is_started: bool,
}

impl ApplicationChange {
    #[must_use]
    pub const fn change(&self) -> ChangeKind {
        match (&self.from, &self.to) {
            (None, _) => ChangeKind::Added,
            (Some(_), None) => ChangeKind::Removed,
            (Some(_), Some(_)) => ChangeKind::Changed,
        }
    }
}

/// One of the two releases, and a way to read its files.
pub struct Side<'m, R> {
    pub(crate) manifest: &'m Manifest,
    read: R,
    pub(crate) info: ReleaseInfo,
    pub(crate) relup: Option<Relup>,
    /// `None` if it cannot be read. A release without a configuration has an empty one.
    pub(crate) configuration: Option<Term>,
}

impl<'m, R: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>> Side<'m, R> {
    /// Reads the files that describe the release. See [`ReleaseInfo::extract`] for `read`.
    pub fn open(manifest: &'m Manifest, mut read: R) -> Result<Self, ReleaseError> {
        let info = ReleaseInfo::extract(manifest, &mut read)?;
        let relup = relup(manifest, &mut read)?;
        let path = manifest.own_path("sys.config");
        let bytes = content(manifest, &path, &mut read)?;
        let is_completed = manifest.entry(&manifest.own_path(TEMPLATE)).is_some();
        let configuration = match bytes {
            Some(bytes) => crate::terms::consult_one(&bytes).ok(),
            None => (!is_completed).then(|| Term::List(Vec::new())),
        };
        Ok(Self { manifest, read, info, relup, configuration })
    }

    pub(crate) fn versions(&self) -> BTreeMap<ApplicationName, ApplicationVersion> {
        self.info.applications.iter().map(|one| (one.name.clone(), one.version.clone())).collect()
    }

    /// A file in the release's own directory, `releases/VSN`.
    pub(crate) fn own_file(&self, name: &str) -> Option<&'m ManifestEntry> {
        self.manifest.entry(&self.manifest.own_path(name))
    }

    pub(crate) fn beam(&mut self, entry: &ManifestEntry) -> Result<Option<Beam>, ReleaseError> {
        let content = (self.read)(entry)
            .map_err(|source| ReleaseError::Content { path: entry.path.to_string(), source })?;
        Ok(Beam::parse(&content).ok())
    }
}

/// Whether both releases have the same file, or neither has it.
pub(crate) fn same(one: Option<&ManifestEntry>, other: Option<&ManifestEntry>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => same_content(one, other),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

/// Whether two entries have the same content. Permissions are ignored.
pub(crate) fn same_content(one: &ManifestEntry, other: &ManifestEntry) -> bool {
    match (&one.kind, &other.kind) {
        (EntryKind::File { digest, .. }, EntryKind::File { digest: other, .. }) => digest == other,
        (one, other) => one == other,
    }
}

/// The relx start script renders `sys.config` from this file.
pub(crate) const TEMPLATE: &str = "sys.config.src";
