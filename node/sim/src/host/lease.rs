//! An app's permit on its host, and the state of its guard.

use crate::clock::Clock;
use relupd_core::lease::Permit;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct HostLease {
    pub permit: Permit,
    pub is_guarded: bool,
    /// When the app that the guard is stopping has exited.
    pub exits_at: Option<Duration>,
    /// A copy of the host's clock, by which the permit ends.
    pub clock: Clock,
    /// A process has started since the last `take_start`.
    pub has_started: bool,
}

impl Default for HostLease {
    fn default() -> Self {
        Self {
            permit: Permit::Unneeded,
            is_guarded: false,
            exits_at: None,
            clock: Clock::new(0, 0),
            has_started: false,
        }
    }
}
