//! Replaces an instance without losing requests.
//!
//! A hold uses one slot:
//!
//! 1. [`Traffic::stop`] has the proxy hold new requests, lets the open ones finish, and stops the instance.
//! 2. The driver starts the next instance.
//! 3. The daemon calls [`Traffic::follow`] after each health check. Once they pass, the proxy forwards the held requests.
//!
//! An overlap uses both:
//!
//! 1. `begin_overlap` makes the running instance the old one, which keeps serving.
//! 2. The driver starts the next instance in the other slot.
//! 3. Once that is healthy, `hand_over` sends new requests to it. If it fails, `swap` goes back.
//! 4. `drain_old` waits for the old instance's requests, until the agent cancels it after `upgrade.drain`.
//! 5. `end_old` stops the old instance.
//!
//! A hot upgrade keeps the instance, and may need [`Traffic::hold_for_load`].
//!
//! No step sets a route. Each records a fact and calls `follow`, and [`relupd_core::route`] derives the route from the
//! facts. That lets the next step, or the next daemon, finish a step that was interrupted.

use super::interfaces::{AppProxy, Result};
use super::kernel::Kernel;
use super::slots::SlotRecord;
use crate::driver::backend::Overlap;
use crate::service::ServiceState;
use crate::service::slots::instance;
use async_trait::async_trait;
use relupd_core::driver::{DriverError, Revision};
use relupd_core::instance::Contact;
use relupd_core::route::{Action, HOLD_FOR_LOAD, Instances, Route, Stopping};
use relupd_core::slots::{OldInstance, Role, Slot};
use relupd_core::spec::ListenBy;
use relupd_core::{chain, failover, message};
use relupd_sys::fail_point;
use relupd_sys::failure::LogFailure as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

/// How often open requests are counted while new ones wait.
const HOLD_POLL: Duration = Duration::from_millis(50);

/// The same in an overlap. Handshakes from before the handover finish within two polls.
const OVERLAP_POLL: Duration = Duration::from_millis(250);

/// If requests are still open after this long, a held upload may be blocking them.
const UPLOADS_HELD: Duration = Duration::from_secs(1);

/// A request that outlasts a hold of this length is slow.
const BRIEF_HOLD: Duration = Duration::from_secs(1);
const BETWEEN_HOLDS: Duration = Duration::from_secs(5);

/// Held requests check their route at least this often.
const ROUTE_CHECK: Duration = Duration::from_millis(100);

/// Enough for every held upload to check its route.
const UPLOADS_RELEASED: Duration = Duration::from_millis(250);

/// The lease of a hold for a load ends with a whole second, so it lasts between one and two.
const LOAD_RENEWAL: Duration = Duration::from_millis(500);

pub struct Traffic {
    slots: Arc<SlotRecord>,
    /// `None` if the driver runs without a cluster.
    proxy: Option<Arc<dyn AppProxy>>,
    pub kernel: Kernel,
    stop_grace: Duration,
    /// It is not stored: the next daemon finds out for itself whether the instance is still healthy.
    stopping: watch::Sender<Option<Stopping>>,
    is_loading: AtomicBool,
    is_direct: AtomicBool,
    /// Keeps a route that was decided on older facts from replacing a newer one.
    routing: Mutex<()>,
    /// The slot that this daemon last sent new connections to, if known.
    steered: Mutex<Option<Slot>>,
}

/// The slot gets no requests while this exists.
struct Closed<'t>(&'t Traffic);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.stopping.send_replace(None);
        self.0.is_loading.store(false, Ordering::Relaxed);
    }
}

impl Traffic {
    /// `inbox` is the path of a socket that only the app can reach.
    pub fn new(
        slots: Arc<SlotRecord>,
        proxy: Option<Arc<dyn AppProxy>>,
        stop_grace: Duration,
        inbox: PathBuf,
    ) -> Self {
        Self {
            kernel: Kernel { slots: Arc::clone(&slots), inbox, redirect_failure: watch::Sender::default() },
            slots,
            proxy,
            stop_grace,
            stopping: watch::Sender::default(),
            is_loading: AtomicBool::default(),
            is_direct: AtomicBool::default(),
            routing: Mutex::default(),
            steered: Mutex::default(),
        }
    }

    /// Brings the proxy in line with the instances that run now. `None` if the app is not behind the proxy.
    pub async fn follow(&self) -> Result<Option<Route>> {
        let Some(proxy) = &self.proxy else { return Ok(None) };
        let _routing = self.routing.lock().await;
        let serving = self.slots.read().await?.serving();
        let instances = Instances {
            serving,
            vms: Slot::BOTH.map(|slot| self.slots.vms.liveness(slot)),
            contact: self.slots.vms.contact(serving),
            stopping: *self.stopping.borrow(),
            is_loading: self.is_loading.load(Ordering::Relaxed),
            is_direct: self.is_direct.load(Ordering::Relaxed),
        };
        proxy.route(&instances).await
    }

