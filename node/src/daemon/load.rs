//! Measures how busy this host is, for the dashboard.

use procfs::{Current as _, LoadAverage};
use relupd_host::limits::memory;
use relupd_net::membership::HostLoad;
use relupd_sys::failure::LogFailure as _;

pub(super) fn measure() -> Option<HostLoad> {
    let total = memory::total()?;
    let used = total.saturating_sub(memory::available()?);
    let average = LoadAverage::current().ok_or_debug("cannot read the load average")?.one;
    let hundredths = (average * 100.0).round() as u32;
    let cpus = std::thread::available_parallelism().ok_or_debug("cannot count the processors")?;
    Some(HostLoad {
        used_memory_percent: used.saturating_mul(100).checked_div(total)?.try_into().ok()?,
        average_tenths: hundredths / 10,
        cpus: cpus.get().try_into().ok()?,
    })
}
