//! Reads the memory of the host and of its processes. All sizes are in bytes.

use procfs::process::Process;
use procfs::{Current as _, Meminfo};
use relupd_sys::failure::LogFailure as _;
use std::fs;

#[must_use]
pub fn total() -> Option<u64> {
    Some(of_host()?.mem_total)
}

#[must_use]
pub fn available() -> Option<u64> {
    of_host()?.mem_available
}

fn of_host() -> Option<Meminfo> {
    Meminfo::current().ok_or_debug("cannot read the host's memory")
}

/// The resident memory of a process. `None` if it has exited, even if it has not been reaped yet.
#[must_use]
pub fn used_by(pid: u32) -> Option<u64> {
    let pages = Process::new(pid.cast_signed()).and_then(|process| process.statm());
    let resident = pages.ok_or_debug("cannot read a process's memory")?.resident;
    (resident > 0).then(|| resident * procfs::page_size())
}

/// Returns the memory limit of the process's control group, which may be `u64::MAX`. `None` if the kernel cannot limit it.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_in_bytes_and_a_missing_process_has_none() {
        let (own, total) = (used_by(std::process::id()).unwrap(), total().unwrap());
        assert!((1_000_000..total).contains(&own), "{own} of {total}");
        assert_eq!(used_by(0), None);
    }
}
