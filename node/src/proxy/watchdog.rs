//! Restarts a proxy whose worker has frozen, and bounds the number of old workers.

use super::master::Master;
use super::process::{ChildProxy, ProxyService};
use crate::http_client;
use relupd_core::{Message, causes, message};
use relupd_host::service::systemd::{ManagerProxy, SystemBus};
use relupd_sys::failure::LogFailure as _;
use rustix::process::Signal;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const UNIT: &str = "relupd-proxy.service";

/// Each takes about 5 MB, and more with many certificates.
pub(super) const MAX_OLD_WORKERS: usize = 8;

/// How many checks in a row the proxy must ignore, each for five seconds. While it still serves visitors, a restart is
/// less urgent than the connections that it would end.
const IGNORED_WITHOUT_VISITORS: u32 = 3;
const IGNORED_WITH_VISITORS: u32 = 12;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Watchdog {
    pub(super) master: Arc<Master>,
    pub(super) service: ProxyService,
    pub(super) bus: SystemBus,
    /// Of a proxy that the daemon has started.
    pub(super) pid_file: PathBuf,
}

/// The process that has ignored a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Silent {
    /// The commands that wait for any frozen worker soon take up all of its connections.
    Master,
    CurrentWorker,
    OldWorker,
}

impl Watchdog {
    /// Checks each worker once, or until it is clear whether it is frozen. Returns the number of old ones.
    pub(super) async fn check(&self) -> usize {
        let mut ignored = 0;
        loop {
            let silent = match self.responding_workers().await {
                Ok(workers) => return self.bound(&workers).await,
                Err(silent) => silent,
            };
            ignored += 1;
            // An overloaded worker may ignore the daemon and still serve, and killing it would only add to the load.
            let is_frozen = (ignored >= IGNORED_WITH_VISITORS && silent != Silent::CurrentWorker)
                || (ignored >= IGNORED_WITHOUT_VISITORS && self.ignores_visitors().await);
            if is_frozen {
                tracing::warn!("a worker of the proxy is frozen; restarting the proxy");
                self.kill().await.ok_or_warn("cannot restart the proxy");
                return 0;
            }
        }
    }

    /// The current worker comes first. A failure takes five seconds, even if the socket refuses the command at once.
    async fn responding_workers(&self) -> Result<Vec<u32>, Silent> {
        let pace = sleep(TIMEOUT);
        let asked = async {
            let workers =
                self.master.processes().await.map_err(|_| Silent::Master)?.unwrap_or_default().workers;
            for (age, &worker) in workers.iter().enumerate() {
                let silent = if age == 0 { Silent::CurrentWorker } else { Silent::OldWorker };
                self.master.ping(worker).await.map_err(|_| silent)?;
            }
            Ok(workers)
        }
        .await;
        if asked.is_err() {
            pace.await;
        }
        asked
    }

    /// Ends the streams of the oldest workers, whose clients then reconnect to the current one. Each exits once its other
    /// requests have finished. Returns the number of old workers.
    async fn bound(&self, workers: &[u32]) -> usize {
        for &worker in workers.iter().skip(1 + MAX_OLD_WORKERS) {
            self.master.end_streams(worker).await.ok_or_debug("cannot end the streams of an old worker");
        }
        workers.len().saturating_sub(1)
    }

    async fn ignores_visitors(&self) -> bool {
        let address = self.service.listen.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::LOCALHOST, 80)));
        let Ok(client) = http_client::unverified().no_proxy().timeout(TIMEOUT).build() else { return false };
        client
            .get(format!("http://{address}/.relupd/health/"))
            .send()
            .await
            .is_err_and(|error| error.is_timeout())
    }

    /// A frozen worker keeps its listening sockets, so a reload would not help. systemd or the daemon then starts the proxy
    /// from its files.
    async fn kill(&self) -> Result<(), Message> {
        if !self.service.is_unit {
            return ChildProxy::new(self.pid_file.clone()).kill().map_err(|error| causes(&error));
        }
        let killing = async {
            let manager = ManagerProxy::new(&self.bus.connection().await?).await?;
            manager.kill_unit(UNIT, "all", Signal::KILL.as_raw()).await
        };
        let killed = timeout(TIMEOUT, killing).await.map_err(|_| message!("systemd did not respond"))?;
        killed.map_err(|error| causes(&error).with_hint(format!("run `systemctl restart {UNIT}`")))
    }
}
