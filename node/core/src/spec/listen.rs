//! `[listen]`, which routes clients to an app's serving instance, and `upgrade.restart`, which depends on it.

use super::check;
use super::https::Acme;
use super::template::check_text;
use crate::slots::Slot;
use crate::toml_reader::{NOT_NEGATIVE, Section};
use regex::Regex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

/// The variable that holds a [`Listening`]. As a variable it is part of the revision, so a rollback restores it.
pub const LISTEN_VARIABLE: &str = "RELUPD_LISTEN";

/// Passes the descriptor of the listening socket to the app.
pub const SOCKET_VARIABLE: &str = "RELUPD_SOCKET";

/// The descriptor of the listening socket. It is constant, so that tasks and dry runs can read the configuration too, and
/// higher than any descriptor that a start script or relupd has open.
pub const SOCKET_DESCRIPTOR: i32 = 64;

/// Matches `{{app.port}}`, which is literal text without `[listen]`.
static OWN_PORT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\{\{\s*app\.port\s*\}\}").expect("a regular expression"));

pub(super) const DEFAULT_DRAIN: Duration = Duration::from_secs(30);

/// How clients reach an app. A change takes effect with a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listen {
    /// Where clients connect; behind the proxy, the address of slot a. May use node variables.
    pub address: String,
    pub by: ListenBy,
    /// `{{app.port}}` in slots a and b. They are equal for an app with a fixed port behind the proxy.
    pub ports: [u16; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ListenBy {
    /// Each instance gets a listening socket for the address.
    Socket,
    /// The kernel redirects the address to the serving instance's port.
    Redirect,
    /// The host's proxy forwards requests to the serving instance's port. Written as `[proxy]`.
    Proxy,
}

/// The part of `[proxy]` that takes effect as soon as it is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    /// If empty, the app gets the requests that no other app claims.
    pub domains: BTreeSet<String>,
    /// The networks of load balancers, whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    pub trusted: BTreeSet<String>,
    /// Turns on automatic certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<Acme>,
    /// Names, and the domain that each redirects to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redirects: BTreeMap<String, String>,
    /// Names, and the address of the program on the host that serves each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, SocketAddr>,
    /// Whether a client that sends no name, or one without a certificate, gets this app's certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub default_certificate: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub request_log: bool,
    /// Whether a host without a healthy instance forwards requests to another host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover: bool,
    /// The networks whose visitors need no password.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub allow: BTreeSet<String>,
    /// The name of the secret that holds the site's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret: Option<String>,
    /// The path at which the app lists further names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domains_from: Option<String>,
    /// Unless this is empty, the app gets only these prefixes of its domains, and other apps get the rest.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub paths: BTreeSet<String>,
}

impl Proxy {
    /// Whether the proxy refuses some visitors.
    #[must_use]
    pub fn is_private(&self) -> bool {
        !self.allow.is_empty() || self.password_secret.is_some()
    }

    /// What a client could reach at the app's own port, although the proxy keeps visitors from it.
    #[must_use]
    pub fn guards(&self) -> Option<&'static str> {
        let list = self.domains_from.as_ref().map(|_| "the list at `proxy.domains_from` is private");
        self.is_private().then_some("the site is private").or(list)
    }

    /// Every name that the app claims, starting with its own domains. Empty if it has no domains.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.domains.iter().chain(self.redirects.keys()).chain(self.services.keys())
    }

    /// Whether the app itself responds at this name.
    #[must_use]
    pub fn serves(&self, name: &str) -> bool {
        if self.redirects.contains_key(name) || self.services.contains_key(name) {
            return false;
        }
        self.domains.contains(name)
            || wildcard_of(name).is_some_and(|wildcard| self.domains.contains(&wildcard))
    }

    /// The path to show in a URL. Empty unless the app has only some paths.
    #[must_use]
    pub fn first_path(&self) -> &str {
        self.paths.first().map_or("", String::as_str)
    }

    /// The domain to show in a URL.
    #[must_use]
    pub fn first_domain(&self) -> Option<&str> {
        let exact = self.domains.iter().find(|domain| !is_wildcard(domain));
        exact.or(self.domains.first()).map(String::as_str)
    }
}

