//! The files that determine which version boots.

use crate::files::read_optional;
use crate::launcher::error::{LaunchError, io_error};
use relupd_core::ids::AppName;
use relupd_core::{AnyError, chain};

use std::io::{self};
use std::path::{Path, PathBuf};

/// The permanent version is running, but an interrupted step left a trial file that the next start would follow.
pub const LEFTOVER_TRIAL: &str = "the permanent version runs, but a trial file is left";

/// A file that names a version: the permanent pointer, or the trial file, which takes precedence until a reboot removes
/// it. A torn pointer is not the same as an absent one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PointerFile<T> {
    Absent,
    Points(T),
    Torn { reason: String },
}

impl<T> PointerFile<T> {
    pub fn read<E: Into<AnyError>>(
        path: &Path,
        parse: impl FnOnce(&[u8]) -> Result<T, E>,
    ) -> io::Result<Self> {
        match read_optional(path)? {
            None => Ok(Self::Absent),
            Some(bytes) => Ok(match parse(&bytes) {
                Ok(target) => Self::Points(target),
                Err(error) => Self::Torn { reason: chain(&*error.into()) },
            }),
        }
    }

    pub fn target(&self) -> Option<&T> {
        match self {
            Self::Points(target) => Some(target),
            Self::Absent | Self::Torn { .. } => None,
        }
    }
}

/// Chooses the trial version, or else the permanent one. Each pointer is passed with its path. A torn trial file is
/// ignored, because the permanent version can always boot.
pub fn choose_version<T>(
    app: &AppName,
    [trial, permanent]: [(PathBuf, io::Result<PointerFile<T>>); 2],
) -> Result<T, LaunchError> {
    let found = |(path, read): (PathBuf, io::Result<_>)| match read {
        Ok(pointer) => Ok((path, pointer)),
        Err(source) => Err(io_error("read", &path, source)),
    };
    if let (_, PointerFile::Points(target)) = found(trial)? {
        return Ok(target);
    }
    match found(permanent)? {
        (_, PointerFile::Points(target)) => Ok(target),
        (path, PointerFile::Absent) => Err(LaunchError::NotInstalled { app: app.clone(), path }),
        (path, PointerFile::Torn { reason }) => Err(LaunchError::Torn { app: app.clone(), path, reason }),
    }
}
