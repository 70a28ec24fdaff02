//! The manifest: every file of a release, with its path, permissions, length and digest. The manifest's own
//! digest identifies the release, so there is exactly one encoding: lines of text, sorted by path. Paths
//! contain no control characters, so tabs and newlines are always separators.
//!
//! ```text
//! relupd manifest 1
//! name shop
//! version 0.2.0
//! file 755 35985 <digest> bin/shop
//! link bin/start<TAB>shop
//! directory log
//! ```
//!
//! A [`Manifest`] is always valid: its paths are unique and stay within the release, no entry is under a
//! file or a link, and sizes are limited.

mod delta;
mod label;
mod path;

pub use path::{InvalidLinkTarget, InvalidMemberPath, LinkTarget, MemberPath};

use crate::ids::{Digest, InvalidDigest, InvalidReleaseText, ReleaseName, ReleaseVersion};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::str::FromStr;

/// Real releases have hundreds to thousands of files.
pub const MAX_ENTRIES: usize = 100_000;

/// The size limit for an unpacked release, in bytes. Real ones are 20 to 500 MB.
pub const MAX_TOTAL_SIZE: u64 = 8 << 30;

/// The largest file that a push can upload, in bytes. The daemon holds it in memory until it is complete.
pub const MAX_PUSHED_FILE: u64 = 256 << 20;

/// Where `mix release` puts the cookie.
pub const COOKIE: &str = "releases/COOKIE";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    name: ReleaseName,
    version: ReleaseVersion,
    /// Sorted by path.
    entries: Vec<ManifestEntry>,
}

impl Manifest {
    /// Creates a manifest from entries in any order.
    pub fn new(
        name: ReleaseName,
        version: ReleaseVersion,
        entries: Vec<ManifestEntry>,
    ) -> Result<Self, ManifestError> {
        if entries.len() > MAX_ENTRIES {
            return Err(ManifestError::TooManyEntries { limit: MAX_ENTRIES });
        }
        let sizes = entries.iter().map(ManifestEntry::size);
        if sizes.fold(0, u64::saturating_add) > MAX_TOTAL_SIZE {
            return Err(ManifestError::TooLarge { limit: MAX_TOTAL_SIZE });
        }
        let manifest = Self { entries: in_order(entries)?, name, version };
        let rel_file = manifest.rel_path();
        match manifest.entry(&rel_file).map(|entry| &entry.kind) {
            Some(EntryKind::File { .. }) => Ok(manifest),
            Some(EntryKind::Symlink { .. } | EntryKind::Directory) | None => {
                Err(ManifestError::NoRelFile { path: rel_file })
            }
        }
    }

    #[must_use]
    pub const fn name(&self) -> &ReleaseName {
        &self.name
    }

    #[must_use]
    pub const fn version(&self) -> &ReleaseVersion {
        &self.version
    }

    /// Sorted by path.
    #[must_use]
    pub fn entries(&self) -> &[ManifestEntry] {
        &self.entries
    }

    #[must_use]
    pub fn entry(&self, path: &str) -> Option<&ManifestEntry> {
        let index = self.entries.binary_search_by(|entry| entry.path.as_str().cmp(path)).ok()?;
        self.entries.get(index)
    }

    /// The entries at `directory` and below it.
    pub fn within<'m>(&'m self, directory: &'m MemberPath) -> impl Iterator<Item = &'m ManifestEntry> {
        self.entries.iter().filter(move |entry| entry.path.is_within(directory))
    }

