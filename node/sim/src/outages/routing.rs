//! S17: a request does not go back and forth, and gets the best instance that its host can reach.

use super::host::SiteHost;
use relupd_core::failover::Tier;
use relupd_core::instance::InstanceState;
use relupd_core::route::{Action, Route};

pub(super) struct RoutedHost<'h> {
    pub(super) host: &'h SiteHost,
    pub(super) route: Route,
    pub(super) state: InstanceState,
    pub(super) is_on_trial: bool,
}

impl RoutedHost<'_> {
    fn would_forward_to(&self, peer: &Self) -> bool {
        let lowest = self.route.failover.forwards_to;
        self.host.node != peer.host.node
            && self.host.reaches(peer.host)
            && lowest.is_some()
            && peer.route.failover.offers >= lowest
    }

    /// What the daemon knows about the instance, whatever its route says.
    fn tier(&self) -> Option<Tier> {
        match self.state {
            _ if self.host.is_stopping => None,
            InstanceState::Healthy => Some(Tier::Healthy),
            InstanceState::Unhealthy if !self.is_on_trial => Some(Tier::Running),
            _ => None,
        }
    }
}

/// Follows a request to this host, as relupd.lua does. Returns what is wrong.
pub(super) fn check(entry: &RoutedHost<'_>, all: &[RoutedHost<'_>]) -> Option<&'static str> {
    let peers = all.iter().filter(|peer| entry.would_forward_to(peer));
    let peer = peers.max_by_key(|peer| peer.route.failover.offers);
    if peer.is_some_and(|peer| peer.would_forward_to(entry)) {
        return Some("it and a peer forward to each other");
    }
    let end = peer.unwrap_or(entry);
    let best =
        all.iter().filter(|other| entry.host.reaches(other.host)).filter_map(RoutedHost::tier).max()?;
    let is_served = end.route.action == Action::Forward;
    if best == Tier::Healthy && (!is_served || end.state.is_failing()) {
        return Some("a request does not reach a healthy instance, although there is one");
    }
    if end.route.action == Action::Refuse || (is_served && matches!(end.state, InstanceState::Hung { .. })) {
        return Some("a request fails, although an instance is running");
    }
    None
}
