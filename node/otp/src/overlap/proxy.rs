//! What the driver needs from the host's proxy, which the daemon owns.

use crate::error::Result;
use async_trait::async_trait;
use relupd_core::route::{Instances, Route};
use relupd_core::slots::Slot;
use std::fmt::Debug;

/// The host's proxy, for one app.
#[async_trait]
pub trait AppProxy: Debug + Send + Sync {
    /// Decides the route, and returns once the proxy follows it. `None` if the app is not behind the proxy.
    async fn route(&self, instances: &Instances) -> Result<Option<Route>>;

    /// The requests that this slot has not answered yet. Websockets and event streams do not count.
    async fn open_requests(&self, slot: Slot) -> Result<u64>;
}
