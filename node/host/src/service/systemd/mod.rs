//! Runs apps as systemd units, over D-Bus. The unit defines the program, user and environment, and only the host's
//! privileged setup writes units. The settings in [`Launch`] are therefore ignored: the daemon only starts, stops and
//! queries units.

pub mod bus;
mod exit_watch;
pub mod jobs;

pub use bus::{ManagerProxy, SystemBus};

use super::exits::Exits;
use super::job::{Job, JobError};
use super::logs::journal;
use super::output::last_lines;
use super::process::{self, Identity, Process, Stat};
use super::slots::{APP_UNITS, SECOND_UNITS, second_unit, slot_of};
use super::{Launch, Service, ServiceState};
use crate::redact::Redactor;
use async_trait::async_trait;
use bus::{AllPropertiesProxy, JobRemovedStream, ServiceUnitProxy, is_broken, is_subscribed};
use futures::StreamExt;
use relupd_core::driver::ServiceError;
use relupd_core::ids::AppName;
use relupd_core::message;
use relupd_core::slots::Slot;
use relupd_sys::failure::LogFailure as _;
use relupd_sys::program;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zbus::proxy::CacheProperties;
use zbus::{Connection, OwnedObjectPath};

/// Passes text to `relupd mask`, because any user can read command-line arguments.
pub const TEXT_VARIABLE: &str = "RELUPD_TEXT";

const MASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Units have their own timeouts. This one only limits the wait for a lost signal.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// How long the bus may take to answer one call. D-Bus has the same default.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// How long to wait after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// This file exists in the app's run directory while the daemon starts a unit, which then skips its back-off.
pub(crate) const STARTING: &str = "starting";

#[derive(Clone, Debug)]
pub struct SystemdService {
    bus: SystemBus,
    unit: String,
    app: AppName,
    /// The app's directory below the daemon's run directory.
    run: PathBuf,
    exits: Exits,
}

impl SystemdService {
    /// `unit` is the full name of the app's unit.
    #[must_use]
    pub fn new(bus: SystemBus, unit: String, app: AppName, run_directory: &Path) -> Self {
        let run = run_directory.join(app.as_str());
        Self { bus, unit, app, run, exits: Exits::default() }
    }

    #[must_use]
    pub fn with_exits(self, exits: Exits) -> Self {
        Self { exits, ..self }
    }

    /// The service for this instance's slot.
    fn of(&self, instance: &str) -> Self {
        match slot_of(instance) {
            Slot::A => self.clone(),
            Slot::B => Self { unit: second_unit(&self.app), ..self.clone() },
        }
    }

