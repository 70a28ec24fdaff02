//! Faults that hit one host and are healed again, made with the tools of a real host.

use super::container_hosts::ContainerHosts;
use super::host::ContainerHost;
use super::install::HOST_VARIABLES;
use super::network_faults;
use crate::artifacts::Samples;
use crate::cluster::APP;
use anyhow::{Context as _, ensure};
use clap::ValueEnum;

/// No version of the app can start with this variable.
pub(crate) const DEADLY: &str = "SHOP_TRAITS=dies-as-0.1.0,0.2.0,0.3.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HostFault {
    /// SIGKILL to the daemon.
    KillDaemon,
    /// SIGKILL to the app.
    KillVm,
    /// The host goes off at once, and on again.
    PowerCut,
    /// SIGSTOP to the daemon, then SIGCONT.
    PauseDaemon,
    /// No packets in or out on the cluster network.
    Partition,
    /// Packets go out, but none come in.
    Deaf,
    /// 30 % of incoming packets are lost.
    Loss,
    /// Packets to peers arrive late.
    Delay,
    /// The cluster network carries almost nothing from this host.
    Bandwidth,
    /// The other hosts form two halves that cannot reach each other. Both reach this host.
    Bridge,
    /// The disk of the daemon's state is full.
    FullState,
    /// The disk of the releases is full.
    FullReleases,
    /// The disk of the daemon's state reports an error, and the kernel makes it read-only. A boot with a disk
    /// check repairs it.
    BrokenState,
    /// The disk of the daemon's state does not answer.
    HungState,
    /// The wall clock jumps ahead, and back again.
    ClockJump,
    /// The daemon starts with a clock by which all certificates have expired.
    StaleCertificate,
    /// Stored release files are damaged, and the target version has to be placed again.
    CorruptStore,
    /// The state file is damaged while the daemon is stopped, and restored later.
    CorruptState,
    /// The app's unit is restarted by hand.
    RestartUnit,
    /// The directory of the target version is deleted by hand.
    DeleteRelease,
    /// The host gets a variable with which the app cannot start, and the app is killed. Only a plan may apply the
    /// variable.
    DeadlySetting,
    /// An operator drains the host, if the cluster allows it.
    Drain,
    /// An operator removes a release that shares most of its files with those in use, and tries the one that runs.
    RemoveRelease,
}

impl HostFault {
    pub const ALL: [Self; 23] = [
        Self::KillDaemon,
        Self::KillVm,
        Self::PowerCut,
        Self::PauseDaemon,
        Self::Partition,
        Self::Deaf,
        Self::Loss,
        Self::Delay,
        Self::Bandwidth,
        Self::Bridge,
        Self::FullState,
        Self::FullReleases,
        Self::BrokenState,
        Self::HungState,
        Self::ClockJump,
        Self::StaleCertificate,
        Self::CorruptStore,
        Self::CorruptState,
        Self::RestartUnit,
        Self::DeleteRelease,
        Self::DeadlySetting,
        Self::Drain,
        Self::RemoveRelease,
    ];

    /// Whether the app on the host goes down.
    #[must_use]
    pub const fn ends_the_app(self) -> bool {
        match self {
            Self::KillVm
            | Self::PowerCut
            | Self::BrokenState
            | Self::Drain
            | Self::RestartUnit
            | Self::DeadlySetting => true,
            Self::KillDaemon
            | Self::PauseDaemon
            | Self::Partition
            | Self::Deaf
            | Self::Loss
            | Self::Delay
            | Self::Bandwidth
            | Self::Bridge
            | Self::FullState
            | Self::FullReleases
            | Self::HungState
            | Self::ClockJump
            | Self::StaleCertificate
            | Self::CorruptStore
            | Self::CorruptState
            | Self::RemoveRelease
            | Self::DeleteRelease => false,
        }
    }

    /// Whether the app, the disks and their files stay as they are.
    #[must_use]
    pub const fn spares_app_and_disks(self) -> bool {
        match self {
            Self::KillDaemon
            | Self::PauseDaemon
            | Self::Partition
            | Self::Deaf
            | Self::Loss
            | Self::Delay
            | Self::Bandwidth
            | Self::Bridge
            | Self::RemoveRelease
            | Self::ClockJump => true,
            Self::KillVm
            | Self::PowerCut
            | Self::FullState
            | Self::FullReleases
            | Self::BrokenState
            | Self::HungState
            | Self::StaleCertificate
            | Self::CorruptStore
            | Self::CorruptState
            | Self::RestartUnit
            | Self::DeleteRelease
            | Self::Drain
            | Self::DeadlySetting => false,
        }
    }