    /// The entries whose path starts with `prefix`, each with the rest of its path.
    pub fn below<'m>(&'m self, prefix: &str) -> impl Iterator<Item = (&'m str, &'m ManifestEntry)> {
        let first = self.entries.partition_point(|entry| entry.path.as_str() < prefix);
        let rest = move |entry: &'m ManifestEntry| Some((entry.path.as_str().strip_prefix(prefix)?, entry));
        self.entries[first..].iter().map_while(rest)
    }

    /// The distinct contents of the files, with their lengths.
    #[must_use]
    pub fn contents(&self) -> BTreeMap<Digest, u64> {
        let files = self.entries.iter().filter_map(|entry| match &entry.kind {
            EntryKind::File { mode: _, size, digest } => Some((*digest, *size)),
            EntryKind::Symlink { .. } | EntryKind::Directory => None,
        });
        files.collect()
    }

    /// The total size of all files.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.entries.iter().map(ManifestEntry::size).sum()
    }

    #[must_use]
    pub fn file_count(&self) -> usize {
        self.entries.iter().filter(|entry| matches!(entry.kind, EntryKind::File { .. })).count()
    }

    /// The digest of the canonical encoding, which identifies the release.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&self.to_bytes())
    }

    /// The path of a file in the release's own directory, `releases/VSN`.
    #[must_use]
    pub fn own_path(&self, file: &str) -> String {
        format!("releases/{}/{file}", self.built_as())
    }

    #[must_use]
    pub fn rel_path(&self) -> String {
        self.own_path(&format!("{}.rel", self.name))
    }
}

impl ManifestEntry {
    /// The length of a file; 0 for anything else.
    #[must_use]
    pub const fn size(&self) -> u64 {
        match self.kind {
            EntryKind::File { mode: _, size, digest: _ } => size,
            EntryKind::Symlink { .. } | EntryKind::Directory => 0,
        }
    }
}

/// Sorts the entries, and drops directories that other entries imply.
fn in_order(mut entries: Vec<ManifestEntry>) -> Result<Vec<ManifestEntry>, ManifestError> {
    entries.sort_by(|one, other| one.path.cmp(&other.path));
    // An archive may list the same directory several times.
    entries.dedup_by(|one, other| one.kind == EntryKind::Directory && one == other);
    if let Some([twice, _]) = entries.windows(2).find(|pair| pair[0].path == pair[1].path) {
        return Err(ManifestError::Duplicate { path: twice.path.clone() });
    }
    let mut is_implied = vec![false; entries.len()];
    // A deploy parses each manifest many times, and thousands of files share a few directories.
    for siblings in
        entries.chunk_by(|one, other| one.path.ancestors().next() == other.path.ancestors().next())
    {
        let path = &siblings[0].path;
        for ancestor in path.ancestors() {
            let Ok(index) = entries.binary_search_by(|entry| entry.path.as_str().cmp(ancestor)) else {
                continue;
            };
            if entries[index].kind != EntryKind::Directory {
                let parent = entries[index].path.clone();
                return Err(ManifestError::BelowNonDirectory { path: path.clone(), parent });
            }
            is_implied[index] = true;
        }
    }
    Ok(entries
        .into_iter()
        .zip(is_implied)
        .filter(|(_, is_implied)| !is_implied)
        .map(|(entry, _)| entry)
        .collect())
}

const FORMAT: &str = "relupd manifest 1";

impl Manifest {
    /// The canonical encoding.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_text().into_bytes()
    }

    fn to_text(&self) -> String {
        let mut text = format!("{FORMAT}\nname {}\nversion {}\n", self.name, self.version);
        for entry in &self.entries {
            let path = &entry.path;
            // Writing to a String cannot fail.
            let _ = match &entry.kind {
                EntryKind::File { mode, size, digest } => {
                    writeln!(text, "file {:o} {size} {digest} {path}", mode.bits())
                }
                EntryKind::Symlink { target } => writeln!(text, "link {path}\t{target}"),
                EntryKind::Directory => writeln!(text, "directory {path}"),
            };
        }
        text
    }

    /// Parses a manifest from an untrusted source. Accepts only the canonical encoding of a valid manifest.
    pub fn parse(bytes: &[u8]) -> Result<Self, ManifestError> {
        let text = std::str::from_utf8(bytes).map_err(|_| ManifestError::Format)?;
        let mut lines = text.lines().zip(1..);
        if lines.next().map(|(line, _)| line) != Some(FORMAT) {
            return Err(ManifestError::Format);
        }
        let name = header(lines.next(), "name ")?;
        let version = header(lines.next(), "version ")?;
        let mut entries = Vec::new();
        for (line, number) in lines {
            if entries.len() == MAX_ENTRIES {
                return Err(ManifestError::TooManyEntries { limit: MAX_ENTRIES });
            }
            entries.push(entry(line, number)?);
        }
        let manifest = Self::new(name, version, entries)?;
        if manifest.to_bytes() == bytes { Ok(manifest) } else { Err(ManifestError::NotCanonical) }
    }
}

