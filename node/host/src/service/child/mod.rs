//! Runs apps as child processes that outlive the daemon. Each has its own process group, a log file, and records on
//! disk that let a restarted daemon find it. If the daemon runs under systemd, its unit needs `KillMode=process`.

mod processes;
mod records;

pub use processes::MARK;

pub use log::rotate_logs;

use super::exits::Exits;
use super::logs::file as log;
use super::output::last_lines;
use super::process::{self, Identity, Process};
use super::slots::{self, app_of};
use super::{Launch, PreviousLaunch, Service, ServiceState, user};
use crate::redact::Redactor;
use async_trait::async_trait;
use processes::AppProcesses;
use records::{LaunchRecord, ProcessRecord, Record, Records, StartStage, contains_address, with_address};
use relupd_core::driver::ServiceError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::instance::Exit;
use relupd_core::slots::Slot;
use relupd_core::{Message, message};
use relupd_sys::durable::blocking;
use relupd_sys::fail_point;
use relupd_sys::failure::LogFailure as _;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

/// How long to wait after SIGKILL. A process in uninterruptible sleep does not exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of bytes to read from the end of a log. A single line of Erlang output may be long.
const LAST_LINES: u64 = 32 * 1024;

/// Starts apps as child processes, and finds those that it started before the daemon was restarted.
#[derive(Debug)]
pub struct ChildService {
    directory: PathBuf,
    /// Uniquely identifies the directory on this host.
    id: String,
    records: Records,
    boot_id: String,
    /// This host's address, for apps that have it in their settings.
    address: Option<IpAddr>,
    /// Allows one start or stop of an instance at a time.
    locks: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    exits: Exits,
}

impl ChildService {
    /// Opens a service that keeps its records and logs in `STATE_DIR/apps`.
    pub fn open(state_dir: &Path) -> Result<Self, ServiceError> {
        let directory = state_dir.join("apps");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        let found = created.and_then(|()| directory.metadata());
        let found = found.map_err(|source| ServiceError::Io { path: directory.clone(), source })?;
        let id = format!("{:x}-{:x}", found.dev(), found.ino());
        let boot_id = process::boot_id()
            .map_err(|source| ServiceError::Io { path: "/proc/sys/kernel/random/boot_id".into(), source })?;
        Ok(Self {
            records: Records::new(directory.clone()),
            directory,
            id,
            boot_id,
            address: None,
            locks: Mutex::default(),
            exits: Exits::default(),
        })
    }

    /// Sets this host's address, which may have changed since the apps were started.
    #[must_use]
    pub fn at(self, address: IpAddr) -> Self {
        Self { address: Some(address), ..self }
    }

    #[must_use]
    pub fn with_exits(self, exits: Exits) -> Self {
        Self { exits, ..self }
    }

    /// Records the app's processes that an earlier daemon started in this release root, if their records were lost with
    /// the state directory. They would otherwise count as stopped, and be started a second time.
    pub fn reclaim(&self, app: &str, root: &Path) -> Result<(), ServiceError> {
        for instance in Slot::BOTH.map(|slot| slots::instance(app, slot)) {
            // A recorded start is found through its record, and what it leaves behind is not the app.
            let launched = self.records.read::<LaunchRecord>(&instance)?.map(|launched| launched.mark);
            let is_running = match self.records.read(&instance)? {
                Some(ProcessRecord { boot_id, stage: StartStage::Started { pid, start_time } }) => {
                    boot_id == self.boot_id
                        && process::is_alive(Identity { pid, start_time }).map_err(proc_error)?
                }
                Some(_) | None => false,
            };
            if !is_running
                && let Some(Identity { pid, start_time }) =
                    processes::leader_in(root, &instance, launched.as_deref()).map_err(proc_error)?
            {
                tracing::info!(instance, pid, "took over a process that an earlier daemon started");
                let stage = StartStage::Started { pid, start_time };
                self.records.write(&instance, &ProcessRecord { boot_id: self.boot_id.clone(), stage })?;
            }
        }
        Ok(())
    }

    /// The file with the instance's output.
    #[must_use]
    pub fn log_path(&self, instance: &str) -> PathBuf {
        self.directory.join(format!("{instance}.log"))
    }

    /// The prefix of the marks of an instance's processes. It identifies the directory, because a host also sees the
    /// processes of its containers, which may run relupd with the same paths and apps.
    fn marks(&self, instance: &str) -> String {
        format!("{}/{instance}:", self.id)
    }

