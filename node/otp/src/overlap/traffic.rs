//! Keeps the host's proxy from sending requests to an instance that relupd stops.

use crate::error::Result;
use crate::instance::slots::SlotRecord;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::chain;
use relupd_core::route::{Action, HOLD_DRAIN, Instances, Route, Stopping};
use relupd_core::slots::Slot;
use relupd_sys::fail_point;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// If requests are still open after this long, a held upload may be blocking them.
const UPLOADS_HELD: Duration = Duration::from_secs(1);

/// Held requests check their route every 100 ms.
const UPLOADS_RELEASED: Duration = Duration::from_millis(250);

pub struct Traffic {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) slots: Arc<SlotRecord>,
    /// It is not stored: the next daemon finds out for itself whether the instance is still healthy.
    pub(crate) stopping: watch::Sender<Option<Stopping>>,
    pub(crate) is_direct: AtomicBool,
    /// Keeps a route that was decided on older facts from replacing a newer one.
    pub(crate) routing: Mutex<()>,
}

/// The slot gets no requests while this exists.
pub(crate) struct Closed<'t>(&'t Traffic);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.stopping.send_replace(None);
    }
}

impl Traffic {
    /// Brings the proxy in line with the instances that run now.
    pub async fn follow(&self) -> Result<Option<Route>> {
        let Some(proxy) = &self.settings.proxy else { return Ok(None) };
        let _routing = self.routing.lock().await;
        let serving = self.slots.read().await?.serving();
        let vms = Slot::BOTH.map(|slot| self.vm.link.liveness_of(slot));
        let (stopping, is_direct) = (*self.stopping.borrow(), self.is_direct.load(Ordering::Relaxed));
        proxy.route(&Instances { serving, vms, stopping, is_direct }).await
    }

    /// The error is only logged, because a broken proxy must not keep operators from starting or stopping the app.
    pub(crate) async fn follow_or_warn(&self) -> Result<Option<Route>> {
        self.follow().await.inspect_err(|error| {
            tracing::warn!(app = %self.settings.app, error = chain(error), "cannot update the app's route");
        })
    }

    /// Call this before a start and after a removal. Without the proxy, the app may need the proxy's ports.
    pub(crate) async fn expect(&self, is_behind_proxy: bool) {
        self.is_direct.store(!is_behind_proxy, Ordering::Relaxed);
        let _logged = self.follow_or_warn().await;
    }

    /// Call this before stopping an instance. If it is serving, new requests are held and it finishes the open ones.
    pub(crate) async fn close(&self, slot: Slot) -> Closed<'_> {
        let closed = Closed(self);
        let is_holding = match self.announce(slot, false).await {
            Ok(Some(route)) if route.slot == slot => route.action == Action::Hold,
            Ok(_) => return closed,
            // Some workers may be holding, and the drain tries again to tell the others.
            Err(_) => true,
        };
        fail_point::step("proxy", "held").await;
        if timeout(HOLD_DRAIN, self.drain(slot, is_holding)).await.is_err() {
            tracing::warn!(app = %self.settings.app, "stopping the app although requests may be open");
            let _logged = self.announce(slot, false).await;
        }
        fail_point::step("proxy", "drained").await;
        closed
    }

    async fn announce(&self, slot: Slot, takes_uploads: bool) -> Result<Option<Route>> {
        self.stopping.send_replace(Some(Stopping { slot, takes_uploads }));
        self.follow_or_warn().await
    }

    async fn drain(&self, slot: Slot, is_holding: bool) {
        while timeout(UPLOADS_HELD, self.until_idle(slot)).await.is_err() {
            if is_holding {
                let _logged = self.announce(slot, true).await;
                sleep(UPLOADS_RELEASED).await;
                let _logged = self.announce(slot, false).await;
            }
        }
    }

    /// The second poll sees a request that had its route already, but was not counted yet.
    async fn until_idle(&self, slot: Slot) {
        let mut idle_polls = 0;
        while idle_polls < 2 {
            sleep(POLL_INTERVAL).await;
            idle_polls = if self.is_busy(slot).await { 0 } else { idle_polls + 1 };
        }
    }

    /// A slot whose requests cannot be counted may have some.
    pub(crate) async fn is_busy(&self, slot: Slot) -> bool {
        let Some(proxy) = &self.settings.proxy else { return false };
        !matches!(proxy.open_requests(slot).await, Ok(0))
    }
}
