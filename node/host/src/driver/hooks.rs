//! Runs hooks before an app stops, and once a started app is healthy. They typically remove the host from a load
//! balancer and add it back.

use crate::files::{AtPath as _, blocking, read_optional};
use crate::service::programs::ProgramRunner;
use crate::service::{Service, ServiceState};
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::Hooks;
use relupd_core::{Message, chain};
use relupd_sys::{durable, fail_point};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Why the app stops or starts. The hook receives it as its last argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookTrigger {
    /// A rollout deploys another revision, or an operator requested a restart.
    Restart,
    Rollback,
    Repair,
    Start,
    Stop,
    /// The node is being drained for maintenance.
    Drain,
}

impl HookTrigger {
    const fn name(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Rollback => "revert",
            Self::Repair => "repair",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Drain => "drain",
        }
    }
}

pub struct AppHooks {
    hooks: Hooks,
    runner: Arc<dyn ProgramRunner>,
    /// The release root.
    root: PathBuf,
    /// The version that is running or starting.
    version: watch::Sender<Option<ReleaseVersion>>,
    /// Why `before_stop` failed, if the app was stopped anyway.
    ignored: watch::Sender<Option<String>>,
    /// A file that records that `after_start` is pending, and why. It is on disk because a host that reboots in between
    /// would otherwise stay out of the load balancer.
    pending: PathBuf,
    step: watch::Sender<Step>,
    /// One hook runs at a time.
    lock: Mutex<()>,
}

/// The current or most recent step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    trigger: HookTrigger,
    is_running: bool,
}

/// Held during a step that stops or starts the app. `after_start` does not run meanwhile, because the app may still be
/// healthy but is about to stop.
#[derive(Debug)]
pub(super) struct StepGuard(Arc<AppHooks>);

impl Drop for StepGuard {
    fn drop(&mut self) {
        self.0.step.send_modify(|step| step.is_running = false);
    }
}

impl fmt::Debug for AppHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.hooks.fmt(f)
    }
}

impl AppHooks {
    /// The file `pending` must survive a reboot.
    #[must_use]
    pub fn new(hooks: Hooks, runner: Arc<dyn ProgramRunner>, root: PathBuf, pending: PathBuf) -> Self {
        let step = watch::Sender::new(Step { trigger: HookTrigger::Start, is_running: false });
        let (version, ignored) = (watch::Sender::new(None), watch::Sender::new(None));
        Self { hooks, runner, root, version, ignored, pending, step, lock: Mutex::default() }
    }

    /// Records that the app is running this version, or is about to.
    pub fn runs(&self, version: Option<&ReleaseVersion>) {
        if version.is_some() {
            self.version.send_replace(version.cloned());
        }
    }

    /// Returns, once, why `before_stop` failed if the app was stopped anyway.
    pub(super) fn take_ignored_failure(&self) -> Option<String> {
        self.ignored.send_replace(None)
    }

    /// Resolves a relative path in the release root if it exists there, and otherwise in the version that is starting
    /// or stopping. `current` also resolves to that version, because the link only moves at the commit.
    fn find(&self, program: &str) -> PathBuf {
        let (program, version) = (Path::new(program), self.version.borrow().clone());
        let in_root = self.root.join(program);
        let tree = version
            .map(|version| self.root.join("versions").join(version.as_str()))
            .filter(|tree| tree.is_dir());
        match (tree, program.strip_prefix("current")) {
            (Some(tree), Ok(within)) => tree.join(within),
            (Some(tree), Err(_)) if !in_root.exists() => tree.join(program),
            _ => in_root,
        }
    }

    /// Starts a step, which lasts until the guard is dropped.
    pub(super) fn enter(self: &Arc<Self>, trigger: HookTrigger) -> StepGuard {
        self.step.send_replace(Step { trigger, is_running: true });
        StepGuard(Arc::clone(self))
    }

    #[must_use]
    pub fn steps(&self) -> watch::Receiver<Step> {
        self.step.subscribe()
    }

    /// Waits until a step is in progress, or until none is.
    pub async fn wait_for_step(&self, is_running: bool) {
        let mut steps = self.steps();
        // The sender lives as long as `self`.
        let _step = steps.wait_for(|step| step.is_running == is_running).await;
    }

    /// A failed hook aborts only a restart, where the app can stay up. Otherwise the app is stopped anyway.
    pub async fn before_stop(
        &self,
        service: &dyn Service,
        app: &str,
        is_hung: bool,
    ) -> Result<(), DriverError> {
        if self.hooks.before_stop.is_empty() || service.state(app).await? == ServiceState::Stopped {
            return Ok(());
        }
        self.mark_pending().await?;
        let trigger = self.step.borrow().trigger;
        match self.run(&self.hooks.before_stop, trigger.name()).await {
            Ok(()) => Ok(()),
            // A hook that calls the app cannot succeed until the app is replaced.
            Err(reason) if trigger == HookTrigger::Restart && !is_hung => {
                let remedy = "fix the hook, then plan again";
                Err(DriverError::refused("running the hook before_stop", Message::from_line(&reason), remedy))
            }
            Err(reason) => {
                tracing::warn!(app, reason, "the hook before_stop failed; stopping the app anyway");
                self.ignored.send_replace(Some(reason));
                Ok(())
            }
        }
    }