    async fn manager(&self) -> Result<ManagerProxy<'static>, ServiceError> {
        let connection = self.call("the system bus", self.bus.connection()).await?;
        self.call("systemd", ManagerProxy::new(&connection)).await
    }

    /// Makes one call over the bus, with a time limit.
    async fn call<T>(
        &self,
        what: &str,
        call: impl Future<Output = zbus::Result<T>>,
    ) -> Result<T, ServiceError> {
        match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                if is_broken(&error) {
                    self.bus.forget().await;
                }
                Err(self.failed(what, error))
            }
            Err(_) => {
                self.bus.forget().await;
                Err(self.failed(what, format!("no response within {CALL_TIMEOUT:?}")))
            }
        }
    }

    /// The stream of finished systemd jobs. Open it before queueing a job, or its result may be missed.
    async fn ended_jobs(&self, manager: &ManagerProxy<'static>) -> Result<JobRemovedStream, ServiceError> {
        let subscribing = async {
            match manager.subscribe().await {
                // The subscription belongs to the connection, which all apps share.
                Err(error) if is_subscribed(&error) => Ok(()),
                answered => answered,
            }
        };
        self.call("subscribe", subscribing).await?;
        self.call("subscribe", manager.receive_job_removed()).await
    }

    async fn job_result(&self, ended: &mut JobRemovedStream, job: &str) -> Result<String, ServiceError> {
        while let Some(signal) = ended.next().await {
            let arguments = signal.args().map_err(|error| self.failed("read a job's result", error))?;
            if arguments.job().as_str() == job {
                return Ok(arguments.result().clone());
            }
        }
        self.bus.forget().await;
        Err(self.failed("wait for the job", "the bus disconnected"))
    }

    /// Starts a unit, unless it is already running.
    async fn start_unit(&self, unit: &str) -> Result<(), ServiceError> {
        let manager = self.manager().await?;
        let mut ended = self.ended_jobs(&manager).await?;
        let job = self.call("start it", manager.start_unit(unit, "replace")).await?;
        self.started(unit, &mut ended, job.as_str()).await
    }

    async fn started(&self, unit: &str, ended: &mut JobRemovedStream, job: &str) -> Result<(), ServiceError> {
        judge_job(unit, &self.start_result(unit, ended, job).await?)
    }

    async fn start_result(
        &self,
        unit: &str,
        ended: &mut JobRemovedStream,
        job: &str,
    ) -> Result<String, ServiceError> {
        tokio::time::timeout(START_TIMEOUT, self.job_result(ended, job)).await.map_err(|_| {
            ServiceError::Start {
                instance: unit.to_owned(),
                reason: message!("not started within {START_TIMEOUT:?}"),
            }
        })?
    }

    async fn main_pid(&self) -> zbus::Result<u32> {
        self.service_unit().await?.main_pid().await
    }

    /// Reads all properties in one call. Separate calls could see the unit before and after its process exits.
    async fn snapshot(&self) -> zbus::Result<UnitSnapshot> {
        let (connection, path) = self.loaded_unit().await?;
        let properties =
            AllPropertiesProxy::builder(&connection).path(path).build().await?.get_all("").await?;
        let value = |name: &str| properties.get(name).ok_or(zbus::Error::InvalidReply);
        Ok(UnitSnapshot {
            active_state: <&str>::try_from(value("ActiveState")?)?.to_owned(),
            main_pid: value("MainPID")?.try_into()?,
            remains_after_exit: value("RemainAfterExit")?.try_into()?,
        })
    }

    async fn unit_environment(&self) -> zbus::Result<Vec<String>> {
        self.service_unit().await?.environment().await
    }

    async fn ambient_capabilities(&self) -> zbus::Result<u64> {
        self.service_unit().await?.ambient_capabilities().await
    }

    async fn service_unit(&self) -> zbus::Result<ServiceUnitProxy<'static>> {
        let (connection, path) = self.loaded_unit().await?;
        ServiceUnitProxy::builder(&connection).path(path).cache_properties(CacheProperties::No).build().await
    }

    async fn loaded_unit(&self) -> zbus::Result<(Connection, OwnedObjectPath)> {
        let connection = self.bus.connection().await?;
        let path = ManagerProxy::new(&connection).await?.load_unit(&self.unit).await?;
        Ok((connection, path))
    }

    fn failed(&self, what: &str, error: impl Display) -> ServiceError {
        ServiceError::Manager { instance: self.unit.clone(), reason: message!("{what}: {error}") }
    }

    async fn start_app(&self) -> Result<(), ServiceError> {
        let manager = self.manager().await?;
        // A release that crashed at every start has reached the unit's start limit, which would also block the
        // rollback. The reset fails harmlessly if the unit is not loaded yet.
        let reset = self.call("reset its start limit", manager.reset_failed_unit(&self.unit)).await;
        if let Err(error) = reset {
            tracing::debug!(unit = self.unit, %error, "cannot reset the start limit");
        }
        let mut ended = self.ended_jobs(&manager).await?;
        let job = self.call("start it", manager.start_unit(&self.unit, "replace")).await?;
        match self.start_result(&self.unit, &mut ended, job.as_str()).await?.as_str() {
            // The job also fails if the process exits before systemd has seen it start. The caller finds it stopped
            // either way, and reports its output.
            "failed" => Ok(()),
            result => judge_job(&self.unit, result),
        }
    }

    fn is_own(&self) -> bool {
        [APP_UNITS, SECOND_UNITS].iter().any(|own| self.unit.starts_with(own))
    }

    async fn stop_timeout(&self) -> Result<Duration, ServiceError> {
        let asked = async { self.service_unit().await?.timeout_stop_microseconds().await };
        Ok(Duration::from_micros(self.call("query its stop timeout", asked).await?))
    }

    /// Ends the main process without a stop job, during which systemd would kill it after `TimeoutStopSec`.
    async fn terminate(&self, main: Identity, grace: Duration) -> Result<(), ServiceError> {
        let opened =
            Process::open(main).map_err(|source| ServiceError::Io { path: "/proc".into(), source })?;
        let Some(process) = opened else { return Ok(()) };
        let manager = self.manager().await?;
        self.call("stop it", manager.kill_unit(&self.unit, "main", Signal::TERM.as_raw())).await?;
        if tokio::time::timeout(grace, process.exited()).await.is_err() {
            self.exits.killed_after(grace);
            self.call("kill it", manager.kill_unit(&self.unit, "main", Signal::KILL.as_raw())).await?;
        }
        Ok(())
    }

    async fn stop_app(&self, grace: Duration) -> Result<(), ServiceError> {
        let manager = self.manager().await?;
        let mut ended = self.ended_jobs(&manager).await?;
        let stopping = manager.stop_unit(&self.unit, "replace");
        let job = self.call("stop it", stopping).await?;
        let result = match tokio::time::timeout(grace, self.job_result(&mut ended, job.as_str())).await {
            Ok(result) => result?,
            Err(_) => {
                tracing::warn!(unit = self.unit, ?grace, "did not stop in time; killing it");
                // relupd's own units kill leftover processes themselves, except for epmd.
                let whom = if self.is_own() { "main" } else { "all" };
                self.exits.killed_after(grace);
                let killing = manager.kill_unit(&self.unit, whom, Signal::KILL.as_raw());
                let killed = self.call("kill it", killing).await;
                match tokio::time::timeout(KILL_TIMEOUT, self.job_result(&mut ended, job.as_str())).await {
                    // The job also ends if there was nothing left to kill.
                    Ok(result) => result?,
                    Err(_) => {
                        killed?;
                        return Err(ServiceError::Stop { instance: self.unit.clone(), after: KILL_TIMEOUT });
                    }
                }
            }
        };
        judge_job(&self.unit, &result)
    }

    async fn state_of_app(&self) -> Result<ServiceState, ServiceError> {
        const WHAT: &str = "query its state";
        let pid = match self.call(WHAT, self.main_pid()).await? {
            0 => self.call(WHAT, self.snapshot()).await?.main_process(&self.unit)?,
            pid => Some(pid),
        };
        let stat = pid.map(process::stat).transpose();
        Ok(state_of(stat.map_err(|source| ServiceError::Io { path: "/proc".into(), source })?.flatten()))
    }
}

