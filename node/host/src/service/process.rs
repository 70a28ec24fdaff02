//! Inspects and signals processes. The start time distinguishes a process from a later one with the same pid. Signals
//! go through a pidfd that was opened before the start time was compared, so they never reach another process.

use procfs::{Current as _, FromRead as _, Uptime};
use relupd_sys::fail_point;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::net::unix::pipe;
use tokio::process::Child;

/// Retries for reading an empty environment. A process briefly has none during exec: usually for well under a
/// millisecond, but longer if the program must be read from disk or no core is free. Zombies, kernel threads and
/// processes started without variables never have one.
const EXEC_ATTEMPTS: u32 = 50;
const EXEC_INTERVAL: Duration = Duration::from_millis(2);

/// Distinguishes a process from all others of this boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    pub pid: u32,
    /// In clock ticks since boot.
    pub(crate) start_time: u64,
}

/// A process that was alive when it was opened.
#[derive(Debug)]
pub struct Process {
    pidfd: OwnedFd,
}

impl Process {
    /// Opens the process, unless it has exited or its pid has been reused.
    pub fn open(identity: Identity) -> io::Result<Option<Self>> {
        let Some(pid) = raw_pid(identity.pid) else { return Ok(None) };
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(pidfd) => pidfd,
            // EINVAL means that the pid has been reused for a thread.
            Err(Errno::SRCH | Errno::INVAL) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        Ok(is_alive(identity)?.then_some(Self { pidfd }))
    }

    /// Sends a signal. Succeeds if the process has already exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.pidfd, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process exits, which makes its pidfd readable regardless of which process reaps it.
    pub(crate) async fn exited(&self) -> io::Result<()> {
        // tokio needs `unsafe` to wait on an arbitrary descriptor, but not on an unchecked pipe. It is never read.
        pipe::Receiver::from_owned_fd_unchecked(self.pidfd.try_clone()?)?.readable().await
    }
}

/// The fields of /proc/PID/stat that matter here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    pub pid: u32,
    state: char,
    pub(crate) parent: u32,
    pub(super) group: u32,
    pub(super) session: u32,
    pub(super) start_time: u64,
    /// User and system time, in clock ticks.
    cpu_ticks: u64,
}

impl Stat {
    /// Whether the process is alive. A zombie counts as dead, even before it is reaped.
    pub fn is_alive(&self) -> bool {
        !matches!(self.state, 'Z' | 'X')
    }

    pub fn identity(&self) -> Identity {
        Identity { pid: self.pid, start_time: self.start_time }
    }

    pub fn cpu_time(&self) -> Duration {
        Duration::from_millis(self.cpu_ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let stat = procfs::process::Stat::from_read(line).ok()?;
        Some(Self {
            pid: stat.pid.cast_unsigned(),
            state: stat.state,
            parent: stat.ppid.cast_unsigned(),
            // These two are -1 while the process is being reaped, which matches no id.
            group: stat.pgrp.cast_unsigned(),
            session: stat.session.cast_unsigned(),
            start_time: stat.starttime,
            cpu_ticks: stat.utime + stat.stime,
        })
    }
}

/// The time since this process was forked, which is before systemd set up its sandbox and credentials.
pub(crate) fn own_age() -> Option<Duration> {
    let ticks = stat(std::process::id()).ok()??.start_time;
    let started = Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second());
    Some(Uptime::current().ok()?.uptime_duration().saturating_sub(started))
}

pub(super) fn is_alive(identity: Identity) -> io::Result<bool> {
    Ok(stat(identity.pid)?.is_some_and(|stat| stat.is_alive() && stat.start_time == identity.start_time))
}

/// Reads `/proc/PID/stat`. Returns `None` if there is no such process.
pub fn stat(pid: u32) -> io::Result<Option<Stat>> {
    let Some(line) = read(pid, "stat")? else { return Ok(None) };
    Stat::parse(&line).map(Some).ok_or_else(|| {
        let line = line.escape_ascii();
        io::Error::other(format!("/proc/{pid}/stat has an unknown format: {line}"))
    })
}

/// All readable processes. This reads one file per process, so use it only to start or stop something.
pub fn all() -> io::Result<Vec<Stat>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        if let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) {
            processes.extend(if_readable(stat(pid))?.flatten());
        }
    }
    Ok(processes)
}

/// Turns an error into `None` for a search of all processes: one may have exited or be unreadable, as another user's may be.
/// A lack of file descriptors or memory stays an error, because it would hide the app's own processes too.
pub(super) fn if_readable<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => Err(error),
            _ => Ok(None),
        },
    }
}

/// The environment that the process was started with, as `NAME=value`. `None` if the process is gone. Only
/// root can read those of other users.
pub(super) fn environment(pid: u32) -> io::Result<Option<Vec<Vec<u8>>>> {
    for _ in 0..EXEC_ATTEMPTS {
        match read(pid, "environ")? {
            Some(environment) if environment.is_empty() => std::thread::sleep(EXEC_INTERVAL),
            Some(environment) => return Ok(Some(variables(&environment).map(<[u8]>::to_vec).collect())),
            None => return Ok(None),
        }
    }
    Ok(Some(Vec::new()))
}