#[must_use]
pub fn is_wildcard(domain: &str) -> bool {
    domain.starts_with("*.")
}

/// The wildcard that would cover this name. As in a certificate, it stands for exactly one label.
#[must_use]
pub fn wildcard_of(name: &str) -> Option<String> {
    name.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

/// The settings of `restart = "overlap"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlap {
    /// How long the old instance may keep its connections.
    pub drain: Duration,
}

/// `[listen]` on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    pub address: SocketAddr,
    pub by: ListenBy,
    pub ports: [u16; 2],
    /// The variables whose values differ in slot b. The environment itself has the values for slot a.
    pub of_b: BTreeMap<String, String>,
}

impl Listening {
    /// Reads the value of [`LISTEN_VARIABLE`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    #[must_use]
    pub fn of(environment: &BTreeMap<String, String>) -> Option<Self> {
        Self::parse(environment.get(LISTEN_VARIABLE)?)
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let own = serde_json::to_string(self).expect("it has only strings and numbers");
        let socket = (self.by == ListenBy::Socket).then(|| (SOCKET_VARIABLE, SOCKET_DESCRIPTOR.to_string()));
        socket.into_iter().chain([(LISTEN_VARIABLE, own)]).map(|(name, value)| (name.to_owned(), value))
    }

    /// The local port of client connections to this slot.
    #[must_use]
    pub const fn port_of_clients(&self, slot: Slot) -> u16 {
        match self.by {
            ListenBy::Socket => self.address.port(),
            ListenBy::Redirect | ListenBy::Proxy => *slot.of(&self.ports),
        }
    }

    /// Where the proxy reaches the instance in this slot.
    #[must_use]
    pub const fn of_slot(&self, slot: Slot) -> SocketAddr {
        SocketAddr::new(self.address.ip(), *slot.of(&self.ports))
    }
}

pub(super) fn names_port(text: &str) -> bool {
    OWN_PORT.is_match(text)
}

pub(super) fn with_port(text: &str, port: u16) -> String {
    OWN_PORT.replace_all(text, port.to_string()).into_owned()
}

pub(super) fn listen(root: &mut Section<'_, '_>) -> Option<Listen> {
    let is_present = root.has("listen");
    let mut section = root.section("listen");
    if !is_present {
        return None;
    }
    let address = section.required("address", "\"0.0.0.0:8080\"");
    if let Some(text) = &address {
        check_text(&section, "address", text, |text| check::listen_address(text).map(drop));
    }
    if !section.has("by") {
        section.reject(
            "by",
            "missing; use \"socket\" if the app accepts a listening socket, or \"redirect\" if it only accepts a port",
        );
    }
    let by = section.choice(
        "by",
        &[("socket", ListenBy::Socket), ("redirect", ListenBy::Redirect)],
        ListenBy::Socket,
    );
    let public = address.as_deref().and_then(|text| text.rsplit_once(':')?.1.parse().ok());
    let ports = match section.integers("ports", 1024..=u16::MAX).as_deref() {
        Some(&[a, b]) if a != b && ![Some(a), Some(b)].contains(&public) => [a, b],
        Some(_) | None => {
            let remedy = "expected two different ports above 1023, one per slot and neither used by `address`, e.g. [8081, 8082]";
            section.reject("ports", remedy);
            [1, 1]
        }
    };
    section.finish();
    Some(Listen { address: address.unwrap_or_default(), by, ports })
}

/// Returns the settings of an overlap, and the drain of a stop and start if the spec sets one.
pub(super) fn restart(upgrade: &mut Section<'_, '_>) -> (Option<Overlap>, Option<Duration>) {
    let overlaps = upgrade.choice("restart", &[("stop", false), ("overlap", true)], false);
    let mut duration = |key| upgrade.has(key).then_some(upgrade.duration(key, NOT_NEGATIVE, DEFAULT_DRAIN));
    let (drain, hold_drain) = (duration("drain"), duration("hold_drain"));
    match overlaps {
        true => (Some(Overlap { drain: drain.unwrap_or(DEFAULT_DRAIN) }), hold_drain),
        false => (None, hold_drain.or(drain)),
    }
}