fn header<T>(line: Option<(&str, usize)>, key: &str) -> Result<T, ManifestError>
where
    T: FromStr<Err = InvalidReleaseText>,
{
    let (line, number) = line.ok_or(ManifestError::Format)?;
    let value = line.strip_prefix(key).ok_or(ManifestError::Line { line: number })?;
    value.parse().map_err(|source| ManifestError::Text { line: number, source })
}

fn entry(text: &str, line: usize) -> Result<ManifestEntry, ManifestError> {
    let malformed = || ManifestError::Line { line };
    let path = |text: &str| text.parse().map_err(|source| ManifestError::Path { line, source });
    let (kind, rest) = text.split_once(' ').ok_or_else(malformed)?;
    match kind {
        "file" => {
            let mut fields = rest.splitn(4, ' ');
            let mut field = || fields.next().ok_or_else(malformed);
            let mode = u32::from_str_radix(field()?, 8).map_err(|_| malformed())?;
            let size = field()?.parse().map_err(|_| malformed())?;
            let digest = field()?.parse().map_err(|source| ManifestError::Digest { line, source })?;
            let path = path(field()?)?;
            Ok(ManifestEntry { path, kind: EntryKind::File { mode: Mode::from_bits(mode), size, digest } })
        }
        "link" => {
            let (link, target) = rest.split_once('\t').ok_or_else(malformed)?;
            let path = path(link)?;
            let target =
                LinkTarget::new(&path, target).map_err(|source| ManifestError::Link { line, source })?;
            Ok(ManifestEntry { path, kind: EntryKind::Symlink { target } })
        }
        "directory" => Ok(ManifestEntry { path: path(rest)?, kind: EntryKind::Directory }),
        _ => Err(malformed()),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestEntry {
    pub path: MemberPath,
    pub kind: EntryKind,
}

/// Only empty directories are listed; the others are implied by their contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryKind {
    File { mode: Mode, size: u64, digest: Digest },
    Symlink { target: LinkTarget },
    Directory,
}

/// The permissions of a file. Setuid, setgid and sticky bits are dropped, and only the owner may write, because the
/// app's user only reads a release. Read permissions stay as they were built, since a release may contain secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mode(u16);

impl Mode {
    const ALLOWED: u32 = 0o755;

    /// Keeps the permissions that a release may have.
    #[must_use]
    pub const fn from_bits(bits: u32) -> Self {
        // The mask leaves nine bits at most.
        Self((bits & Self::ALLOWED) as u16)
    }

    #[must_use]
    pub const fn bits(self) -> u32 {
        self.0 as u32
    }

    /// Whether the owner may execute the file.
    #[must_use]
    pub const fn is_executable(self) -> bool {
        self.0 & 0o100 != 0
    }
}

/// The manifest is invalid. None of its content is used.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum ManifestError {
    #[error("not a relupd manifest, or its format is too new")]
    #[diagnostic(help("upgrade relupd on this host"))]
    Format,
    #[error("cannot parse line {line} of the manifest")]
    #[diagnostic(help("fetch it again from another node"))]
    Line { line: usize },
    #[error("line {line} of the manifest has an invalid name or version")]
    Text { line: usize, source: InvalidReleaseText },
    #[error("line {line} of the manifest has an invalid path")]
    Path { line: usize, source: InvalidMemberPath },
    #[error("line {line} of the manifest has an unsafe link")]
    Link { line: usize, source: InvalidLinkTarget },
    #[error("line {line} of the manifest has an invalid digest")]
    Digest { line: usize, source: InvalidDigest },
    #[error("the manifest is not in canonical form")]
    #[diagnostic(help("fetch it again from another node"))]
    NotCanonical,
    #[error("the manifest has more than {limit} entries")]
    TooManyEntries { limit: usize },
    #[error("the release is larger than {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("{path} appears twice")]
    Duplicate { path: MemberPath },
    #[error("{path} is under {parent}, which is not a directory")]
    BelowNonDirectory { path: MemberPath, parent: MemberPath },
    #[error("{path} is missing, so this is not a release")]
    NoRelFile { path: String },
}