    async fn lock_of(&self, instance: &str) -> Arc<Mutex<()>> {
        Arc::clone(self.locks.lock().await.entry(instance.to_owned()).or_default())
    }

    /// The recorded process, even if it has exited.
    async fn recorded(&self, instance: &str) -> Result<Option<Identity>, ServiceError> {
        match self.read(instance).await? {
            Some(ProcessRecord { boot_id, stage }) if boot_id == self.boot_id => match stage {
                StartStage::Started { pid, start_time } => Ok(Some(Identity { pid, start_time })),
                StartStage::Starting { mark } => {
                    blocking(move || processes::leader(&mark).map_err(proc_error)).await
                }
            },
            Some(_) | None => Ok(None),
        }
    }

    async fn read<T: Record + Send + 'static>(&self, instance: &str) -> Result<Option<T>, ServiceError> {
        let (records, name) = (self.records.clone(), instance.to_owned());
        blocking(move || records.read(&name)).await
    }

    async fn write<T: Record + Send + 'static>(&self, instance: &str, record: T) -> Result<(), ServiceError> {
        let (records, name) = (self.records.clone(), instance.to_owned());
        blocking(move || records.write(&name, &record)).await
    }

    async fn note(&self, instance: &str, stage: StartStage) -> Result<(), ServiceError> {
        self.write(instance, ProcessRecord { boot_id: self.boot_id.clone(), stage }).await
    }

    async fn forget<T: Record + 'static>(&self, instance: &str) -> Result<(), ServiceError> {
        let (records, name) = (self.records.clone(), instance.to_owned());
        blocking(move || records.remove::<T>(&name)).await
    }

    async fn processes(&self, instance: &str, leader: Identity) -> Result<AppProcesses, ServiceError> {
        let marks = self.marks(instance);
        blocking(move || AppProcesses::of(leader, marks).map_err(proc_error)).await
    }

    /// Stops all of the app's remaining processes.
    async fn end(&self, instance: &str, processes: AppProcesses) -> Result<(), ServiceError> {
        match processes.end(KILL_TIMEOUT).await.map_err(proc_error)? {
            true => Ok(()),
            false => Err(ServiceError::Stop { instance: instance.to_owned(), after: KILL_TIMEOUT }),
        }
    }

    /// The settings that this process was started with. An older relupd did not record them; in that case the
    /// environment is read from the process, and the rest is taken from `planned`.
    async fn launched(&self, leader: Identity, planned: &Launch) -> Result<Launch, ServiceError> {
        let launched: Option<LaunchRecord> = self.read(&planned.instance).await?;
        let started = match blocking(move || Ok(process::environment(leader.pid))).await? {
            Ok(Some(started)) if !started.is_empty() => started,
            // A process has no environment during an exec or after its exit, and a program with file capabilities shows
            // it only to root.
            _ => return Ok(launched.map_or_else(|| planned.clone(), |launched| launched.launch)),
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let pair = |variable: &Vec<u8>| {
            let equals = variable.iter().position(|byte| *byte == b'=')?;
            Some((text(&variable[..equals]), text(&variable[equals + 1..])))
        };
        let mut environment: BTreeMap<String, String> = started.iter().filter_map(pair).collect();
        let mark = environment.remove(MARK);
        Ok(match launched.filter(|launched| Some(&launched.mark) == mark.as_ref()) {
            Some(launched) => launched.launch,
            None => Launch { environment, ..planned.clone() },
        })
    }

    fn log(&self, instance: &str) -> Result<File, ServiceError> {
        let path = self.log_path(instance);
        log::open(&path).map_err(|source| ServiceError::Io { path, source })
    }

    fn spawn(&self, launch: &Launch, mark: &str, output: File) -> Result<Child, ServiceError> {
        let failed = |reason: Message| ServiceError::Start { instance: launch.instance.clone(), reason };
        let errors = output.try_clone().map_err(|error| failed(error.to_string().into()))?;
        let mut command = Command::new(&launch.program);
        command
            .args(&launch.arguments)
            .env_clear()
            .envs(&launch.environment)
            .env(MARK, mark)
            .current_dir(&launch.directory)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .process_group(0);
        if let Some(user) =
            user::to_switch_to(launch.user.as_deref()).map_err(|error| failed(Message::of(&error)))?
        {
            command.uid(user.uid).gid(user.gid);
        }
        command.spawn().map_err(|error| {
            let (program, directory) = (launch.program.display(), launch.directory.display());
            failed(message!("{program} in {directory}: {error}"))
        })
    }
}

