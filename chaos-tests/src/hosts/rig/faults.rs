//! Faults that hit one host and are healed again, made with the tools of a real host.

use super::container_hosts::ContainerHosts;
use super::disk_faults::{self, RELEASE_DISK, STATE_DISK};
use super::host::ContainerHost;
use super::install::HOST_VARIABLES;
use super::{clock_faults, network_faults};
use crate::artifacts::Samples;
use crate::cluster::APP;
use anyhow::ensure;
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
            Self::KillDaemon => host.systemctl(&["kill", "--signal=KILL", "relupd"]).await,
            Self::KillVm => host.systemctl(&["kill", "--signal=KILL", &app]).await,
            Self::PauseDaemon => host.systemctl(&["kill", "--signal=STOP", "relupd"]).await,
            Self::Partition => {
                network_faults::drop_packets(host, "iifname host0 drop", "oifname host0 drop").await
            }
            Self::Deaf => network_faults::drop_packets(host, "iifname host0 drop", "accept").await,
            Self::Loss => network_faults::lose_packets(host, 30).await,
            Self::Bandwidth => network_faults::limit_bandwidth(host).await,
            Self::FullState => disk_faults::fill_disk(host, STATE_DISK).await,
            Self::FullReleases => disk_faults::fill_disk(host, RELEASE_DISK).await,
            Self::BrokenState => host.break_state(),
            Self::HungState => host.freeze_state(),
            Self::ClockJump => clock_faults::jump_clock(host).await,
            Self::StaleCertificate => clock_faults::outlive_certificates(host).await,
            Self::CorruptStore => disk_faults::corrupt_store(host, to).await,
            Self::CorruptState => disk_faults::corrupt_state(host).await,
            Self::RestartUnit => host.systemctl(&["restart", "--no-block", &app]).await,
            Self::DeleteRelease => {
                host.run(&["rm", "-rf", &format!("/opt/{APP}/releases/{to}")]).await.map(drop)
            }
            Self::DeadlySetting => {
                let script =
                    format!("cp -a {HOST_VARIABLES} {GOOD_VARIABLES} && echo {DEADLY} >> {HOST_VARIABLES}");
                host.run(&["sh", "-c", &script]).await?;
                host.systemctl(&["kill", "--signal=KILL", &app]).await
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
            Self::PauseDaemon => host.systemctl(&["kill", "--signal=CONT", "relupd"]).await,
            Self::Partition | Self::Deaf | Self::Loss => network_faults::stop_dropping(host).await,
            Self::Bandwidth => network_faults::restore_bandwidth(host).await,
            Self::FullState => disk_faults::free_disk(host, STATE_DISK).await,
            Self::FullReleases => disk_faults::free_disk(host, RELEASE_DISK).await,
            Self::HungState => host.thaw_state(),
            Self::ClockJump | Self::StaleCertificate => clock_faults::reset_clock(host).await,
            Self::CorruptStore => disk_faults::restore_store(host).await,
            Self::CorruptState => disk_faults::restore_state(host).await,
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
    disk_faults::heal_disks(host).await?;
    restore_variables(host).await?;
    host.try_run(&["systemctl", "kill", "--signal=CONT", "relupd"]).await?;
    clock_faults::reset_clock(host).await?;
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

/// An undamaged copy of the host's variables.
const GOOD_VARIABLES: &str = "/root/shop.env";

async fn restore_variables(host: &ContainerHost) -> anyhow::Result<()> {
    let script = format!("[ ! -e {GOOD_VARIABLES} ] || mv {GOOD_VARIABLES} {HOST_VARIABLES}");
    host.run(&["sh", "-c", &script]).await.map(drop)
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
