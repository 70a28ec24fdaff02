//! Decides what a host does for the visitors of an app. Commands, `status`, the dashboard and alerts all get it from
//! [`Service::of`].

use crate::Message;
use serde::{Deserialize, Serialize};

/// Whether a host's proxy listens for an app where it should.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyState {
    Listening,
    /// With the reason, as the line of a [`Message`].
    Down(String),
    /// The daemon has not checked it yet.
    #[serde(other)]
    Unknown,
}

impl ProxyState {
    #[must_use]
    pub fn problem(&self) -> Option<Message> {
        match self {
            Self::Down(reason) => Some(Message::from_line(reason)),
            Self::Listening | Self::Unknown => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Its own instance is healthy, and visitors reach it.
    Serves,
    /// Its proxy passes the requests to another host. The site stays up, but this host is not in service.
    Forwards,
    /// Visitors get no response from it, however healthy its instance is.
    ProxyDown,
    /// Its instance is not known to be healthy, or its proxy is not known to listen.
    NotServing,
}

impl Service {
    /// `proxy` is `None` if the app is not behind the proxy, or if the host runs a relupd that does not report it.
    #[must_use]
    pub const fn of(is_healthy: bool, proxy: Option<&ProxyState>, is_forwarding: bool) -> Self {
        match proxy {
            Some(ProxyState::Down(_)) => Self::ProxyDown,
            Some(ProxyState::Unknown) => Self::NotServing,
            Some(ProxyState::Listening) | None if is_healthy => Self::Serves,
            Some(ProxyState::Listening) | None if is_forwarding => Self::Forwards,
            Some(ProxyState::Listening) | None => Self::NotServing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_serves_only_with_a_healthy_instance_and_a_proxy_that_is_known_to_listen() {
        let down = ProxyState::Down("nginx has its port".to_owned());
        for (is_healthy, proxy, is_forwarding, expected) in [
            (true, None, false, Service::Serves),
            (true, Some(&ProxyState::Listening), false, Service::Serves),
            (true, Some(&ProxyState::Unknown), false, Service::NotServing),
            (true, Some(&down), false, Service::ProxyDown),
            (false, Some(&down), true, Service::ProxyDown),
            (false, Some(&ProxyState::Listening), true, Service::Forwards),
            (false, Some(&ProxyState::Listening), false, Service::NotServing),
        ] {
            assert_eq!(Service::of(is_healthy, proxy, is_forwarding), expected, "{is_healthy} {proxy:?}");
        }
    }
}