    /// Returns why this machine cannot inject the fault, if so.
    #[must_use]
    pub fn missing(self) -> Option<String> {
        match self {
            Self::Bandwidth => network_faults::shaping_error(),
            _ => None,
        }
    }

    /// `to` is the version that the rollout goes to.
    pub async fn inject(self, hosts: &mut ContainerHosts, index: usize, to: &str) -> anyhow::Result<()> {
        match self {
            Self::PowerCut => {
                hosts.host_mut(index).cut_power();
                return Ok(());
            }
            Self::Delay => return network_faults::start_delay(hosts, index).await,
            Self::Bridge => return network_faults::split_around(hosts, index).await,
            _ => {}
        }
        let host = &hosts.all()[index];
        let app = format!("relupd-app@{APP}");
        match self {
            Self::PowerCut | Self::Delay | Self::Bridge => Ok(()),
            Self::Drain => try_to_drain(host).await,
            Self::RemoveRelease => try_to_remove(host).await,
            Self::KillDaemon => systemctl(host, &["kill", "--signal=KILL", "relupd"]).await,
            Self::KillVm => systemctl(host, &["kill", "--signal=KILL", &app]).await,
            Self::PauseDaemon => systemctl(host, &["kill", "--signal=STOP", "relupd"]).await,
            Self::Partition => {
                network_faults::drop_packets(host, "iifname host0 drop", "oifname host0 drop").await
            }
            Self::Deaf => network_faults::drop_packets(host, "iifname host0 drop", "accept").await,
            Self::Loss => network_faults::lose_packets(host, 30).await,
            Self::Bandwidth => network_faults::limit_bandwidth(host).await,
            Self::FullState => fill_disk(host, STATE_DISK).await,
            Self::FullReleases => fill_disk(host, RELEASE_DISK).await,
            Self::BrokenState => host.break_state(),
            Self::HungState => host.freeze_state(),
            Self::ClockJump => jump_clock(host).await,
            Self::StaleCertificate => outlive_certificates(host).await,
            Self::CorruptStore => corrupt_store(host, to).await,
            Self::CorruptState => corrupt_state(host).await,
            Self::RestartUnit => systemctl(host, &["restart", "--no-block", &app]).await,
            Self::DeleteRelease => {
                host.run(&["rm", "-rf", &format!("/opt/{APP}/releases/{to}")]).await.map(drop)
            }
            Self::DeadlySetting => {
                let script =
                    format!("cp -a {HOST_VARIABLES} {GOOD_VARIABLES} && echo {DEADLY} >> {HOST_VARIABLES}");
                host.run(&["sh", "-c", &script]).await?;
                systemctl(host, &["kill", "--signal=KILL", &app]).await
            }
        }
    }

    /// Undoes a fault that does not end on its own.
    pub async fn heal(self, hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
        match self {
            Self::PowerCut | Self::BrokenState => {
                let host = hosts.host_mut(index);
                if self == Self::BrokenState {
                    host.cut_power();
                    host.check_state().await?;
                }
                host.power_on()?;
                return host.wait_until_booted().await;
            }
            Self::Delay => return network_faults::end_delay(hosts, index).await,
            Self::Bridge => return network_faults::rejoin(hosts).await,
            _ => {}
        }
        let host = &hosts.all()[index];
        match self {
            Self::PauseDaemon => systemctl(host, &["kill", "--signal=CONT", "relupd"]).await,
            Self::Partition | Self::Deaf | Self::Loss => network_faults::stop_dropping(host).await,
            Self::Bandwidth => network_faults::restore_bandwidth(host).await,
            Self::FullState => free_disk(host, STATE_DISK).await,
            Self::FullReleases => free_disk(host, RELEASE_DISK).await,
            Self::HungState => host.thaw_state(),
            Self::ClockJump | Self::StaleCertificate => reset_clock(host).await,
            Self::CorruptStore => restore_store(host).await,
            Self::CorruptState => restore_state(host).await,
            Self::DeadlySetting => restore_variables(host).await,
            Self::Drain => host.try_run(&["relupctl", "node", "undrain", host.name()]).await.map(drop),
            Self::PowerCut
            | Self::BrokenState
            | Self::Delay
            | Self::Bridge
            | Self::KillDaemon
            | Self::KillVm
            | Self::RestartUnit
            | Self::RemoveRelease
            | Self::DeleteRelease => Ok(()),
        }
    }
}