    /// The error is only logged, because a broken proxy must not keep operators from starting or stopping the app.
    pub async fn follow_or_warn(&self) -> Result<Option<Route>> {
        self.follow().await.inspect_err(|error| {
            tracing::warn!(app = %self.slots.app, error = chain(error), "cannot update the app's route");
        })
    }

    /// Call this before a start and after a removal. Without the proxy, the app may need the proxy's ports.
    pub async fn expect(&self, is_behind_proxy: bool) {
        self.is_direct.store(!is_behind_proxy, Ordering::Relaxed);
        let _logged = self.follow_or_warn().await;
    }

    /// Holds new requests until `loading` has ended, which is first polled once they are held.
    pub async fn hold_for_load(&self, loading: impl Future) {
        let closed = Closed(self);
        self.is_loading.store(true, Ordering::Relaxed);
        let holding = async {
            let mut loading = std::pin::pin!(loading);
            let _logged = self.follow_or_warn().await;
            fail_point::step("proxy", "held").await;
            while timeout(LOAD_RENEWAL, &mut loading).await.is_err() {
                let _logged = self.follow_or_warn().await;
            }
        };
        let _expired = timeout(HOLD_FOR_LOAD.saturating_sub(ROUTE_CHECK), holding).await;
        drop(closed);
        let _logged = self.follow_or_warn().await;
    }

    /// Stops the instance in this slot. `afterwards` runs before the slot can get requests again.
    pub async fn stop(&self, slot: Slot, afterwards: impl Future<Output = Result<()>>) -> Result<()> {
        let _closed = self.close(slot).await;
        self.stop_process(slot).await?;
        afterwards.await?;
        self.slots.vms.has_stopped(slot).await;
        Ok(())
    }

    /// If the instance is serving, new requests are held and it finishes the open ones.
    async fn close(&self, slot: Slot) -> Closed<'_> {
        if self.slots.is_connected(slot) && self.proxy.as_ref().is_some_and(|proxy| proxy.is_leaving_peers())
        {
            let _logged = self.follow_or_warn().await;
            sleep(failover::NOTICE).await;
        }
        let closed = Closed(self);
        let patience = self.proxy.as_ref().map(|proxy| proxy.serving_drain()).unwrap_or_default();
        let _or_still_slow =
            self.within_grace(slot, timeout(patience, self.outlast_slow_requests(slot))).await;
        let is_holding = match self.announce(slot, false).await {
            Ok(None) => return closed,
            Ok(Some(route)) if route.slot == slot => route.action == Action::Hold,
            Ok(Some(_)) => {
                self.report_open_requests(slot, "upgrade.drain").await;
                return closed;
            }
            // Some workers may be holding, and the drain tries again to tell the others.
            Err(_) => true,
        };
        fail_point::step("proxy", "held").await;
        let limit = self.proxy.as_ref().map(|proxy| proxy.hold_drain()).unwrap_or_default();
        let drained = self.within_grace(slot, timeout(limit, self.drain(slot, is_holding))).await;
        let _logged = self.announce(slot, false).await;
        if drained.is_some_and(|in_time| in_time.is_err()) {
            self.report_open_requests(slot, "upgrade.hold_drain").await;
        }
        fail_point::step("proxy", "drained").await;
        closed
    }

    /// Returns once a hold would be short. As long as requests outlast a brief one, the instance keeps serving, so that
    /// one slow request does not make every visitor wait.
    async fn outlast_slow_requests(&self, slot: Slot) {
        while self.open_requests(slot).await.is_some_and(|open| open > 0)
            && matches!(self.announce(slot, false).await, Ok(Some(route)) if route.slot == slot && route.action == Action::Hold)
            && timeout(BRIEF_HOLD, self.until_idle(slot)).await.is_err()
        {
            let slow = self.open_requests(slot).await;
            self.stopping.send_replace(None);
            let _logged = self.follow_or_warn().await;
            let has_one_ended = async {
                while self.open_requests(slot).await >= slow {
                    sleep(OVERLAP_POLL).await;
                }
            };
            // New requests hide that on a busy instance.
            let _or_busy = timeout(BETWEEN_HOLDS, has_one_ended).await;
        }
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
            sleep(HOLD_POLL).await;
            idle_polls = if self.open_requests(slot).await == Some(0) { idle_polls + 1 } else { 0 };
        }
    }

    async fn stop_process(&self, slot: Slot) -> Result<()> {
        let service = &self.slots.both;
        let name = instance(self.slots.app.as_str(), slot);
        let stopping = service.stop(&name, self.stop_grace);
        // A VM may close its link long before it has stopped, so only a silence that has already begun counts.
        if !matches!(self.slots.vms.contact(slot), Contact::Silent(_)) {
            return Ok(stopping.await?);
        }
        if let Some(stopped) = self.within_grace(slot, stopping).await {
            return Ok(stopped?);
        }
        service.exits().forced(&message!("the VM was killed, because it had not responded for a minute"));
        Ok(service.stop(&name, Duration::ZERO).await?)
    }

    /// Waits for the VM in this slot, but not once it has been silent for too long.
    async fn within_grace<T>(&self, slot: Slot, waiting: impl Future<Output = T>) -> Option<T> {
        let mut waiting = std::pin::pin!(waiting);
        while !self.has_spent_grace(slot) {
            if let Ok(result) = timeout(OVERLAP_POLL, &mut waiting).await {
                return Some(result);
            }
        }
        None
    }

    fn has_spent_grace(&self, slot: Slot) -> bool {
        self.slots.vms.contact(slot).has_spent_grace()
    }

    /// `None` if they cannot be counted.
    async fn open_requests(&self, slot: Slot) -> Option<u64> {
        let Some(proxy) = &self.proxy else { return Some(0) };
        proxy.open_requests(slot).await.ok_or_debug("cannot count the open requests")
    }

    /// Some servers still finish their requests while they stop, which the proxy cannot tell.
    async fn report_open_requests(&self, slot: Slot, key: &str) {
        let requests = match self.open_requests(slot).await {
            None | Some(0) => return,
            Some(1) => "1 request was".to_owned(),
            Some(open) => format!("{open} requests were"),
        };
        self.slots.both.exits().forced(&message!(
            "{requests} still open when the instance was stopped, and may have been cut off";
            hint: "to wait longer, raise `{key}`"
        ));
    }

    /// Sends new connections to the serving slot, unless this daemon has already done so.
    async fn steer(&self) -> Result<()> {
        let mut steered = self.steered.lock().await;
        let slot = self.slots.read().await?.serving();
        if *steered == Some(slot) {
            return Ok(());
        }
        *steered = None;
        if !self.slots.is_connected(slot) {
            return Err(DriverError::VmGone { what: "steer connections" });
        }
        match self.follow().await? {
            Some(_) => self.kernel.redirect_to(None).await?,
            None => self.kernel.steer(slot).await?,
        }
        *steered = Some(slot);
        Ok(())
    }

    /// Steers unconditionally, because the VM or the kernel's rules may have changed.
    pub async fn force_steer(&self) -> Result<()> {
        *self.steered.lock().await = None;
        self.steer().await
    }

    /// Keeps new connections from the old instance, if there is another one that can take them.
    async fn steer_away(&self) -> Result<()> {
        let serving = self.slots.read().await?.serving();
        if self.slots.is_connected(serving) && !self.has_spent_grace(serving) {
            self.steer().await?;
        }
        Ok(())
    }

    pub(super) async fn has_lost_redirect(&self) -> bool {
        let Some(slot) = *self.steered.lock().await else { return true };
        self.kernel.has_lost_redirect(slot).await
    }
}

