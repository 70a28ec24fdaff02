//! What moving traffic needs from the host's proxy, and from the app's driver.

use async_trait::async_trait;
use relupd_core::driver::{DriverError, Liveness};
use relupd_core::instance::Contact;
use relupd_core::route::{Instances, Route};
use relupd_core::slots::Slot;
use relupd_core::spec::Listening;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

pub(super) type Result<T> = std::result::Result<T, DriverError>;

/// The host's proxy, for one app.
#[async_trait]
pub trait AppProxy: Debug + Send + Sync {
    /// Decides the route, and returns once the proxy follows it. `None` if the app is not behind the proxy.
    async fn route(&self, instances: &Instances) -> Result<Option<Route>>;

    /// The requests that this slot has not answered yet. Websockets and event streams do not count.
    async fn open_requests(&self, slot: Slot) -> Result<u64>;

    /// Whether peers may be forwarding to this host, although it will not start another instance.
    fn is_leaving_peers(&self) -> bool;

    /// The spec's `upgrade.hold_drain`.
    fn hold_drain(&self) -> Duration;

    /// How long an instance that is about to stop keeps serving while it has slow requests.
    fn serving_drain(&self) -> Duration;
}

/// The VMs in an app's two slots.
#[async_trait]
pub trait SlotVms: Send + Sync {
    fn liveness(&self, slot: Slot) -> Liveness;

    fn contact(&self, slot: Slot) -> Contact;

    /// Makes the driver's other steps act on this slot.
    fn set_current(&self, slot: Slot);

    /// Call this after the slot's process has exited. It returns once the driver knows.
    async fn has_stopped(&self, slot: Slot);

    /// The address and ports that the VM was started with.
    async fn listening(&self, slot: Slot) -> Result<Option<Listening>>;

    /// Tells the VM that it gets new connections. It sends its listening socket to `inbox`, if given.
    async fn serve(&self, slot: Slot, inbox: Option<&Path>) -> Result<()>;

    /// Tells the VM that it gets no new connections. Returns whether it still has any on this port.
    async fn drain(&self, slot: Slot, port: u16) -> Result<bool>;

    /// Makes the next start boot the permanent release.
    fn end_trial(&self) -> Result<()>;

    /// Gives the working directory, which both slots share, the files of the current slot's release.
    async fn update_files(&self);
}