/// Undoes whatever may be left of any fault on a host that is on.
pub(crate) async fn heal_all(hosts: &mut ContainerHosts, index: usize) -> anyhow::Result<()> {
    network_faults::forget_delay(hosts, index).await;
    let host = &hosts.all()[index];
    // Usually there is nothing to undo.
    let _thawed = host.thaw_state();
    network_faults::undo_faults(host).await?;
    heal_disks(host).await?;
    restore_variables(host).await?;
    host.try_run(&["systemctl", "kill", "--signal=CONT", "relupd"]).await?;
    reset_clock(host).await?;
    // A cell may have failed before it repaired the disk that it broke.
    let written = host.try_run(&["touch", "/var/lib/relupd/written"]).await?;
    if written.code != 0 {
        HostFault::BrokenState.heal(hosts, index).await?;
    }
    let host = &hosts.all()[index];
    host.try_run(&["rm", "-f", "/var/lib/relupd/written"]).await?;
    host.try_run(&["systemctl", "reset-failed", "relupd"]).await?;
    host.run(&["systemctl", "start", "relupd"]).await.map(drop)
}

async fn systemctl(host: &ContainerHost, arguments: &[&str]) -> anyhow::Result<()> {
    host.run(&[&["systemctl"], arguments].concat()).await.map(drop)
}

/// The wall clock as one host's daemon sees it. The kernel's clock belongs to this machine, and time
/// namespaces have no wall clock, so libfaketime answers in its place. The monotonic clock is left alone.
const CLOCK_DROP_IN: &str = "/run/systemd/system/relupd.service.d/clock.conf";

/// Read whenever the daemon reads the clock.
const CLOCK_OFFSET: &str = "/run/relupd-clock";

/// Clocks must be kept within an hour of each other.
const CLOCK_JUMP: &str = "+50m";

/// Longer than a certificate is valid.
const CLOCK_AFTER_EXPIRY: &str = "+40d";

/// The clock jumps under the running daemon.
async fn jump_clock(host: &ContainerHost) -> anyhow::Result<()> {
    set_clock(host, "+0").await?;
    systemctl(host, &["restart", "relupd"]).await?;
    let pid = host.unit("relupd", "MainPID").await?;
    host.run(&["grep", "--quiet", "libfaketime", &format!("/proc/{pid}/maps")])
        .await
        .context("libfaketime is not loaded into the daemon")?;
    host.write(CLOCK_OFFSET, CLOCK_JUMP)
}

/// The daemon starts in another time.
async fn outlive_certificates(host: &ContainerHost) -> anyhow::Result<()> {
    set_clock(host, CLOCK_AFTER_EXPIRY).await?;
    systemctl(host, &["restart", "--no-block", "relupd"]).await
}

/// The clock jumps back, and the next daemon asks the kernel again.
async fn reset_clock(host: &ContainerHost) -> anyhow::Result<()> {
    if !host.path(CLOCK_DROP_IN)?.exists() {
        return Ok(());
    }
    host.write(CLOCK_OFFSET, "+0")?;
    host.run(&["rm", CLOCK_DROP_IN]).await?;
    systemctl(host, &["daemon-reload"]).await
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
    systemctl(host, &["daemon-reload"]).await
}

pub(crate) const STATE_DISK: &str = "/var/lib/relupd";
pub(crate) const RELEASE_DISK: &str = "/opt";

/// Undamaged copies are kept next to the damaged files.
const GOOD_STORE: &str = "/var/lib/relupd/store.good";
const STORE: &str = "/var/lib/relupd/store";
const GOOD_STATE_FILE: &str = "/var/lib/relupd/raft.redb.good";
const STATE_FILE: &str = "/var/lib/relupd/raft.redb";

/// An undamaged copy of the host's variables.
const GOOD_VARIABLES: &str = "/root/shop.env";

async fn restore_variables(host: &ContainerHost) -> anyhow::Result<()> {
    let script = format!("[ ! -e {GOOD_VARIABLES} ] || mv {GOOD_VARIABLES} {HOST_VARIABLES}");
    host.run(&["sh", "-c", &script]).await.map(drop)
}