#[async_trait]
impl Overlap for Traffic {
    async fn old_instance(&self) -> Result<Option<OldInstance>> {
        Ok(self.slots.read().await?.old_instance)
    }

    async fn begin_overlap(&self, running: &Revision) -> Result<()> {
        // The kernel must prefer this instance before the other one listens.
        self.force_steer().await?;
        self.slots.write(self.slots.read().await?.swapped(Some(running.clone()))).await
    }

    async fn swap(&self, running: Option<&Revision>) -> Result<()> {
        // The instance that becomes the old one never continues as a trial.
        self.slots.vms.end_trial()?;
        self.slots.write(self.slots.read().await?.swapped(running.cloned())).await?;
        self.slots.vms.update_files().await;
        Ok(())
    }

    async fn hand_over(&self) -> Result<()> {
        let before = self.slots.read().await?;
        self.slots.write(before.with_role(Role::Draining)).await?;
        let steered = self.steer().await;
        if steered.is_err() {
            self.slots.write(before).await?;
        }
        steered
    }

    async fn drain_old(&self) -> Result<()> {
        self.steer_away().await?;
        let old = self.slots.read().await?.current.other();
        if self.has_spent_grace(old) || self.slots.state_of(old).await? == ServiceState::Stopped {
            return Ok(());
        }
        let Some(listening) = self.slots.vms.listening(old).await? else { return Ok(()) };
        let mut idle_polls = 0;
        while idle_polls < 2 {
            sleep(OVERLAP_POLL).await;
            let mut is_busy = self.slots.vms.drain(old, listening.port_of_clients(old)).await?;
            // The proxy's connections include idle ones, and websockets that only the stop will close.
            if listening.by == ListenBy::Proxy {
                is_busy = self.open_requests(old).await != Some(0);
            }
            idle_polls = if is_busy { 0 } else { idle_polls + 1 };
        }
        Ok(())
    }

    async fn end_old(&self) -> Result<()> {
        self.steer_away().await?;
        self.stop_old().await
    }

    async fn stop_old(&self) -> Result<()> {
        let slots = self.slots.read().await?;
        if slots.old_instance.is_none() {
            return Ok(());
        }
        let old = slots.current.other();
        let _closed = self.close(old).await;
        self.slots.write(slots.with_role(Role::Ending)).await?;
        self.stop_process(old).await?;
        // An instance that is still connected would look like one without a record.
        self.slots.vms.has_stopped(old).await;
        // An interrupted swap may have left the files of the instance that has just stopped.
        self.slots.vms.update_files().await;
        self.slots.write(slots.alone()).await
    }
}
