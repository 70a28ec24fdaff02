//! `relupd drain-proxy`, which runs before systemd stops the proxy and the apps. It does not need the daemon.

use super::host::UNIT_SOCKET;
use super::master::Master;
use super::names::ENDLESS;
use relupd_core::Message;
use relupd_core::failover::NOTICE;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// relupd.lua looks for this key among the routes. No app can have that name.
const SHUTTING_DOWN: &str = ".shutdown";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fails the health URL, keeps serving for `notice`, refuses new connections, and waits up to `grace` for open requests.
pub async fn drain_proxy(notice: Duration, grace: Duration) -> Result<(), Message> {
    let master = Master::new(UNIT_SOCKET.into());
    let processes = master.processes().await?.unwrap_or_default();
    let Some(current) = processes.current() else { return Ok(()) };
    if master.backends(current).await?.is_empty() {
        return Ok(());
    }
    for worker in processes.workers {
        master.set_route(worker, SHUTTING_DOWN, "yes").await?;
    }
    sleep(notice.max(NOTICE)).await;
    if let Some(current) = master.processes().await?.unwrap_or_default().current() {
        master.refuse_clients(current).await?;
    }
    timeout(grace, until_idle(&master))
        .await
        .map_err(|_| Message::from("some requests are still open, and will be cut off"))?
}

/// Several polls in a row also cover a client that has connected, but has not sent its request yet.
async fn until_idle(master: &Master) -> Result<(), Message> {
    let mut idle_polls = 0;
    while idle_polls < 10 {
        sleep(POLL_INTERVAL).await;
        idle_polls += 1;
        for worker in master.processes().await?.unwrap_or_default().workers {
            if master
                .backends(worker)
                .await?
                .iter()
                .any(|(name, backend)| !name.ends_with(ENDLESS) && backend.open > 0)
            {
                idle_polls = 0;
            }
        }
    }
    Ok(())
}
