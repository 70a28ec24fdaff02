//! Hooks: programs that relupd runs before it stops an app, and once an app that it has started is healthy. Typically
//! they take the host out of a load balancer, and put it back.

use crate::files::{AtPath as _, blocking, read_optional};
use crate::service::programs::ProgramRunner;
use crate::service::{Service, ServiceState};
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::Hooks;
use relupd_sys::{durable, fail_point};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Why the app goes down or comes up. The hook gets it as its last argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A rollout brings another version or other settings, or an operator has ordered a restart.
    Restart,
    /// The way back.
    Rollback,
    Repair,
    Start,
    Stop,
    /// The host is about to be serviced.
    Drain,
}

impl Occasion {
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
    /// The version that runs, or is starting.
    version: watch::Sender<Option<ReleaseVersion>>,
    /// Why `before_stop` has failed, where the app was stopped all the same.
    ignored: watch::Sender<Option<String>>,
    /// Says that `after_start` is still to run, and why. On disk, because the host may reboot in between: then it would
    /// stay out of the load balancer.
    owed: PathBuf,
    step: watch::Sender<Step>,
    /// One hook runs at a time.
    turn: Mutex<()>,
}

/// The step that is at work on the app, or was at last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    occasion: Occasion,
    is_at_work: bool,
}

/// A step that takes the app down or up. While it lasts, `after_start` does not run: the app is about to stop, although it
/// may still be healthy.
#[derive(Debug)]
pub(super) struct StepGuard(Arc<AppHooks>);

impl Drop for StepGuard {
    fn drop(&mut self) {
        self.0.step.send_modify(|step| step.is_at_work = false);
    }
}

impl fmt::Debug for AppHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.hooks.fmt(f)
    }
}

impl AppHooks {
    /// `owed`: a file that survives a reboot.
    #[must_use]
    pub fn new(hooks: Hooks, runner: Arc<dyn ProgramRunner>, root: PathBuf, owed: PathBuf) -> Self {
        let step = watch::Sender::new(Step { occasion: Occasion::Start, is_at_work: false });
        let (version, ignored) = (watch::Sender::new(None), watch::Sender::new(None));
        Self { hooks, runner, root, version, ignored, owed, step, turn: Mutex::default() }
    }

    /// The app runs this version, or is about to.
    pub fn runs(&self, version: Option<&ReleaseVersion>) {
        if version.is_some() {
            self.version.send_replace(version.cloned());
        }
    }

    /// Returns once why `before_stop` has failed on a way that went on.
    pub(super) fn take_ignored_failure(&self) -> Option<String> {
        self.ignored.send_replace(None)
    }

    /// A relative path leads into the release root if it exists there, and else into the version that starts or stops. So
    /// does `current`, which itself follows only at the commit.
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

    /// A step begins, and lasts until the guard is dropped.
    pub(super) fn enter(self: &Arc<Self>, occasion: Occasion) -> StepGuard {
        self.step.send_replace(Step { occasion, is_at_work: true });
        StepGuard(Arc::clone(self))
    }

    #[must_use]
    pub fn steps(&self) -> watch::Receiver<Step> {
        self.step.subscribe()
    }

    /// Returns when no step is at work, or when one is.
    pub async fn step_is_at_work(&self, is_at_work: bool) {
        let mut steps = self.steps();
        // The sender lives as long as this.
        let _step = steps.wait_for(|step| step.is_at_work == is_at_work).await;
    }

    /// # Errors
    /// If the hook fails where the app can as well stay up: on the way forward. Every way back goes on.
    pub async fn before_stop(&self, service: &dyn Service, app: &str) -> Result<(), DriverError> {
        if self.hooks.before_stop.is_empty() || service.state(app).await? == ServiceState::Stopped {
            return Ok(());
        }
        self.owe().await?;
        let occasion = self.step.borrow().occasion;
        match self.run(&self.hooks.before_stop, occasion.name()).await {
            Ok(()) => Ok(()),
            Err(reason) if occasion == Occasion::Restart => {
                let remedy = "correct the hook, then plan again".to_owned();
                Err(DriverError::Refused { what: "running the hook before_stop", reason, remedy })
            }
            Err(reason) => {
                tracing::warn!(app, reason, "the hook before_stop failed; the app is stopped all the same");
                self.ignored.send_replace(Some(reason));
                Ok(())
            }
        }
    }

