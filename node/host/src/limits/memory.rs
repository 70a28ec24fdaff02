//! Reads the memory of the host and of its processes. All sizes are in bytes.

use relupd_sys::failure::LogFailure as _;
use std::fs;

#[must_use]
pub fn total() -> Option<u64> {
    read("/proc/meminfo", "MemTotal:")
}

#[must_use]
pub fn available() -> Option<u64> {
    read("/proc/meminfo", "MemAvailable:")
}

#[must_use]
pub fn used_by(pid: u32) -> Option<u64> {
    read(&format!("/proc/{pid}/status"), "VmRSS:")
}

/// What the kernel enforces on the process's control group, which may be `u64::MAX`. `None` if it cannot limit it.
#[must_use]
pub fn limit_of(pid: u32) -> Option<u64> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))
        .ok_or_debug("cannot read a process's control group")?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    // The file is missing if the kernel does not control this group's memory. Without a limit, it holds `max`.
    let limit = fs::read_to_string(format!("/sys/fs/cgroup{group}/memory.max"))
        .ok_or_debug("cannot read a memory limit")?;
    Some(limit.trim().parse().unwrap_or(u64::MAX))
}

#[must_use]
pub fn text(bytes: u64) -> String {
    match bytes / 1_000_000 {
        megabytes @ ..1000 => format!("{megabytes} MB"),
        megabytes => format!("{}.{} GB", megabytes / 1000, megabytes % 1000 / 100),
    }
}

fn read(file: &str, key: &str) -> Option<u64> {
    let bytes = fs::read(file).ok_or_debug("cannot read the use of memory")?;
    let text = String::from_utf8_lossy(&bytes);
    let kilobytes: u64 =
        text.lines().find_map(|line| line.strip_prefix(key)?.trim().strip_suffix(" kB")?.parse().ok())?;
    Some(kilobytes * 1024)
}
