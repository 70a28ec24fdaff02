//! Evidence about an app that does not come from relupd: its own answers, and its processes in /proc.

use crate::{http, wait};
use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// The app's answer at `/info`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct AppInfo {
    pub version: String,
    /// Differs after each start of the VM, even within one process.
    pub boot: String,
    pub os_pid: u32,
    /// State migrations since that start.
    pub code_changes_up: u64,
    pub code_changes_down: u64,
    pub count: u64,
    /// Layout of the counter's state.
    pub layout: u64,
    /// From the release's configuration.
    pub greeting: String,
}

/// A VM as the app and the kernel report it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppSnapshot {
    pub info: AppInfo,
    pub process: ProcessId,
}

impl AppSnapshot {
    pub async fn take(app: SocketAddr) -> anyhow::Result<Self> {
        let answer = http::get(app, "/info").await?;
        if answer.status != 200 {
            bail!("the app at {app} answers /info with {}: {}", answer.status, answer.body);
        }
        let info: AppInfo = serde_json::from_str(&answer.body).context("unexpected answer from /info")?;
        let process = ProcessId::of(info.os_pid).context("the app's process does not exist")?;
        Ok(Self { info, process })
    }

    pub async fn take_all(apps: &[(String, SocketAddr)]) -> anyhow::Result<Vec<Self>> {
        let mut all = Vec::new();
        for (node, app) in apps {
            all.push(Self::take(*app).await.with_context(|| format!("on {node}"))?);
        }
        Ok(all)
    }

    /// Waits until the app answers with this version.
    pub async fn wait_for_version(
        app: SocketAddr,
        version: &str,
        patience: Duration,
    ) -> anyhow::Result<Self> {
        wait::until(&format!("{version} answers at {app}"), patience, async || {
            let found = Self::take(app).await?;
            Ok((found.info.version == version).then_some(found))
        })
        .await
    }

    /// Whether the VM has not been restarted.
    #[must_use]
    pub fn is_same_vm(&self, other: &Self) -> bool {
        self.info.boot == other.info.boot && self.process == other.process
    }

    /// State migrations up and down, since an earlier snapshot of the same VM.
    #[must_use]
    pub const fn code_changes_since(&self, earlier: &Self) -> (u64, u64) {
        (
            self.info.code_changes_up.saturating_sub(earlier.info.code_changes_up),
            self.info.code_changes_down.saturating_sub(earlier.info.code_changes_down),
        )
    }
}

/// A pid and its start time, since pids are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: u32,
    /// In clock ticks since the boot.
    pub start_time: u64,
}

impl ProcessId {
    /// The process that has this pid now.
    #[must_use]
    pub fn of(pid: u32) -> Option<Self> {
        Some(Self { pid, start_time: start_time(pid)? })
    }

    /// False for zombies.
    #[must_use]
    pub fn is_alive(self) -> bool {
        let Some(fields) = stat(self.pid) else { return false };
        fields.first().is_some_and(|state| state != "Z") && start_time(self.pid) == Some(self.start_time)
    }

    /// The variables that the program was started with. Empty if it has exited.
    #[must_use]
    pub fn environment(self) -> BTreeMap<String, String> {
        parse_environment(&fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default())
    }

    /// Whether SIGSTOP has taken effect in every thread.
    #[must_use]
    pub fn is_stopped(self) -> bool {
        let Ok(tasks) = fs::read_dir(format!("/proc/{}/task", self.pid)) else { return true };
        tasks.flatten().all(|task| {
            let stat = read_lossy(task.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with(['T', 'Z']))
        })
    }

