//! Finds out whether an update of this host waits for a reboot.

use procfs::{CurrentSI as _, KernelStats};
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use relupd_sys::program::is_unit;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Whether this host needs a reboot. Never if systemd does not run the daemon, which then does not manage the machine.
pub(super) fn is_needed() -> bool {
    is_unit() && (Path::new("/run/reboot-required").exists() || has_new_kernel().unwrap_or(false))
}

/// Whether a kernel was installed since the boot; `None` if that is unknown, as in a container. Debian creates
/// `reboot-required` for a kernel only if unattended-upgrades is installed.
fn has_new_kernel() -> Option<bool> {
    let files = if_found(fs::read_dir("/boot")).ok_or_debug("cannot list /boot")??.flatten();
    let kernels = files.filter(|file| file.file_name().to_string_lossy().starts_with("vmlinuz-"));
    let installed_at = kernels.filter_map(|kernel| Some(kernel.metadata().ok()?.ctime())).max()?;
    let booted_at =
        KernelStats::current().ok_or_debug("cannot read the time of the boot")?.btime.cast_signed();
    Some(installed_at > booted_at)
}
