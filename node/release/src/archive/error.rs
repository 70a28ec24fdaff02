//! Archive errors and size limits.

use crate::fit::UnbootableRelease;
use crate::info::ReleaseError;
use crate::manifest::{InvalidMemberPath, MAX_ENTRIES, MAX_TOTAL_SIZE, ManifestError};
use std::io;

/// The archive is not an acceptable release. None of its content is used.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ArchiveError {
    #[error("the archive is {found}")]
    #[diagnostic(help("run `{command}`"))]
    UnsupportedCompression { found: &'static str, command: &'static str },
    #[error("zip files do not preserve permissions")]
    #[diagnostic(help("archive the release with tar on the build host"))]
    Zip,
    #[error("not a gzip file")]
    #[diagnostic(help("push the .tar.gz created by `rebar3 tar` or `mix release`"))]
    NotGzip,
    #[error("the archive was compressed twice, perhaps by a browser or web server")]
    #[diagnostic(help("run `zcat FILE >RELEASE.tar.gz`"))]
    CompressedTwice,
    #[error("the archive is truncated")]
    #[diagnostic(help("copy it again or rebuild it"))]
    Truncated,
    #[error("the archive is corrupt ({detail})")]
    #[diagnostic(help("copy it again or rebuild it"))]
    Damaged { detail: String },
    #[error("cannot read the archive")]
    Read(#[source] io::Error),
    #[error("the archive has more than {limit} members")]
    #[diagnostic(help("remove unneeded files from the release"))]
    TooManyMembers { limit: usize },
    #[error("{member} is {size} bytes, over the limit of {limit}")]
    #[diagnostic(help("ship it outside the release"))]
    MemberTooLarge { member: String, size: u64, limit: u64 },
    #[error("the archive unpacks to more than {limit} bytes")]
    #[diagnostic(help("ship large data outside the release"))]
    TooLarge { limit: u64 },
    #[error("the archive unpacks to more than {ratio} times its size, which indicates a decompression bomb")]
    #[diagnostic(help("discard it and rebuild the release from source"))]
    Bomb { ratio: u64 },
    #[error("the name of member {member:?} is not UTF-8")]
    #[diagnostic(help("rename it and rebuild the release"))]
    NameNotUtf8 { member: String },
    #[error("member {member:?} cannot be unpacked safely")]
    #[diagnostic(help("discard the archive and rebuild it"))]
    UnsafeName { member: String, source: InvalidMemberPath },
    #[error("member {member} appears twice with different content")]
    #[diagnostic(help("rebuild in a clean directory"))]
    Duplicate { member: String },
    #[error("{member} is under {parent}, which is not a directory")]
    #[diagnostic(help("rebuild in a clean directory"))]
    BelowNonDirectory { member: String, parent: String },
    #[error("{member} links to {target:?}, which may be outside the release")]
    #[diagnostic(help("replace the link with its target"))]
    UnsafeLink { member: String, target: String },
    #[error("{member} is a hard link to {target:?}, which is not an earlier file in the archive")]
    #[diagnostic(help("rebuild it"))]
    HardLink { member: String, target: String },
    #[error("{member} is {kind}, but only files, directories and links are allowed")]
    #[diagnostic(help("remove it"))]
    Special { member: String, kind: &'static str },
    #[error("{member} has the setuid or setgid bit set (mode {mode:o})")]
    #[diagnostic(help("clear it with `chmod ug-s`"))]
    Privileged { member: String, mode: u32 },
    #[error("not a release: the archive has no releases/VERSION/NAME.rel at its top level")]
    #[diagnostic(help(
        "push the archive created by `rebar3 tar`, not one of the source or a parent directory"
    ))]
    NotARelease,
    #[error("the release is inside {directory:?} in the archive")]
    #[diagnostic(help("unpack it and push that directory"))]
    InDirectory { directory: String },
    #[error("the archive contains several releases ({})", .candidates.join(", "))]
    #[diagnostic(help("push each in its own archive"))]
    SeveralReleases { candidates: Vec<String> },
    #[error("the release in the archive is not usable")]
    #[diagnostic(forward(0))]
    Release(#[source] ReleaseError),
    #[error("the release in the archive cannot start on any host")]
    #[diagnostic(help("fix it and rebuild"))]
    Unfit(#[source] UnbootableRelease),
    #[error("the files in the archive are not a valid release")]
    #[diagnostic(forward(0))]
    Manifest(#[source] ManifestError),
    #[error("cannot store {member}")]
    #[diagnostic(help("free disk space or check permissions, then push again"))]
    Sink { member: String, source: io::Error },
}

impl From<ManifestError> for ArchiveError {
    fn from(error: ManifestError) -> Self {
        match error {
            ManifestError::Duplicate { path } => Self::Duplicate { member: path.to_string() },
            ManifestError::BelowNonDirectory { path, parent } => {
                Self::BelowNonDirectory { member: path.to_string(), parent: parent.to_string() }
            }
            ManifestError::TooManyEntries { limit } => Self::TooManyMembers { limit },
            ManifestError::TooLarge { limit } => Self::TooLarge { limit },
            ManifestError::NoRelFile { path: _ } => Self::NotARelease,
            error @ (ManifestError::Format
            | ManifestError::Line { .. }
            | ManifestError::Text { .. }
            | ManifestError::Path { .. }
            | ManifestError::Link { .. }
            | ManifestError::Digest { .. }
            | ManifestError::NotCanonical) => Self::Manifest(error),
        }
    }
}

/// Limits for an archive. The defaults are far above any real release, and far below what would harm a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of members, directories included.
    pub members: usize,
    /// Bytes per file.
    pub member_size: u64,
    /// The total unpacked size in bytes.
    pub total_size: u64,
    /// The compression ratio, enforced once [`Limits::ratio_from`] bytes are unpacked. Releases reach 3 to 5, text
    /// 20, and a bomb of zeros 1000.
    pub ratio: u64,
    /// In bytes. Smaller archives are exempt because they may legitimately contain a file of zeros.
    pub ratio_from: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            members: MAX_ENTRIES,
            member_size: 2 << 30,
            total_size: MAX_TOTAL_SIZE,
            ratio: 100,
            ratio_from: 64 << 20,
        }
    }
}
