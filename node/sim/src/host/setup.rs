//! How an app is set up on a host.

use relupd_core::ids::{AppName, ReleaseName};

#[derive(Clone, Debug)]
pub struct AppSetup {
    pub app: AppName,
    pub release: ReleaseName,
    /// The host's number, because some releases misbehave on one host only.
    pub host: usize,
    pub manager: ServiceManager,
    /// Whether the app's releases have a start script that names a version, as those of relx do.
    pub has_script: bool,
}

/// When the service manager starts the app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceManager {
    /// Only when the daemon requests it.
    OnRequest,
    /// Also at boot and after a crash.
    Restarts,
}