#[async_trait]
impl Service for ChildService {
    async fn start(&self, launch: &Launch) -> Result<(), ServiceError> {
        let instance = launch.instance.as_str();
        let lock = self.lock_of(instance).await;
        let _guard = lock.lock().await;
        if let Some(identity) = self.recorded(instance).await? {
            if process::is_alive(identity).map_err(proc_error)? {
                return Ok(());
            }
            // The main process has exited, but its leftover processes may still hold its port.
            self.end(instance, self.processes(instance, identity).await?).await?;
        }
        let mark = format!("{}{:032x}", self.marks(instance), rand::random::<u128>());
        let output = self.log(instance)?;
        // Without the length, a failed start is only explained with earlier output too.
        let log_begins = output.metadata().map(|log| log.len()).unwrap_or_default();
        self.write(
            instance,
            LaunchRecord { mark: mark.clone(), launch: launch.clone(), log_begins, address: self.address },
        )
        .await?;
        self.note(instance, StartStage::Starting { mark: mark.clone() }).await?;
        fail_point::step("spawn", instance).await;
        let child = match self.spawn(launch, &mark, output) {
            Ok(child) => child,
            Err(error) => {
                self.forget::<ProcessRecord>(instance).await?;
                return Err(error);
            }
        };
        let pid = child.id().expect("it was not waited for yet");
        let stat = process::stat(pid).map_err(proc_error)?;
        reap(instance.to_owned(), pid, child, self.exits.clone());
        fail_point::step("spawned", instance).await;
        let Some(stat) = stat else { return Err(exited_immediately(instance)) };
        self.note(instance, StartStage::Started { pid, start_time: stat.start_time }).await
    }

    async fn stop(&self, instance: &str, grace: Duration) -> Result<(), ServiceError> {
        let lock = self.lock_of(instance).await;
        let _guard = lock.lock().await;
        if let Some(identity) = self.recorded(instance).await? {
            let processes = self.processes(instance, identity).await?;
            if let Some(process) = Process::open(identity).map_err(proc_error)? {
                fail_point::step("terminate", instance).await;
                self.exits.expect(instance, identity.pid);
                process.signal(Signal::TERM).map_err(proc_error)?;
                match tokio::time::timeout(grace, process.exited()).await {
                    Ok(exited) => exited.map_err(proc_error)?,
                    Err(_) => {
                        tracing::warn!(
                            instance,
                            pid = identity.pid,
                            ?grace,
                            "did not stop in time; killing it"
                        );
                        self.exits.killed_after(grace);
                        process.signal(Signal::KILL).map_err(proc_error)?;
                    }
                }
            }
            self.end(instance, processes).await?;
            fail_point::step("stopped", instance).await;
        }
        // Not an error: a leftover record only refers to a process that has exited.
        if let Err(error) = self.forget::<ProcessRecord>(instance).await {
            tracing::warn!(instance, error = %error, "cannot remove the record of a stopped process");
        }
        Ok(())
    }

    fn exits(&self) -> Exits {
        self.exits.clone()
    }

    async fn watch_exits(&self, instance: &str) {
        const FAILED: &str = "cannot watch for the exit of an app that an earlier daemon started";
        if let Some(identity) = self.recorded(instance).await.ok_or_warn(FAILED).flatten()
            && let Some(stat) = process::stat(identity.pid).ok_or_warn(FAILED).flatten()
            && stat.parent != std::process::id()
            && let Some(inherited) = Process::open(identity).ok_or_warn(FAILED).flatten()
            && inherited.exited().await.ok_or_warn(FAILED).is_some()
        {
            self.exits.record(instance, identity.pid, Exit::Unknown);
        }
    }

    async fn save_previous(&self, version: &ReleaseVersion, planned: &Launch) -> Result<(), ServiceError> {
        let instance = planned.instance.as_str();
        let Some(leader) = self.recorded(instance).await? else { return Ok(()) };
        let launch = self.launched(leader, planned).await?;
        let began_at = self.read::<LaunchRecord>(instance).await?.and_then(|launched| launched.address);
        let addresses = began_at.zip(self.address);
        let earlier =
            PreviousLaunch { version: version.clone(), launch, instead_of: planned.clone(), addresses };
        self.write(instance, earlier).await
    }