    /// Call this before the app is started.
    pub async fn owe(&self) -> Result<(), DriverError> {
        if self.hooks.after_start.is_empty() {
            return Ok(());
        }
        let (path, occasion) = (self.owed.clone(), self.step.borrow().occasion.name());
        blocking("note that after_start is to run", move || {
            durable::replace(&path, occasion.as_bytes(), 0o600).at(&path)
        })
        .await
    }

    /// Whether `after_start` is still to run.
    #[must_use]
    pub fn is_owed(&self) -> bool {
        !self.hooks.after_start.is_empty() && self.owed.exists()
    }

    /// Runs `after_start`. Call this when the app is healthy.
    ///
    /// # Errors
    /// Why it failed. It is owed then as before.
    pub async fn after_start(&self) -> Result<(), String> {
        let path = self.owed.clone();
        let owed = blocking("read a note", move || read_optional(&path).at(&path)).await;
        let Some(occasion) = owed.map_err(|error| chain(&error))? else { return Ok(()) };
        self.run(&self.hooks.after_start, &String::from_utf8_lossy(&occasion)).await?;
        let path = self.owed.clone();
        let done = blocking("remove a note", move || durable::remove(&path).at(&path)).await;
        done.map_err(|error| chain(&error))
    }

    async fn run(&self, command: &[String], occasion: &str) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let mut command: Vec<String> = command.iter().cloned().chain([occasion.to_owned()]).collect();
        command[0] = self.find(&command[0]).to_string_lossy().into_owned();
        fail_point::step("begin", "hook").await;
        let ran = self.runner.run(&command, self.hooks.timeout).await;
        fail_point::step("end", "hook").await;
        ran.map(drop).map_err(|error| format!("{}: {}", command.join(" "), chain(&error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Launch;
    use crate::service::child::ChildService;
    use crate::service::programs::Surroundings;
    use std::time::Duration;

    fn hooks(directory: &Path, before_stop: &str) -> AppHooks {
        let command = |script: &str| ["/bin/sh", "-c", script, "sh"].map(str::to_owned).to_vec();
        let after = format!("echo in $1 >> {}/said", directory.display());
        let hooks = Hooks {
            before_stop: command(before_stop),
            after_start: command(&after),
            timeout: Duration::from_secs(20),
        };
        let runner = Surroundings { environment: Default::default(), directory: "/".into(), user: None };
        AppHooks::new(hooks, Arc::new(runner), directory.to_owned(), directory.join("owed"))
    }

    #[tokio::test]
    async fn a_failed_hook_stops_the_way_forward_and_no_way_back() {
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
        let step = hooks.enter(Occasion::Restart);
        hooks.before_stop(&service, "shop").await.expect("there is nothing to stop");
        assert!(!hooks.is_owed());
        service.start(&sleep).await.expect("started");
        let error = hooks.before_stop(&service, "shop").await.expect_err("it exits 3").to_string();
        assert!(error.contains("exit status: 3: restart"), "{error}");
        assert!(hooks.is_owed(), "it may have done half of its work");
        drop(step);
        hooks.step_is_at_work(false).await;
        let _step = hooks.enter(Occasion::Rollback);
        hooks.before_stop(&service, "shop").await.expect("the way back goes on");
        service.stop("shop", Duration::from_secs(5)).await.expect("stopped");
        for _ in 0..2 {
            hooks.after_start().await.expect("it runs once");
        }
        let said = std::fs::read_to_string(directory.path().join("said")).expect("it ran");
        assert_eq!(said, "in revert\n");
    }
}
