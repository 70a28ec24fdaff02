//! The settings that an app's driver is opened with.

use crate::relup::comparisons::Comparisons;
use relupd_core::ids::{AppName, ReleaseName};
use relupd_core::spec::HotPolicy;
use relupd_host::driver::hooks::AppHooks;
use relupd_host::driver::start::AppUser;
use relupd_host::service::Launch;
use relupd_host::settings::host_variables::HostVariables;
use relupd_host::traffic::AppProxy;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct ErlangSettings {
    pub app: AppName,
    /// The name in the `.rel` files of its releases.
    pub release: ReleaseName,
    /// The release root, absolute.
    pub root: PathBuf,
    /// Absolute. The app gets a subdirectory here for the link's socket and the trial file.
    pub run_directory: PathBuf,
    /// The relupd executable, which provides the `launch` command.
    pub relupd: PathBuf,
    pub environment: BTreeMap<String, String>,
    /// The user that the app runs as, if different from the daemon's.
    pub user: Option<AppUser>,
    /// How long the app may take to stop before it is killed.
    pub stop_grace: Duration,
    pub timeouts: Timeouts,
    /// The app's working directory, the same for all its versions.
    pub home: PathBuf,
    /// The paths that the app writes within its release (`[paths] writable`).
    pub writable: BTreeSet<String>,
    /// The hardening that programs and NIFs must have (`upgrade.require_hardening`).
    pub required_hardening: BTreeSet<String>,
    /// Whether a hot upgrade may leave new children unstarted until the next restart (`relup-children = "warn"`).
    pub may_leave_children: bool,
    pub hot: HotPolicy,
    /// `None` if the driver runs without a cluster, and therefore cannot compare releases.
    pub comparisons: Option<Arc<dyn Comparisons>>,
    /// The app's host variables; `None` if systemd adds them.
    pub variables: Option<HostVariables>,
    pub hooks: Option<Arc<AppHooks>>,
    /// `None` if the driver runs without a cluster.
    pub proxy: Option<Arc<dyn AppProxy>>,
}

impl ErlangSettings {
    /// The user that jobs run as, if different from the daemon's.
    pub(crate) fn jobs_user(&self) -> Option<(u32, u32)> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        self.user.as_ref().map(|user| (user.uid, user.gid))
    }

    pub fn launch(&self) -> Launch {
        let launch = Launch::of(&self.app, &self.relupd, &self.root, &self.run_directory);
        let user = self.user.as_ref().map(|user| user.name.clone());
        Launch { environment: self.environment.clone(), user, ..launch }
    }
}

/// How long the driver waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// For a started VM to boot and connect to the link.
    pub start: Duration,
    /// For each process to suspend, and to migrate its state. If a migration takes longer, OTP restarts the VM.
    pub code_change: Duration,
    /// For each process to respond before an installation starts, if `max_suspend` is set.
    pub suspend: Option<Duration>,
    /// For a suspended process to be resumed, if `max_suspend` is set. After that relupd kills the VM.
    pub abandon: Option<Duration>,
    /// For a whole installation.
    pub install: Duration,
    /// For the last process to leave old code, in one attempt to drain.
    pub drain: Duration,
    /// For the last process to leave old code before a relup down, which kills any that remain.
    pub rollback: Duration,
    /// For a supervised process to answer a system message.
    pub answer: Duration,
    /// For all requests of one observation together, so that a hung VM is detected in time. The release handler does
    /// not respond during an installation.
    pub observe: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            start: Duration::from_secs(60),
            code_change: Duration::from_secs(30),
            suspend: None,
            abandon: None,
            install: Duration::from_secs(300),
            drain: Duration::from_secs(1),
            rollback: Duration::from_secs(30),
            answer: Duration::from_secs(5),
            observe: Duration::from_secs(20),
        }
    }
}
