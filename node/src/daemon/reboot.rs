//! Finds out whether an update of this host waits for a reboot.

use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use relupd_sys::program::is_unit;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// A daemon that systemd does not run is a guest on somebody's machine.
pub(super) fn is_needed() -> bool {
    is_unit() && (Path::new("/run/reboot-required").exists() || has_new_kernel().unwrap_or(false))
}

/// Debian creates `reboot-required` for a kernel only if unattended-upgrades is installed.
/// `None` if that is unknown, as in a container, which has no kernel of its own.
fn has_new_kernel() -> Option<bool> {
    let files = if_found(fs::read_dir("/boot")).ok_or_debug("cannot list /boot")??.flatten();
    let kernels = files.filter(|file| file.file_name().to_string_lossy().starts_with("vmlinuz-"));
    let installed_at = kernels.filter_map(|kernel| Some(kernel.metadata().ok()?.ctime())).max()?;
    let statistics = fs::read_to_string("/proc/stat").ok_or_debug("cannot read /proc/stat")?;
    let booted_at: i64 = statistics.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok())?;
    Some(installed_at > booted_at)
}