    async fn save_found(&self, found: PreviousLaunch) -> Result<(), ServiceError> {
        let instance = found.launch.instance.clone();
        self.write(&instance, found).await
    }

    /// Replaces the host's former address with the current one, so that a rollback does not use another host's address.
    async fn previous(&self, instance: &str) -> Result<Option<PreviousLaunch>, ServiceError> {
        let earlier: Option<PreviousLaunch> = self.read(instance).await?;
        Ok(earlier.map(|earlier| match (earlier.addresses, self.address) {
            (Some((began_at, tried_at)), Some(own)) => PreviousLaunch {
                launch: with_address(earlier.launch, began_at, own),
                instead_of: with_address(earlier.instead_of, tried_at, own),
                ..earlier
            },
            _ => earlier,
        }))
    }

    async fn last_launch(&self, instance: &str) -> Result<Option<Launch>, ServiceError> {
        let launched: Option<LaunchRecord> = self.read(instance).await?;
        Ok(launched.map(|launched| match (launched.address, self.address) {
            (Some(began_at), Some(own)) => with_address(launched.launch, began_at, own),
            (None, _) | (_, None) => launched.launch,
        }))
    }

    async fn forget_previous(&self, instance: &str) -> Result<(), ServiceError> {
        self.forget::<PreviousLaunch>(instance).await
    }

    async fn forget_launch(&self, instance: &str) -> Result<(), ServiceError> {
        self.forget::<LaunchRecord>(instance).await
    }

    async fn former_address(&self, instance: &str) -> Result<Option<IpAddr>, ServiceError> {
        let Some(mut launched) = self.read::<LaunchRecord>(instance).await? else { return Ok(None) };
        // An older relupd started this app on this host without recording the address.
        if let (None, Some(own)) = (launched.address, self.address)
            && contains_address(&launched.launch, own)
        {
            launched.address = Some(own);
            self.write(instance, launched).await?;
            return Ok(None);
        }
        let former = launched.address.filter(|address| Some(*address) != self.address);
        Ok(former.filter(|address| contains_address(&launched.launch, *address)))
    }

    fn user(&self, instance: &str) -> Option<Option<String>> {
        let launched: LaunchRecord =
            self.records.read(instance).ok_or_warn("cannot read which user an app was started as")??;
        Some(launched.launch.user)
    }

    async fn last_output(&self, instance: &str) -> String {
        let path = self.log_path(instance);
        let elsewhere = format!("see {} on this host", path.display());
        let Ok(Some(LaunchRecord { launch, log_begins, .. })) = self.read(instance).await else {
            return elsewhere;
        };
        let tail = blocking(move || log::tail(&path, log_begins, LAST_LINES)).await;
        let redactor = Redactor::of(app_of(instance));
        redactor.add_variables(&launch.environment);
        let tail = tail.ok_or_debug("cannot read the end of an app's log");
        let summary = tail.and_then(|tail| last_lines(&redactor.mask(&String::from_utf8_lossy(&tail))));
        summary.unwrap_or(elsewhere)
    }

    async fn state(&self, instance: &str) -> Result<ServiceState, ServiceError> {
        let Some(identity) = self.recorded(instance).await? else { return Ok(ServiceState::Stopped) };
        Ok(match process::is_alive(identity).map_err(proc_error)? {
            true => ServiceState::Running { pid: identity.pid, start_time: identity.start_time },
            false => ServiceState::Stopped,
        })
    }
}

/// Reaps the child, so that it does not remain a zombie. After the daemon restarts, init does this.
fn reap(instance: String, pid: u32, mut child: Child, exits: Exits) {
    tokio::spawn(async move {
        match child.wait().await {
            Ok(status) => {
                tracing::info!(instance, pid, %status, "app process exited");
                let exit = status.code().map(Exit::Code).or_else(|| status.signal().map(Exit::Signal));
                exits.record(&instance, pid, exit.unwrap_or(Exit::Unknown));
            }
            Err(error) => tracing::warn!(instance, pid, %error, "cannot wait for the app process"),
        }
    });
}

fn exited_immediately(instance: &str) -> ServiceError {
    ServiceError::Start { instance: instance.to_owned(), reason: "it exited immediately".into() }
}

fn proc_error(source: io::Error) -> ServiceError {
    ServiceError::Io { path: "/proc".into(), source }
}

#[cfg(test)]
mod tests;