/// Uses up all space, down to the last block. `dd` is expected to fail.
pub(crate) async fn fill_disk(host: &ContainerHost, directory: &str) -> anyhow::Result<()> {
    let filler = format!("{directory}/filler");
    host.try_run(&["dd", "if=/dev/zero", &format!("of={filler}"), "bs=64k"]).await?;
    host.try_run(&["dd", "if=/dev/zero", &format!("of={filler}"), "bs=512", "oflag=append", "conv=notrunc"])
        .await?;
    host.path(&filler)?.exists().then_some(()).context("the disk was not filled")
}

pub(crate) async fn free_disk(host: &ContainerHost, directory: &str) -> anyhow::Result<()> {
    host.run(&["rm", &format!("{directory}/filler")]).await.map(drop)
}

/// Changes a byte in every stored file of more than 1 KiB, and removes the placed version.
async fn corrupt_store(host: &ContainerHost, to: &str) -> anyhow::Result<()> {
    let script = format!(
        "cp -a {STORE} {GOOD_STORE} && \
         find {STORE} -type f -size +1k | while read -r file; do \
             printf X | dd of=\"$file\" bs=1 seek=700 conv=notrunc status=none; \
         done && \
         rm -rf /opt/{APP}/releases/{to} /opt/{APP}/versions/{to}"
    );
    host.run(&["sh", "-c", &script]).await.map(drop)
}

/// Files that were fetched again meanwhile are the same.
async fn restore_store(host: &ContainerHost) -> anyhow::Result<()> {
    let script =
        format!("[ ! -d {GOOD_STORE} ] || {{ cp -a {GOOD_STORE}/. {STORE}/ && rm -rf {GOOD_STORE}; }}");
    host.run(&["sh", "-c", &script]).await.map(drop)
}

/// Overwrites the head of the state file. The copy is made while the daemon is stopped: a restored file must
/// be as new as the one that the daemon last used.
async fn corrupt_state(host: &ContainerHost) -> anyhow::Result<()> {
    systemctl(host, &["stop", "relupd"]).await?;
    host.run(&["cp", "-a", STATE_FILE, GOOD_STATE_FILE]).await?;
    host.run(&["dd", "if=/dev/urandom", &format!("of={STATE_FILE}"), "bs=4k", "count=4", "conv=notrunc"])
        .await?;
    systemctl(host, &["start", "--no-block", "relupd"]).await
}

async fn restore_state(host: &ContainerHost) -> anyhow::Result<()> {
    let state = host.unit("relupd", "ActiveState").await?;
    ensure!(state != "active", "the daemon on {} runs with a damaged state file", host.name());
    systemctl(host, &["stop", "relupd"]).await?;
    host.run(&["mv", GOOD_STATE_FILE, STATE_FILE]).await?;
    host.try_run(&["systemctl", "reset-failed", "relupd"]).await?;
    systemctl(host, &["start", "relupd"]).await
}

/// Undoes whatever may be left.
async fn heal_disks(host: &ContainerHost) -> anyhow::Result<()> {
    for directory in [STATE_DISK, RELEASE_DISK] {
        host.run(&["rm", "-f", &format!("{directory}/filler")]).await?;
    }
    restore_store(host).await?;
    if host.path(GOOD_STATE_FILE)?.exists() { restore_state(host).await } else { Ok(()) }
}

/// It is refused while the host takes part in a rollout. It expires, because there may be no quorum to end it.
async fn try_to_drain(host: &ContainerHost) -> anyhow::Result<()> {
    host.try_run(&["relupctl", "--timeout", "5s", "node", "drain", host.name(), "--for", "10s"])
        .await
        .map(drop)
}

async fn try_to_remove(host: &ContainerHost) -> anyhow::Result<()> {
    let release =
        async |command, what| host.try_run(&["relupctl", "--timeout", "5s", "release", command, what]).await;
    host.copy(&Samples::shared().await?.archive("0.4.0"), "/root/spare.tar.gz")?;
    release("push", "/root/spare.tar.gz").await?;
    release("rm", "0.4.0").await?;
    let current = host.run(&["readlink", "/opt/shop/current"]).await?;
    let version = current.trim().trim_start_matches("versions/");
    ensure!(release("rm", version).await?.code != 0, "{version} was removed while {} runs it", host.name());
    Ok(())
}