    /// Signals the process, or its whole process group.
    pub fn signal(self, signal: Signal, group: bool) {
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else { return };
        if !self.is_alive() {
            return;
        }
        // The process may have exited meanwhile.
        let _gone = if group {
            rustix::process::kill_process_group(pid, signal)
        } else {
            rustix::process::kill_process(pid, signal)
        };
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Usage {
    /// Of all threads.
    pub cpu_seconds: f64,
    /// Of the descendants that have exited and been waited for.
    pub children_cpu_seconds: f64,
    pub rss_mb: f64,
    pub peak_rss_mb: f64,
    /// The memory that the kernel cannot reclaim, unlike a mapped executable. It includes what is swapped out.
    pub private_mb: f64,
}

impl Usage {
    #[must_use]
    pub fn of(pid: u32) -> Option<Self> {
        let fields = stat(pid)?;
        // Fields 14 to 17 of proc(5) are utime, stime, cutime and cstime. The fields here begin with the third.
        let seconds = |first: usize| {
            let ticks =
                fields.get(first)?.parse::<f64>().ok()? + fields.get(first + 1)?.parse::<f64>().ok()?;
            Some(ticks / rustix::param::clock_ticks_per_second() as f64)
        };
        let status = read_lossy(format!("/proc/{pid}/status"))?;
        let megabytes = |field| {
            let value = status.lines().find_map(|line| line.strip_prefix(field))?;
            Some(value.trim().strip_suffix("kB")?.trim().parse::<f64>().ok()? / 1024.0)
        };
        Some(Self {
            cpu_seconds: seconds(11)?,
            children_cpu_seconds: seconds(13)?,
            rss_mb: megabytes("VmRSS:")?,
            peak_rss_mb: megabytes("VmHWM:")?,
            private_mb: megabytes("RssAnon:")? + megabytes("RssShmem:")? + megabytes("VmSwap:")?,
        })
    }

    /// Lowers the peak to the current memory use, and returns the usage.
    #[must_use]
    pub fn reset_peak(pid: u32) -> Option<Self> {
        fs::write(format!("/proc/{pid}/clear_refs"), "5").ok()?;
        Self::of(pid)
    }
}

fn start_time(pid: u32) -> Option<u64> {
    // Field 22 of proc(5). The fields here begin with the third.
    stat(pid)?.get(19)?.parse().ok()
}

/// The fields after the command, which may contain spaces and parentheses.
fn stat(pid: u32) -> Option<Vec<String>> {
    let text = read_lossy(format!("/proc/{pid}/stat"))?;
    let (_, rest) = text.rsplit_once(") ")?;
    Some(rest.split_whitespace().map(str::to_owned).collect())
}

/// Program names and paths may not be UTF-8. The fields read here are.
pub fn read_lossy(path: impl AsRef<Path>) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// The content of `/proc/PID/environ`.
pub fn parse_environment(bytes: &[u8]) -> BTreeMap<String, String> {
    let text = String::from_utf8_lossy(bytes);
    let variables = text.split('\0').filter_map(|variable| variable.split_once('='));
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// App processes that a daemon has started, by the records of its child service. For cleaning up, not as
/// evidence.
pub fn app_processes(state_dir: &Path) -> Vec<ProcessId> {
    #[derive(Deserialize)]
    struct Record {
        stage: Stage,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Stage {
        Starting {},
        Started { pid: u32, start_time: u64 },
    }
    let Ok(entries) = fs::read_dir(state_dir.join("apps")) else { return Vec::new() };
    let records = entries.flatten().filter_map(|entry| {
        let text = fs::read(entry.path()).ok()?;
        serde_json::from_slice::<Record>(&text).ok()
    });
    records
        .filter_map(|record| match record.stage {
            Stage::Starting {} => None,
            Stage::Started { pid, start_time } => Some(ProcessId { pid, start_time }),
        })
        .collect()
}

/// Processes started by those apps, found by a variable in their environment. For cleaning up, not as
/// evidence.
pub fn leftover_processes(state_dir: &Path) -> Vec<ProcessId> {
    let Ok(apps) = state_dir.join("apps").metadata() else { return Vec::new() };
    let mark = format!("RELUPD_START={:x}-{:x}/", apps.dev(), apps.ino());
    let is_marked = |pid: &u32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable.starts_with(mark.as_bytes()))
    };
    all_pids().filter(is_marked).filter_map(ProcessId::of).collect()
}

fn all_pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Processes whose program or working directory is below this directory.
pub fn processes_below(directory: &Path) -> Vec<ProcessId> {
    let is_below = |pid: &u32| {
        ["exe", "cwd"].iter().any(|link| {
            fs::read_link(format!("/proc/{pid}/{link}")).is_ok_and(|path| path.starts_with(directory))
        })
    };
    all_pids().filter(is_below).filter_map(ProcessId::of).filter(|found| found.is_alive()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_alive_only_under_its_own_start_time() {
        let this = ProcessId::of(std::process::id()).unwrap();
        assert!(this.is_alive());
        assert!(!ProcessId { start_time: this.start_time + 1, ..this }.is_alive());
    }
}
