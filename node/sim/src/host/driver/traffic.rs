//! Keeps requests away from an instance that is about to stop, like `relupd_host::traffic`.

use super::Driver;
use relupd_core::route::Stopping;
use relupd_core::slots::Slot;

/// The slot gets no requests while this exists.
pub(super) struct Closed(Driver);

impl Drop for Closed {
    fn drop(&mut self) {
        self.0.with(|state| state.proxy.stopping.remove(&self.0.id));
    }
}

impl Driver {
    /// Call this before stopping an instance. If it is serving, new requests are held and it finishes the open ones.
    pub(super) async fn close(&self, slot: Slot) -> Closed {
        let closed = Closed(self.clone());
        let route = self.with(|state| {
            state.proxy.stopping.insert(self.id, Stopping { slot, takes_uploads: false });
            state.follow();
            state.proxy.route_at(state.now)
        });
        if route.is_some_and(|(_, routed)| routed == slot) {
            self.pause(100, 2000).await;
        }
        closed
    }
}