/// The value of a variable in the environment that the process was started with.
pub(crate) fn variable(pid: u32, name: &str) -> io::Result<Option<String>> {
    Ok(environment(pid)?.unwrap_or_default().iter().find_map(|variable| value(variable, name)))
}

/// The command line; `None` if the process has exited, even if it has not been reaped yet. The kernel also shows none
/// for a moment during an exec.
pub fn arguments(pid: u32) -> io::Result<Option<Vec<OsString>>> {
    let line = read(pid, "cmdline")?.unwrap_or_default();
    if line.is_empty() {
        return Ok(None);
    }
    let words = line.strip_suffix(&[0]).unwrap_or(&line).split(|byte| *byte == 0);
    Ok(Some(words.map(|word| String::from_utf8_lossy(word).into_owned().into()).collect()))
}

/// The process's environment variables that are valid UTF-8.
pub fn variables_of(pid: u32) -> io::Result<BTreeMap<String, String>> {
    let text = |variable: Vec<u8>| {
        let variable = String::from_utf8(variable).ok()?;
        variable.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
    };
    Ok(environment(pid)?.unwrap_or_default().into_iter().filter_map(text).collect())
}

/// Reads one variable from many processes. Skips those that do not have it or cannot be read.
pub(super) fn with_variable(mut pids: Vec<u32>, name: &str) -> io::Result<BTreeMap<u32, String>> {
    let mut found = BTreeMap::new();
    for _ in 0..EXEC_ATTEMPTS {
        for pid in std::mem::take(&mut pids) {
            let Some(environment) = if_readable(read(pid, "environ"))?.flatten() else { continue };
            found.extend(
                variables(&environment).find_map(|variable| value(variable, name)).map(|value| (pid, value)),
            );
            if environment.is_empty() {
                pids.push(pid);
            }
        }
        if pids.is_empty() {
            break;
        }
        std::thread::sleep(EXEC_INTERVAL);
    }
    Ok(found)
}

fn variables(environment: &[u8]) -> impl Iterator<Item = &[u8]> {
    environment.split(|byte| *byte == 0).filter(|variable| !variable.is_empty())
}

fn value(variable: &[u8], name: &str) -> Option<String> {
    let value = variable.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// The kernel's name for the process: the truncated file name of its executable.
pub(crate) fn name(pid: u32) -> io::Result<Option<Vec<u8>>> {
    Ok(read(pid, "comm")?.map(|name| name.trim_ascii_end().to_vec()))
}

/// Whether this is epmd, Erlang's port mapper. It serves all VMs on the host, whichever one started it.
pub fn is_epmd(pid: u32) -> bool {
    name(pid).is_ok_and(|name| name.as_deref() == Some(b"epmd"))
}

/// Whether the process is in a pid namespace below the one of `/proc`. It then has several ids.
/// A process that has exited or is hidden does not count as one.
pub(super) fn is_in_container(pid: u32) -> bool {
    let status = read(pid, "status").ok().flatten().unwrap_or_default();
    let ids = status.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"NSpid:"));
    ids.is_some_and(|ids| ids.trim_ascii().contains(&b'\t'))
}

/// The bit of `CAP_NET_BIND_SERVICE` in a set of capabilities.
pub(super) const LOW_PORTS: u64 = 1 << 10;

/// Whether programs that this process executes get `CAP_NET_BIND_SERVICE`.
/// If that is unknown, the answer is no, and the preflight check reports it.
pub(super) fn passes_on_low_ports() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let key = if rustix::process::geteuid().is_root() { "CapBnd:" } else { "CapAmb:" };
    let set = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix(key)?.trim(), 16).ok());
    set.is_some_and(|set| set & LOW_PORTS != 0)
}

/// The control group of the process; `None` if the process is gone.
pub fn control_group(pid: u32) -> io::Result<Option<Vec<u8>>> {
    read(pid, "cgroup")
}

/// A file name as the kernel truncates it: TASK_COMM_LEN is 16, including the final NUL.
pub(crate) fn kernel_name(file: &OsStr) -> Vec<u8> {
    file.as_encoded_bytes().iter().take(15).copied().collect()
}

