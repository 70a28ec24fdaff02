//! Why a launcher command failed.

use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use std::io::{self};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Why an app could not be launched, or its configuration not be completed.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("{app} is not installed: there is no {path}; roll a release out to this node first")]
    NotInstalled { app: AppName, path: PathBuf },
    /// Without relupd.
    #[error("{reason}")]
    RunsAlready { reason: String },
    #[error(
        "{app} is stopped here; `relupctl app start {app}` starts it, or `relupctl node undrain` if this host is drained"
    )]
    Stopped { app: AppName },
    #[error(
        "{app} runs as its life {current} now; `relupctl app restart {app}` restarts it, whichever life it is"
    )]
    OtherSlot { app: AppName, current: Slot },
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(
        "the app's user may not listen on {address}; as root, add `--listen {address}` to `relupctl app setup`"
    )]
    LowPort { address: SocketAddr },
    #[error(
        "{path} does not name a version: {reason}; run `relupctl node repair NODE --app {app}` to restore it"
    )]
    Torn { app: AppName, path: PathBuf, reason: String },
    #[error(
        "{path} is missing: release {version} is not complete; restore it from its archive, or roll another version out to this node"
    )]
    Incomplete { version: String, path: PathBuf },
    #[error("{reason}")]
    Ask { reason: String },
    #[error("{reason}")]
    Task { reason: String },
    #[error(
        "{app} needs the secrets {names}, and this host has not kept them: start relupd, which brings them"
    )]
    NoSecrets { app: AppName, names: String },
    /// The configuration is wrong, whatever the environment.
    #[error("{reason}")]
    Configuration { reason: String },
    /// The app can boot with this configuration, but a hot upgrade cannot load it.
    #[error("{reason}")]
    OnlyAtBoot { reason: String },
    #[error("cannot {what} {path}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

pub fn io_error(what: &'static str, path: &Path, source: io::Error) -> LaunchError {
    LaunchError::Io { what, path: path.to_owned(), source }
}
