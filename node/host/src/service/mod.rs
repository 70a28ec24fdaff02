//! Starts and stops the processes of apps: through systemd over D-Bus, or as plain child processes of the
//! daemon. Either way an app outlives the daemon.

pub mod child;
pub mod exits;
pub mod foreign;
pub mod job;
pub mod logs;
pub mod output;
pub mod process;
pub mod programs;
pub mod slots;
pub mod systemd;
pub mod user;

pub use relupd_core::driver::ServiceError;

use crate::redact::Redactor;
use async_trait::async_trait;
use exits::Exits;
use job::{Job, JobError};
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::spec::ServiceKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Without a locale, a VM reads and writes Latin-1, and Elixir double-encodes all other characters.
pub(crate) const LOCALE: (&str, &str) = ("LANG", "C.UTF-8");

/// The parent of the state directories that systemd creates for apps: `StateDirectory=relupd-app/APP`.
pub const STATE_DIRECTORIES: &str = "/var/lib/relupd-app";

/// The working directory of an app with this release root.
pub fn home(service: &ServiceKind, app: &AppName, root: &Path) -> PathBuf {
    match service {
        ServiceKind::Child => root.to_owned(),
        ServiceKind::Systemd { .. } => Path::new(STATE_DIRECTORIES).join(app.as_str()),
    }
}

/// The settings to start an app with, resolved from its spec for this node. The environment may contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The name of the app.
    pub instance: String,
    /// An absolute path.
    pub program: PathBuf,
    /// Must not contain secrets, because every user on the host can read them.
    pub arguments: Vec<String>,
    /// The whole environment: nothing is inherited from the daemon.
    pub environment: BTreeMap<String, String>,
    pub directory: PathBuf,
    /// The app's user, if that is not the daemon's own.
    pub user: Option<String>,
}

impl Launch {
    /// `relupd launch` for this app, with an empty environment and as the daemon's user.
    #[must_use]
    pub fn of(app: &AppName, relupd: &Path, root: &Path, run: &Path) -> Self {
        let (root_text, run_text) = (root.to_string_lossy(), run.to_string_lossy());
        let arguments = ["launch", app.as_str(), "--root", &root_text, "--run-directory", &run_text];
        Self {
            instance: app.to_string(),
            program: relupd.to_owned(),
            arguments: arguments.map(str::to_owned).into(),
            environment: BTreeMap::new(),
            directory: root.to_owned(),
            user: None,
        }
    }
}

/// The settings of the version that ran before another one was tried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousLaunch {
    pub version: ReleaseVersion,
    /// The settings that it was started with.
    pub launch: Launch,
    /// The spec's settings when the other version was tried. Only 0.6.0 uses them, but it cannot read a record without them.
    pub instead_of: Launch,
    /// This host's address when the previous version was started, and when the other one was tried.
    #[serde(default)]
    pub addresses: Option<(IpAddr, IpAddr)>,
}

/// An instance's state, as reported by the service manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceState {
    /// No main process is running.
    Stopped,
    /// The main process. The start time (clock ticks since boot, field 22 of /proc/PID/stat) distinguishes it
    /// from a later process with the same pid.
    Running { pid: u32, start_time: u64 },
}

/// Starts and stops apps.
#[async_trait]
pub trait Service: Send + Sync {
    /// Starts the instance, unless it is already running.
    async fn start(&self, launch: &Launch) -> Result<(), ServiceError>;

    /// Sends SIGTERM to the instance, waits for `grace`, then kills it and every process that it started.
    async fn stop(&self, instance: &str, grace: Duration) -> Result<(), ServiceError>;

    /// Where this service records how the app's processes end.
    fn exits(&self) -> Exits {
        Exits::default()
    }

    /// Records the exits of an instance's processes that are not children of this daemon, while there can be any.
    async fn watch_exits(&self, _instance: &str) {}

    /// Saves the settings that `version` runs with, before another version is tried with `planned`. systemd has nothing
    /// to save, because a spec never changes the unit.
    async fn save_previous(&self, _version: &ReleaseVersion, _planned: &Launch) -> Result<(), ServiceError> {
        Ok(())
    }

    /// Saves the settings of an app that relupd did not start, for a rollback.
    async fn save_found(&self, _found: PreviousLaunch) -> Result<(), ServiceError> {
        Ok(())
    }

    /// The most recently saved settings.
    async fn previous(&self, _instance: &str) -> Result<Option<PreviousLaunch>, ServiceError> {
        Ok(None)
    }

    /// The settings that the instance was last started with, if the service manager knows them.
    async fn last_launch(&self, _instance: &str) -> Result<Option<Launch>, ServiceError> {
        Ok(None)
    }

    /// Deletes the saved settings once the other version is permanent.
    async fn forget_previous(&self, _instance: &str) -> Result<(), ServiceError> {
        Ok(())
    }

    /// Deletes the settings that the stopped instance was last started with, which include its secrets.
    async fn forget_launch(&self, _instance: &str) -> Result<(), ServiceError> {
        Ok(())
    }

    /// This host's address when the instance was started. `None` if it is unchanged or not in the settings.
    async fn former_address(&self, _instance: &str) -> Result<Option<IpAddr>, ServiceError> {
        Ok(None)
    }

    /// The user that the instance was last started as, if known. `Some(None)` is the daemon's own user.
    fn user(&self, _instance: &str) -> Option<Option<String>> {
        None
    }

    /// The variables that the service manager itself sets for the app.
    async fn own_variables(&self) -> Result<BTreeMap<String, String>, ServiceError> {
        Ok(BTreeMap::new())
    }

    /// Whether an instance that is started as `user` gets `CAP_NET_BIND_SERVICE`. `None` is the daemon's own user.
    async fn may_use_low_ports(&self, user: Option<&str>) -> Result<bool, ServiceError> {
        // A child process loses the daemon's capabilities when it switches to another user.
        Ok(user::to_switch_to(user).is_ok_and(|other| other.is_none()) && process::passes_on_low_ports())
    }

    /// Runs a job for the app and returns its output.
    async fn job(&self, job: Job, timeout: Duration) -> Result<String, JobError> {
        job::run_here(job, timeout).await
    }

    /// Runs the privileged unit that redirects the app's address, as requested by a file in the run directory.
    async fn redirect(&self, instance: &str) -> Result<(), ServiceError> {
        let reason = "redirecting a port requires systemd".into();
        Err(ServiceError::Manager { instance: instance.to_owned(), reason })
    }

    /// Runs the privileged unit that applies the requested [`Limits`](crate::limits::request::Limits).
    async fn apply_limits(&self) -> Result<(), ServiceError> {
        Ok(())
    }

    /// Masks all of the app's variables known to this host in `text`. `None` if that is currently impossible.
    async fn mask(&self, app: &str, text: &str) -> Option<String> {
        Some(Redactor::of(app).mask(text))
    }

    /// The instance's last output, or where to find it. Intended to follow a message that the instance has exited.
    async fn last_output(&self, instance: &str) -> String;

    async fn state(&self, instance: &str) -> Result<ServiceState, ServiceError>;
}
