//! Measures how busy this host is, for the dashboard.

use relupd_host::limits::memory;
use relupd_net::membership::HostLoad;
use relupd_sys::failure::LogFailure as _;
use std::fs;

pub(super) fn measure() -> Option<HostLoad> {
    let total = memory::total()?;
    let used = total.saturating_sub(memory::available()?);
    let averages = fs::read_to_string("/proc/loadavg").ok_or_debug("cannot read the load average")?;
    let hundredths: u32 = averages.split(' ').next()?.replace('.', "").parse().ok()?;
    let cpus = std::thread::available_parallelism().ok_or_debug("cannot count the processors")?;
    Some(HostLoad {
        used_memory_percent: used.saturating_mul(100).checked_div(total)?.try_into().ok()?,
        average_tenths: hundredths / 10,
        cpus: cpus.get().try_into().ok()?,
    })
}