    /// Marks `after_start` as pending. Call this before starting the app.
    pub async fn mark_pending(&self) -> Result<(), DriverError> {
        if self.hooks.after_start.is_empty() {
            return Ok(());
        }
        let (path, trigger) = (self.pending.clone(), self.step.borrow().trigger.name());
        blocking("mark after_start as pending", move || {
            durable::replace(&path, trigger.as_bytes(), 0o600).at(&path)
        })
        .await
    }

    /// Whether `after_start` may be pending. If its marker cannot be read, [`Self::after_start`] reports why.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        !self.hooks.after_start.is_empty() && self.pending.try_exists().unwrap_or(true)
    }

    /// Runs `after_start`; call this when the app is healthy. If the hook fails, it stays pending.
    pub async fn after_start(&self) -> Result<(), String> {
        let path = self.pending.clone();
        let pending = blocking("read the hook's marker", move || read_optional(&path).at(&path)).await;
        let Some(trigger) = pending.map_err(|error| chain(&error))? else { return Ok(()) };
        self.run(&self.hooks.after_start, &String::from_utf8_lossy(&trigger)).await?;
        let path = self.pending.clone();
        let done = blocking("remove the hook's marker", move || durable::remove(&path).at(&path)).await;
        done.map_err(|error| chain(&error))
    }

    async fn run(&self, command: &[String], trigger: &str) -> Result<(), String> {
        let _lock = self.lock.lock().await;
        let mut command: Vec<String> = command.iter().cloned().chain([trigger.to_owned()]).collect();
        command[0] = self.find(&command[0]).to_string_lossy().into_owned();
        fail_point::step("begin", "hook").await;
        let ran = self.runner.run(&command, self.hooks.timeout).await;
        fail_point::step("end", "hook").await;
        ran.map(drop).map_err(|error| Message::of(&error).context(command.join(" ")).line())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Launch;
    use crate::service::child::ChildService;
    use crate::service::programs::ProgramContext;
    use std::time::Duration;

    fn hooks(directory: &Path, before_stop: &str) -> AppHooks {
        let command = |script: &str| ["/bin/sh", "-c", script, "sh"].map(str::to_owned).to_vec();
        let after = format!("echo in $1 >> {}/output", directory.display());
        let hooks = Hooks {
            before_stop: command(before_stop),
            after_start: command(&after),
            timeout: Duration::from_secs(20),
        };
        let runner = ProgramContext { environment: Default::default(), directory: "/".into(), user: None };
        AppHooks::new(hooks, Arc::new(runner), directory.to_owned(), directory.join("pending"))
    }

    #[tokio::test]
    async fn a_failed_hook_aborts_a_restart_but_not_a_rollback() {
        let directory = tempfile::tempdir().expect("a directory");
        let service = ChildService::open(directory.path()).expect("a service");
        let sleep = Launch {
            instance: "shop".to_owned(),
            program: "/bin/sleep".into(),
            arguments: vec!["60".to_owned()],
            environment: Default::default(),
            directory: "/".into(),
            user: None,
        };
        let hooks = Arc::new(hooks(directory.path(), "echo $1; exit 3"));
        let step = hooks.enter(HookTrigger::Restart);
        hooks.before_stop(&service, "shop", false).await.expect("there is nothing to stop");
        assert!(!hooks.is_pending());
        service.start(&sleep).await.expect("started");
        let error = hooks.before_stop(&service, "shop", false).await.expect_err("it exits 3").to_string();
        assert!(error.contains("exit status: 3: restart"), "{error}");
        assert!(hooks.is_pending(), "it may have done half of its work");
        drop(step);
        hooks.wait_for_step(false).await;
        let _step = hooks.enter(HookTrigger::Rollback);
        hooks.before_stop(&service, "shop", false).await.expect("the rollback continues");
        service.stop("shop", Duration::from_secs(5)).await.expect("stopped");
        for _ in 0..2 {
            hooks.after_start().await.expect("it runs once");
        }
        let output = std::fs::read_to_string(directory.path().join("output")).expect("it ran");
        assert_eq!(output, "in revert\n");
    }

    #[tokio::test]
    async fn a_marker_that_cannot_be_read_is_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let hooks = hooks(directory.path(), "true");
        std::os::unix::fs::symlink("pending", directory.path().join("pending")).expect("a looping link");
        assert!(hooks.is_pending());
        assert!(hooks.after_start().await.is_err());
    }
}
