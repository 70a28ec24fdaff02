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
use tokio::time::timeout;

const UNIT: &str = "relupd-proxy.service";

/// Each takes about 5 MB, and more with many certificates.
pub(super) const MAX_OLD_WORKERS: usize = 8;

/// How many commands in a row a worker must ignore, each for five seconds. An old worker gets no visitors, so its
/// replacement is less urgent than the connections that the others would lose.
const IGNORED_BY_CURRENT: u32 = 3;
const IGNORED_BY_OLD: u32 = 12;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Watchdog {
    pub(super) master: Arc<Master>,
    pub(super) service: ProxyService,
    pub(super) bus: SystemBus,
    /// Of a proxy that the daemon has started.
    pub(super) pid_file: PathBuf,
}

impl Watchdog {
    /// Checks each worker once. Returns the number of old ones.
    pub(super) async fn check(&self) -> usize {
        let processes = self.master.processes().await.ok_or_debug("cannot list the proxy's workers");
        let workers = processes.flatten().unwrap_or_default().workers;
        for (age, &worker) in workers.iter().enumerate() {
            if self.is_frozen(worker, age == 0).await {
                tracing::warn!(worker, "a worker of the proxy is frozen; restarting the proxy");
                self.kill().await.ok_or_warn("cannot restart the proxy");
                return 0;
            }
            if age > MAX_OLD_WORKERS {
                // Its clients reconnect to the current worker. It exits once its other requests have finished.
                self.master.end_streams(worker).await.ok_or_debug("cannot end the streams of an old worker");
            }
        }
        workers.len().saturating_sub(1)
    }

    /// An overloaded worker may ignore the daemon and still serve, and killing it would only add to the load.
    async fn is_frozen(&self, worker: u32, is_current: bool) -> bool {
        for _ in 0..if is_current { IGNORED_BY_CURRENT } else { IGNORED_BY_OLD } {
            if !self.master.is_silent(worker).await {
                return false;
            }
        }
        let ignores_visitors = self.ignores_visitors().await;
        if is_current { ignores_visitors } else { !ignores_visitors }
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
