//! Launches the app's process, determines its version, and detects when it exits.
//!
//! The driver records the version of each process that it starts. A process that the service manager started, at boot
//! or after a crash, has its version in its environment, unless the program has overwritten it.

use super::layout::{RestartLayout, read_pointer};
use super::observe::AppProcess;
use super::{ExitWatch, RestartDriver};
use crate::driver::start::{clear_stopped, prepare_run_directory};
use crate::files::{AtPath, PathError, blocking, read_optional};
use crate::launcher::program::VERSION;
use crate::service::ServiceState;
use crate::service::process::{self, Identity};
use relupd_core::driver::{DriverError, Liveness};
use relupd_core::ids::{BootNonce, ReleaseVersion};
use relupd_core::message;
use relupd_sys::durable;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// How often to check whether `relupd launch` has executed the program, which takes milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl RestartDriver {
    /// Queries the service manager and `/proc` for the process, and updates its liveness.
    pub(super) async fn process(&self) -> Result<AppProcess, DriverError> {
        let ServiceState::Running { pid, start_time } = self.service.state(self.instance()).await? else {
            self.set_down();
            return Ok(AppProcess::None);
        };
        let identity = Identity { pid, start_time };
        let (layout, launcher) = (self.layout.clone(), self.launcher());
        let version =
            blocking("inspect the process", move || version_of(&layout, identity, &launcher)).await?;
        Ok(match version {
            Ok(version) => AppProcess::Runs { version, boot_nonce: self.watch(identity).await? },
            Err(reason) => AppProcess::UnknownVersion { reason },
        })
    }

    /// Starts the app, and waits until the launcher has executed its program.
    pub(super) async fn boot(
        &self,
        what: &'static str,
        version: Option<&ReleaseVersion>,
    ) -> Result<(), DriverError> {
        let launch = self.start_settings.launch(version).await?;
        let planned = self.settings.user.as_ref();
        prepare_run_directory(self.layout.run(), planned, launch.user.as_deref())?;
        clear_stopped(self.layout.root(), &self.settings.app).await?;
        if let Some(hooks) = &self.settings.hooks {
            hooks.runs(version);
            hooks.mark_pending().await?;
        }
        self.service.start(&launch).await?;
        let limit = self.settings.start_timeout;
        let identity = tokio::time::timeout(limit, self.launched(what))
            .await
            .map_err(|_| DriverError::TimedOut { what, after: limit })??;
        // No pointer moves during a step, so the pointers still show what was launched.
        let layout = self.layout.clone();
        blocking(what, move || record(&layout, identity)).await?;
        self.watch(identity).await.map(drop)
    }

    async fn launched(&self, what: &'static str) -> Result<Identity, DriverError> {
        loop {
            let ServiceState::Running { pid, start_time } = self.service.state(self.instance()).await? else {
                let output = self.service.last_output(self.instance()).await;
                let reason = message!("the program exited immediately: {output}");
                return Err(DriverError::Failed { what, reason });
            };
            let name = process::name(pid);
            let name = name.map_err(|source| DriverError::Io { what, path: "/proc".into(), source })?;
            if name.is_some_and(|name| name != self.launcher()) {
                return Ok(Identity { pid, start_time });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn halt(&self) -> Result<(), DriverError> {
        if let Some(hooks) = &self.settings.hooks {
            hooks.before_stop(&*self.service, self.instance(), false).await?;
        }
        self.service.stop(self.instance(), self.settings.stop_grace).await?;
        self.set_down();
        Ok(())
    }

    fn set_down(&self) {
        self.liveness.send_if_modified(|liveness| set_if_changed(liveness, Liveness::Down));
    }

    /// Marks this process as up, and as down as soon as it exits.
    async fn watch(&self, identity: Identity) -> Result<BootNonce, DriverError> {
        let boot_nonce = BootNonce(format!("{}:{}@{}", identity.pid, identity.start_time, self.host_boot));
        let mut exit_watch = self.exit_watch.lock().await;
        if exit_watch.as_ref().is_some_and(|exit_watch| exit_watch.is_kept(&boot_nonce)) {
            return Ok(boot_nonce);
        }
        let opened = process::Process::open(identity);
        let opened =
            opened.map_err(|source| DriverError::Io { what: "watch", path: "/proc".into(), source })?;
        match opened {
            None => self.set_down(),
            Some(process) => {
                let up = Liveness::Up { boot_nonce: boot_nonce.clone() };
                self.liveness.send_if_modified(|liveness| set_if_changed(liveness, up));
                let waiting = tokio::spawn(wait(process, boot_nonce.clone(), Arc::clone(&self.liveness)));
                let waiting = AbortOnDropHandle::new(waiting);
                *exit_watch = Some(ExitWatch { boot_nonce: boot_nonce.clone(), waiting });
            }
        }
        Ok(boot_nonce)
    }
}

async fn wait(process: process::Process, boot_nonce: BootNonce, liveness: Arc<watch::Sender<Liveness>>) {
    if let Err(error) = process.exited().await {
        tracing::debug!(%error, "cannot watch the app's process; the next observation will detect its exit");
        return;
    }
    let ended = Liveness::Up { boot_nonce };
    // Another process may have started in the meantime.
    liveness.send_if_modified(|liveness| *liveness == ended && set_if_changed(liveness, Liveness::Down));
}

fn set_if_changed(liveness: &mut Liveness, to: Liveness) -> bool {
    let changed = *liveness != to;
    *liveness = to;
    changed
}

/// Records which version this process was launched as.
fn record(layout: &RestartLayout, identity: Identity) -> Result<(), PathError> {
    let read = |path: &Path| read_pointer(path).at(path);
    let (trial, permanent) = (read(&layout.trial())?, read(&layout.permanent())?);
    let Some(version) = trial.target().or_else(|| permanent.target()) else { return Ok(()) };
    let path = layout.process_record();
    let line = format!("{} {} {version}\n", identity.pid, identity.start_time);
    durable::replace(&path, line.as_bytes(), 0o644).at(&path)
}

/// The version that a process was launched as, or why it is unknown.
type Launched = Result<ReleaseVersion, String>;

fn version_of(layout: &RestartLayout, identity: Identity, launcher: &[u8]) -> Result<Launched, PathError> {
    let path = layout.process_record();
    let recorded = read_optional(&path).at(&path)?;
    if let Some(version) = recorded.and_then(|line| recorded_version(&line, identity)) {
        return Ok(Ok(version));
    }
    let pid = identity.pid;
    if process::name(pid).at(Path::new("/proc"))?.is_some_and(|name| name == launcher) {
        return Ok(Err(format!("process {pid} is still being launched")));
    }
    Ok(match process::variable(pid, VERSION) {
        Ok(Some(text)) => {
            text.parse().map_err(|error| format!("process {pid} has an invalid {VERSION}={text:?}: {error}"))
        }
        Ok(None) => Err(format!("the version of process {pid} is unknown: {VERSION} is not set")),
        Err(error) => Err(format!("cannot read the version of process {pid}: {error}")),
    })
}

fn recorded_version(line: &[u8], identity: Identity) -> Option<ReleaseVersion> {
    let line = std::str::from_utf8(line).ok()?;
    let [pid, start_time, version] = line.split_ascii_whitespace().collect::<Vec<_>>().try_into().ok()?;
    let recorded = Identity { pid: pid.parse().ok()?, start_time: start_time.parse().ok()? };
    (recorded == identity).then(|| version.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_applies_only_to_its_own_process() {
        let identity = Identity { pid: 7, start_time: 900 };
        assert_eq!(recorded_version(b"7 900 0.4.0\n", identity), Some("0.4.0".parse().unwrap()));
        for other in ["8 900 0.4.0\n", "7 901 0.4.0\n", "7 900\n", ""] {
            assert_eq!(recorded_version(other.as_bytes(), identity), None, "{other:?}");
        }
    }
}
