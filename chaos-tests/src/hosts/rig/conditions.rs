//! Options that make test hosts and their surroundings more like real ones. See `docs/internals/test-hosts.md`.

use super::clients::ClientProgram;
use super::ufw::UfwScope;
use std::time::Duration;

/// By default there is no delay, no limit on the uplink, no ufw, and only our own load client.
#[derive(Clone, Debug, Default)]
pub struct HostConditions {
    /// Applies to clients and laptops. Traffic between hosts is not delayed.
    pub round_trip: Option<Duration>,
    /// The rate at which each laptop can send, in kbit/s.
    pub uplink_kbit: Option<u32>,
    /// Needs an image with Debian's package lists, from which the hosts install ufw.
    pub ufw: Option<UfwScope>,
    /// These visit the app behind the proxy whenever our load client does.
    pub clients: Vec<ClientProgram>,
}

impl HostConditions {
    /// Fills in every unset option with what a typical user has: a distant server with ufw, and a home uplink.
    #[must_use]
    pub fn or_realistic(mut self) -> Self {
        self.round_trip.get_or_insert(Duration::from_millis(80));
        self.uplink_kbit.get_or_insert(1000);
        self.ufw.get_or_insert(UfwScope::Public);
        if self.clients.is_empty() {
            self.clients = vec![ClientProgram::Curl, ClientProgram::Chromium];
        }
        self
    }
}