/// Reads a file of the process; `None` if there is no such process. The content may be any bytes, because
/// programs choose their names and arguments. `procfs` fails on a `cmdline` or `status` that is not UTF-8.
fn read(pid: u32, file: &str) -> io::Result<Option<Vec<u8>>> {
    match read_at_once(&format!("/proc/{pid}/{file}")) {
        Ok(content) if content.is_empty() && file == "stat" => Ok(None),
        Ok(content) => Ok(Some(content)),
        // The process may exit between the open and the read.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a file with a single call. After an exec, `environ` ends wherever the previous call stopped.
fn read_at_once(path: &str) -> io::Result<Vec<u8>> {
    let mut content = vec![0; 4096];
    loop {
        let length = fs::File::open(path)?.read(&mut content)?;
        if length < content.len() {
            content.truncate(length);
            return Ok(content);
        }
        content.resize(4 * length, 0);
    }
}

/// Returns the host's boot id, which changes with every boot. Pids and start times of another boot mean nothing.
pub fn boot_id() -> io::Result<String> {
    if let Some(boot) = fail_point::boot() {
        return Ok(boot);
    }
    fs::read_to_string("/proc/sys/kernel/random/boot_id").map(|text| text.trim().to_owned())
}

fn raw_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().and_then(Pid::from_raw)
}

/// Kills a program's process group if dropped before the program exits. Until then its leader has not been reaped, so
/// the group's id cannot have been reused.
pub(crate) struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// The group of a child that was started with `process_group(0)`.
    pub(crate) fn of(child: &Child) -> Self {
        Self(child.id().and_then(raw_pid))
    }

    pub(crate) fn has_ended(&mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            // ESRCH means that it has already exited.
            let _ended = kill_process_group(pid, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exec_never_truncates_the_environment() {
        let (again, long) = (r#"exec /bin/sh -c "$AGAIN""#, "x".repeat(10_000));
        let mut shell = std::process::Command::new("/bin/sh");
        let mut child = shell.args(["-c", again]).env("AGAIN", again).env("LONG", &long).spawn().unwrap();
        // `spawn` may return while the child still shows this test's environment.
        while variable(child.id(), "LONG").unwrap().is_none() {}
        let read = std::iter::repeat_with(|| environment(child.id()).unwrap().unwrap());
        let whole = format!("LONG={long}").into_bytes();
        let truncated =
            read.filter(|found| !found.is_empty()).take(200).filter(|found| !found.contains(&whole));
        let truncated = truncated.count();
        child.kill().and_then(|()| child.wait()).unwrap();
        assert_eq!(truncated, 0);
    }

    #[test]
    fn only_a_process_that_has_exited_has_no_arguments() {
        let own = Vec::from_iter(std::env::args_os());
        assert_eq!(arguments(std::process::id()).unwrap(), Some(own));

        let mut child = std::process::Command::new("true").spawn().unwrap();
        while stat(child.id()).unwrap().is_some_and(|stat| stat.is_alive()) {
            std::thread::yield_now();
        }
        assert_eq!(arguments(child.id()).unwrap(), None);
        child.wait().unwrap();
        assert_eq!(arguments(child.id()).unwrap(), None);
    }

    #[test]
    fn a_program_may_be_called_anything() {
        let numbers =
            b" S 1 40 39 0 -1 4194560 10 0 0 0 1 2 0 0 20 0 1 0 777 1000 10 1844 0 0 0 0 0 0 0 0 0 0 0 0\n";
        let stat =
            Stat { pid: 42, state: 'S', parent: 1, group: 40, session: 39, start_time: 777, cpu_ticks: 3 };
        // The third name is "\u{dc}berwachungsz\u{e4}hler" as the kernel truncates it.
        for name in [&b"a) R (b"[..], b"", b"\xc3\x9cberwachungsz\xc3", b"\n) (\xff"] {
            assert_eq!(Stat::parse(&[b"42 (", name, b")", numbers].concat()), Some(stat), "{name:?}");
        }
        assert_eq!(Stat::parse(b"42 (a) S 1"), None);
        assert_eq!(Stat::parse(b""), None);
    }

    #[tokio::test]
    async fn the_end_of_a_process_is_waited_for_and_not_polled() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep");
        let stat = stat(child.id()).expect("/proc").expect("it runs");
        let identity = Identity { pid: stat.pid, start_time: stat.start_time };
        let process = Process::open(identity).expect("a pidfd").expect("it runs");
        let early = tokio::time::timeout(Duration::from_millis(50), process.exited()).await;
        assert!(early.is_err(), "it still runs");
        process.signal(Signal::KILL).expect("ours");
        // It remains a zombie, because it has not been reaped yet.
        tokio::time::timeout(Duration::from_secs(60), process.exited())
            .await
            .expect("it ended")
            .expect("a wait");
        assert!(!is_alive(identity).expect("/proc"));
        child.wait().expect("ours");
    }

    #[tokio::test]
    async fn a_reused_pid_is_a_different_process() {
        let own = stat(std::process::id()).expect("/proc").expect("this process runs");
        let identity = Identity { pid: own.pid, start_time: own.start_time };
        assert!(Process::open(identity).expect("/proc").is_some());
        let earlier = Identity { start_time: own.start_time - 1, ..identity };
        assert!(Process::open(earlier).expect("/proc").is_none());
    }

    #[test]
    fn a_search_skips_unreadable_processes_but_fails_without_file_descriptors() {
        for skipped in [Errno::ACCESS, Errno::PERM, Errno::NOENT, Errno::SRCH] {
            assert_eq!(if_readable::<()>(Err(skipped.into())).unwrap(), None);
        }
        assert!(if_readable::<()>(Err(Errno::MFILE.into())).is_err());
    }
}