#[async_trait]
impl Service for SystemdService {
    async fn start(&self, launch: &Launch) -> Result<(), ServiceError> {
        // Without the file, the start only takes longer.
        let _unwritten = tokio::fs::write(self.run.join(STARTING), "").await;
        let started = self.of(&launch.instance).start_app().await;
        let _absent = tokio::fs::remove_file(self.run.join(STARTING)).await;
        started
    }

    fn exits(&self) -> Exits {
        self.exits.clone()
    }

    async fn watch_exits(&self, instance: &str) {
        self.of(instance).keep_recording_exits(instance).await;
    }

    async fn own_variables(&self) -> Result<BTreeMap<String, String>, ServiceError> {
        let variables = self.call("query its environment", self.unit_environment()).await?;
        let variables = variables.iter().filter_map(|variable| variable.split_once('='));
        Ok(variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Slot b's unit shares the drop-ins of this one.
    async fn may_use_low_ports(&self, _user: Option<&str>) -> Result<bool, ServiceError> {
        Ok(self.call("query its capabilities", self.ambient_capabilities()).await? & process::LOW_PORTS != 0)
    }

    async fn job(&self, job: Job, timeout: Duration) -> Result<String, JobError> {
        self.run_job(job, timeout).await
    }

    /// Restarts the unit, because a run in progress may have read an earlier request.
    async fn redirect(&self, _instance: &str) -> Result<(), ServiceError> {
        let (manager, unit) = (self.manager().await?, format!("relupd-redirect@{}.service", self.app));
        let mut ended = self.ended_jobs(&manager).await?;
        let job = self.call("redirect its address", manager.restart_unit(&unit, "replace")).await?;
        self.started(&unit, &mut ended, job.as_str()).await
    }

    async fn apply_limits(&self) -> Result<(), ServiceError> {
        let unit = format!("relupd-limits@{}.service", self.app);
        // A restart would interrupt the run that a start of the app is waiting for. The first call may only join that
        // run, which has read an earlier request.
        let _superseded = self.start_unit(&unit).await;
        self.start_unit(&unit).await
    }

    async fn stop(&self, instance: &str, grace: Duration) -> Result<(), ServiceError> {
        let unit = self.of(instance);
        // A unit whose state is unknown must still be stopped.
        let state = unit.state_of_app().await.ok_or_debug("cannot query a unit before stopping it");
        if let Some(ServiceState::Running { pid, start_time }) = state {
            self.exits.expect(instance, pid);
            if unit.is_own() && grace >= unit.stop_timeout().await? {
                unit.terminate(Identity { pid, start_time }, grace).await?;
            }
        }
        unit.stop_app(grace).await
    }

    /// Only the app's user can read the host variables.
    async fn mask(&self, app: &str, text: &str) -> Option<String> {
        let job = Job {
            program: program::path().to_owned(),
            arguments: vec!["mask".into(), app.into()],
            environment: vec![(TEXT_VARIABLE.into(), Redactor::of(app).mask(text).replace('\0', "").into())],
            ..Job::default()
        };
        self.run_job(job, MASK_TIMEOUT).await.ok_or_debug("cannot mask an app's output")
    }

    async fn last_output(&self, instance: &str) -> String {
        let unit = self.of(instance).unit;
        let explained = async {
            let printed = journal::last_run(&unit).await.ok_or_debug("cannot read an app's last output")?;
            last_lines(&self.mask(self.app.as_str(), &printed).await?)
        };
        explained.await.unwrap_or_else(|| format!("see `journalctl --unit {unit}` on this host"))
    }

    async fn state(&self, instance: &str) -> Result<ServiceState, ServiceError> {
        self.of(instance).state_of_app().await
    }
}

/// Interprets the result string of a systemd job.
fn judge_job(unit: &str, result: &str) -> Result<(), ServiceError> {
    match result {
        "done" | "skipped" => Ok(()),
        other => Err(ServiceError::Manager {
            instance: unit.to_owned(),
            reason: message!("the job's result is {other:?}"; hint: "see `systemctl status {unit}`"),
        }),
    }
}

/// systemd still reports a main process that has exited, until it gets to reap it.
fn state_of(main: Option<Stat>) -> ServiceState {
    match main.filter(Stat::is_alive) {
        Some(stat) => ServiceState::Running { pid: stat.pid, start_time: stat.start_time },
        None => ServiceState::Stopped,
    }
}

/// A unit's properties at one moment.
struct UnitSnapshot {
    active_state: String,
    /// 0 if there is none.
    main_pid: u32,
    remains_after_exit: bool,
}

impl UnitSnapshot {
    /// Fails for a unit that is active without one, because relupd could neither watch it nor start it again.
    fn main_process(&self, unit: &str) -> Result<Option<u32>, ServiceError> {
        match (self.main_pid, self.active_state.as_str()) {
            (0, "active" | "reloading") => {
                let keys = if self.remains_after_exit {
                    "`Type=exec` and `RemainAfterExit=no`"
                } else {
                    "`Type=exec`"
                };
                Err(ServiceError::Manager {
                    instance: unit.to_owned(),
                    reason: message!(
                        "active without a main process";
                        hint: "set {keys} in its unit, and run `systemctl restart {unit}`"
                    ),
                })
            }
            (0, _) => Ok(None),
            (pid, _) => Ok(Some(pid)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn main_process(
        active_state: &str,
        main_pid: u32,
        remains_after_exit: bool,
    ) -> Result<Option<u32>, String> {
        let unit = UnitSnapshot { active_state: active_state.to_owned(), main_pid, remains_after_exit };
        unit.main_process("x.service").map_err(|error| relupd_core::chain(&error))
    }

    #[test]
    fn a_unit_runs_as_long_as_its_main_process_does() {
        for active_state in ["active", "activating", "deactivating"] {
            assert_eq!(main_process(active_state, 7, false), Ok(Some(7)));
        }
        for active_state in ["inactive", "failed", "activating", "deactivating"] {
            assert_eq!(main_process(active_state, 0, false), Ok(None));
        }
    }

    #[tokio::test]
    async fn a_main_process_that_is_not_reaped_yet_has_stopped() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep");
        let stat = process::stat(child.id()).expect("/proc").expect("it runs");
        assert_eq!(
            state_of(Some(stat)),
            ServiceState::Running { pid: stat.pid, start_time: stat.start_time }
        );
        let opened = process::Process::open(stat.identity()).expect("a pidfd").expect("it runs");
        child.kill().expect("ours");
        opened.exited().await.expect("it exits");
        let zombie = process::stat(child.id()).expect("/proc").expect("it is not reaped");
        assert_eq!(state_of(Some(zombie)), ServiceState::Stopped);
        child.wait().expect("ours");
    }

    #[test]
    fn a_unit_without_a_main_process_is_not_taken_for_stopped() {
        let error = main_process("active", 0, false).expect_err("nothing to watch");
        assert!(error.contains("Type=exec") && !error.contains("RemainAfterExit"), "{error}");
        let error = main_process("active", 0, true).expect_err("nothing to watch");
        assert!(error.contains("RemainAfterExit=no"), "{error}");
    }

    #[test]
    fn a_job_that_failed_says_where_to_look() {
        judge_job("x.service", "done").expect("done");
        for result in ["failed", "timeout", "dependency", "canceled"] {
            let error = relupd_core::chain(&judge_job("x.service", result).expect_err("not done"));
            assert!(error.contains(result) && error.contains("systemctl status x.service"), "{error}");
        }
    }
}
