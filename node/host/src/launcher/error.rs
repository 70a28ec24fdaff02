//! Why a launcher command failed.

use relupd_core::Message;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use std::io::{self};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Why an app could not be launched, or its configuration could not be rendered.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum LaunchError {
    #[error("{app} is not installed: {path} does not exist")]
    #[diagnostic(help("deploy a release to this node first"))]
    NotInstalled { app: AppName, path: PathBuf },
    /// The app is running, but relupd did not start it.
    #[error("{reason}")]
    #[diagnostic(forward(reason))]
    AlreadyRunning { reason: Message },
    #[error("{app} is stopped on this node")]
    #[diagnostic(help(
        "run `relupctl app start {app}`, or `relupctl node undrain NODE` if the node is drained"
    ))]
    Stopped { app: AppName },
    #[error("{app} has `instances = 1`, and this host lacks the lease")]
    #[diagnostic(help("relupd starts it on the host that gets the lease; see `relupctl status`"))]
    NoLease { app: AppName },
    #[error("{app} runs in slot {current}")]
    #[diagnostic(help("run `relupctl app restart {app}` to restart it"))]
    OtherSlot { app: AppName, current: Slot },
    #[error("cannot listen on {address}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("the app's user may not listen on {address}")]
    #[diagnostic(help("run `relupctl app setup APP --listen {address}` as root"))]
    LowPort { address: SocketAddr },
    #[error("{path} is corrupt: {reason}")]
    #[diagnostic(help("run `relupctl node repair NODE --app {app}`"))]
    Torn { app: AppName, path: PathBuf, reason: String },
    #[error("release {version} is incomplete: {path} is missing")]
    #[diagnostic(help("restore it from its archive, or deploy another version to this node"))]
    Incomplete { version: String, path: PathBuf },
    #[error("{reason}")]
    #[diagnostic(forward(reason))]
    Ask { reason: Message },
    #[error("{reason}")]
    Task { reason: String },
    #[error("{app} needs the secrets {names}, which are not stored on this host")]
    #[diagnostic(help("start relupd to fetch them"))]
    NoSecrets { app: AppName, names: String },
    /// The configuration is invalid in any environment.
    #[error("{reason}")]
    #[diagnostic(forward(reason))]
    Configuration { reason: Message },
    /// The app can boot with this configuration, but a hot upgrade cannot load it.
    #[error("{reason}")]
    OnlyAtBoot { reason: String },
    /// The providers succeeded, but only a boot can use their result.
    #[error("cannot write a fun, pid, port or reference to a file (found in {keys})")]
    NotStorable { keys: String },
    #[error("cannot {what} {path}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

pub fn io_error(what: &'static str, path: &Path, source: io::Error) -> LaunchError {
    LaunchError::Io { what, path: path.to_owned(), source }
}
