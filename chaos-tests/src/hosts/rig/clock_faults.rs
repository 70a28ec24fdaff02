//! Changes the wall clock of one host's daemon. The kernel's clock belongs to this machine, and time namespaces have no
//! wall clock, so libfaketime answers in its place. The monotonic clock is left alone.

use super::host::ContainerHost;
use anyhow::Context as _;

const CLOCK_DROP_IN: &str = "/run/systemd/system/relupd.service.d/clock.conf";

/// Read whenever the daemon reads the clock.
const CLOCK_OFFSET: &str = "/run/relupd-clock";

/// Clocks must be kept within an hour of each other.
const CLOCK_JUMP: &str = "+50m";

/// Longer than a certificate is valid.
const CLOCK_AFTER_EXPIRY: &str = "+40d";

/// The clock jumps under the running daemon.
pub(super) async fn jump_clock(host: &ContainerHost) -> anyhow::Result<()> {
    set_clock(host, "+0").await?;
    host.systemctl(&["restart", "relupd"]).await?;
    let pid = host.unit("relupd", "MainPID").await?;
    host.run(&["grep", "--quiet", "libfaketime", &format!("/proc/{pid}/maps")])
        .await
        .context("libfaketime is not loaded into the daemon")?;
    host.write(CLOCK_OFFSET, CLOCK_JUMP)
}

/// The daemon starts in another time.
pub(super) async fn outlive_certificates(host: &ContainerHost) -> anyhow::Result<()> {
    set_clock(host, CLOCK_AFTER_EXPIRY).await?;
    host.systemctl(&["restart", "--no-block", "relupd"]).await
}

/// The clock jumps back, and the next daemon asks the kernel again.
pub(super) async fn reset_clock(host: &ContainerHost) -> anyhow::Result<()> {
    if !host.path(CLOCK_DROP_IN)?.exists() {
        return Ok(());
    }
    host.write(CLOCK_OFFSET, "+0")?;
    host.run(&["rm", CLOCK_DROP_IN]).await?;
    host.systemctl(&["daemon-reload"]).await
}

pub(crate) async fn set_clock(host: &ContainerHost, offset: &str) -> anyhow::Result<()> {
    host.run(&["mkdir", "-p", "/run/systemd/system/relupd.service.d"]).await?;
    let library = host.run(&["sh", "-c", "echo /usr/lib/*/faketime/libfaketime.so.1"]).await?;
    let unit = format!(
        "[Service]\nEnvironment=LD_PRELOAD={} FAKETIME_TIMESTAMP_FILE={CLOCK_OFFSET} FAKETIME_NO_CACHE=1 \
         FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1\n",
        library.trim()
    );
    host.write(CLOCK_OFFSET, offset)?;
    host.write(CLOCK_DROP_IN, &unit)?;
    host.systemctl(&["daemon-reload"]).await
}
