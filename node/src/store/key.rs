//! The names of the store's files, and its errors.

use relupd_core::ids::Digest;
use relupd_release::manifest::ManifestError;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Identifies a file in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StoreKey {
    /// The manifest of a release.
    Manifest(Digest),
    /// The content of a release's file.
    Blob(Digest),
}

impl StoreKey {
    /// The digest that the content must have.
    #[must_use]
    pub const fn digest(self) -> Digest {
        match self {
            Self::Manifest(digest) | Self::Blob(digest) => digest,
        }
    }
}

impl fmt::Display for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest(digest) => write!(f, "manifest {}", digest.short()),
            Self::Blob(digest) => write!(f, "blob {}", digest.short()),
        }
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum StoreError {
    #[error("not enough space for {needed} bytes in {path}")]
    #[diagnostic(help("free disk space there, then try again"))]
    NoSpace { path: PathBuf, needed: u64 },
    /// The received content is not what was announced. None of it was stored.
    #[error("{wanted} was corrupted or truncated in transit: received {found}")]
    #[diagnostic(help("send it again"))]
    Mismatch { wanted: StoreKey, found: WrongContent },
    #[error("{0} is not in the store")]
    #[diagnostic(help("fetch the release from a peer, or push it again"))]
    Missing(StoreKey),
    /// The file on disk has changed since it was written. It was removed.
    #[error("{wanted} at {path} was corrupt and has been removed")]
    #[diagnostic(help("fetch it again, and check the disk"))]
    Corrupted { wanted: StoreKey, path: PathBuf },
    /// The content has the right digest, but is not a manifest.
    #[error("{wanted} is not valid")]
    #[diagnostic(forward(source))]
    InvalidManifest {
        wanted: StoreKey,
        #[source]
        source: ManifestError,
    },
    #[error("cannot {what} {path}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// How received content differs from what was announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongContent {
    Digest(Digest),
    MoreThan { announced: u64 },
    Only { bytes: u64, announced: u64 },
}

impl fmt::Display for WrongContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest(digest) => write!(f, "different content ({})", digest.short()),
            Self::MoreThan { announced } => write!(f, "more than the announced {announced} bytes"),
            Self::Only { bytes, announced } => write!(f, "only {bytes} of the announced {announced} bytes"),
        }
    }
}

impl StoreError {
    /// Converts an I/O error on `path`. `needed` is the size of the attempted write.
    pub(crate) fn io(what: &'static str, path: &Path, needed: u64) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { path, needed },
            _ => Self::Io { what, path, source },
        }
    }
}
