//! Runs the `haproxy` program: to validate a configuration, and as the proxy itself where systemd does not run it.

use super::config::{Binding, LISTED_VARIABLE};
use relupd_core::{Message, message};
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
pub use relupd_sys::program::haproxy;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::timeout;

const VALIDATION_TIMEOUT: Duration = Duration::from_secs(10);

/// `haproxy -c` exits with this for a valid configuration that listens nowhere.
const NO_LISTENER: i32 = 2;

pub(super) fn installed() -> Result<PathBuf, Message> {
    haproxy().ok_or_else(
        || message!("haproxy is not installed"; hint: "run `relupctl setup` in the app's project"),
    )
}

pub(super) async fn validate(directory: &Path, file: &str) -> Result<(), Message> {
    let mut command = Command::new(installed()?);
    command.args(["-c", "-f", file]).current_dir(directory).stdin(Stdio::null()).kill_on_drop(true);
    command.env(LISTED_VARIABLE, "/dev/null");
    let output = timeout(VALIDATION_TIMEOUT, command.output()).await.unwrap_or_else(|late| Err(late.into()));
    let output = output.map_err(|error| message!("cannot validate the proxy's configuration: {error}"))?;
    if matches!(output.status.code(), Some(0 | NO_LISTENER)) {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    let alert = printed.lines().find(|line| line.starts_with("[ALERT]")).map(str::to_owned);
    Err(message!(
        "haproxy rejected {}: {}", directory.join(file).display(), alert.unwrap_or_else(|| output.status.to_string());
        hint: "the proxy needs HAProxy 2.6 or later with Lua"
    ))
}

/// How the proxy runs on this host.
#[derive(Clone)]
pub(super) struct ProxyService {
    /// Whether systemd runs it. Otherwise the daemon starts it when an app needs it.
    pub(super) is_unit: bool,
    /// `proxy.listen` in relupd.toml.
    pub(super) listen: Option<SocketAddr>,
    /// The daemon's own address, next to which the proxy listens for its peers.
    pub(super) cluster_address: SocketAddr,
    /// Where an operator finds its messages.
    pub(super) log: String,
}

impl ProxyService {
    pub(super) fn binding(&self) -> Result<Binding, Message> {
        match self.listen {
            Some(address) => Ok(Binding::Only(address)),
            None if self.is_unit => {
                Ok(Binding::Public { has_ipv6: Path::new("/proc/net/if_inet6").exists() })
            }
            None => Err(message!(
                "this daemon is not a systemd unit, so its proxy has no address";
                hint: "set `proxy.listen` in its relupd.toml"
            )),
        }
    }

    /// The socket through which the proxy retries a request. It must be in a directory that the proxy can write to.
    pub(super) const fn retry_socket(&self) -> &'static str {
        if self.is_unit { "/run/relupd-proxy/retry.sock" } else { "retry.sock" }
    }

    pub(super) fn not_running(&self) -> Message {
        let remedy = if self.is_unit { "run `relupctl setup` in the app's project, or see" } else { "see" };
        message!("the proxy is not running"; hint: "{remedy} {}", self.log)
    }
}

/// A proxy that the daemon starts. Like an app, it outlives the daemon.
pub(super) struct ChildProxy {
    pid_file: PathBuf,
    child: Option<Child>,
}

impl ChildProxy {
    pub(super) const fn new(pid_file: PathBuf) -> Self {
        Self { pid_file, child: None }
    }

    /// The master process, unless its number now belongs to another program.
    fn master(&mut self) -> io::Result<Option<Pid>> {
        let mut pid = None;
        if let Some(child) = &mut self.child
            && child.try_wait()?.is_none()
        {
            pid = child.id();
        }
        if pid.is_none() {
            pid = self.recorded_master()?;
        }
        Ok(pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?)))
    }

    /// The process in the pid file, which an earlier daemon may have started.
    fn recorded_master(&self) -> io::Result<Option<u32>> {
        let recorded = if_found(fs::read(&self.pid_file))?.unwrap_or_default();
        // The file is empty if HAProxy exited before it wrote its pid.
        let Ok(pid) = String::from_utf8_lossy(&recorded).trim().parse::<u32>() else { return Ok(None) };
        let arguments = match relupd_host::service::process::arguments(pid) {
            // The proxy runs as the daemon's user, so the pid has been reused.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
            arguments => arguments?.unwrap_or_default(),
        };
        Ok(arguments.iter().any(|argument| *argument == *self.pid_file).then_some(pid))
    }

    pub(super) fn start(&mut self, directory: &Path, socket: &Path) -> Result<(), Message> {
        let master = self.master().map_err(|error| {
            message!("cannot tell from {} whether haproxy is running: {error}", self.pid_file.display())
        })?;
        if master.is_some() {
            return Ok(());
        }
        let mut command = Command::new(installed()?);
        command.args(["-W", "-f", "haproxy.cfg", "-S"]).arg(format!("{},mode,600", socket.display()));
        command.arg("-p").arg(&self.pid_file).current_dir(directory).env_clear().process_group(0);
        let mut spawn = || -> io::Result<Child> {
            let log = File::create(directory.join("haproxy.log"))?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
        };
        self.child = Some(spawn().map_err(|error| message!("cannot start haproxy: {error}"))?);
        Ok(())
    }

    /// Kills the master and all its workers.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.master()?.map_or(Ok(()), |master| Ok(kill_process_group(master, Signal::KILL)?))
    }

    pub(super) fn stop(&mut self) {
        if let Some(master) = self.master().ok_or_debug("cannot find the proxy to stop it").flatten() {
            let _exited = kill_process(master, Signal::TERM);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_pid_file_does_not_mean_that_no_proxy_runs() {
        let directory = tempfile::tempdir().unwrap();
        let pid_file = directory.path().join("proxy.pid");
        let mut proxy = ChildProxy::new(pid_file.clone());
        assert!(proxy.master().unwrap().is_none());
        fs::create_dir(pid_file).unwrap();
        assert!(proxy.master().is_err());
    }
}
