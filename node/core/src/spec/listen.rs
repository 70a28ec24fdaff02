//! `[listen]`, which routes clients to an app's serving instance, and `upgrade.restart`, which depends on it.

use super::parse::check_text;
use super::template::secrets_in;
use super::{AppSpec, DriverKind, HealthCheck, Probe, ServiceKind, check};
use crate::slots::Slot;
use crate::toml_reader::{NOT_NEGATIVE, Section};
use regex::Regex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

/// Holds a [`Listening`]. As a variable it is part of the revision, so a rollback restores it.
pub const LISTEN_VARIABLE: &str = "RELUPD_LISTEN";

/// Passes the descriptor of the listening socket to the app.
pub const SOCKET_VARIABLE: &str = "RELUPD_SOCKET";

/// Constant, so that tasks and dry runs can read the configuration too. It is higher than any descriptor that a start
/// script or relupd has open.
pub const SOCKET_DESCRIPTOR: i32 = 64;

/// Without `[listen]` this is literal text.
static OWN_PORT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\{\{\s*app\.port\s*\}\}").expect("a regular expression"));

const DEFAULT_DRAIN: Duration = Duration::from_secs(30);

/// Takes effect with a rollout. Since format 11.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listen {
    /// Where clients connect. May use node variables.
    pub address: String,
    pub by: ListenBy,
    /// `{{app.port}}` in slots a and b.
    pub ports: [u16; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ListenBy {
    /// Each instance gets a listening socket for the address.
    Socket,
    /// The kernel redirects the address to the serving instance's port.
    Redirect,
}

/// `restart = "overlap"`. Since format 11.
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
            ListenBy::Redirect => *slot.of(&self.ports),
        }
    }
}

pub(super) fn names_port(text: &str) -> bool {
    OWN_PORT.is_match(text)
}

pub(super) fn with_port(text: &str, port: u16) -> String {
    OWN_PORT.replace_all(text, port.to_string()).into_owned()
}

impl HealthCheck {
    fn names_port(&self) -> bool {
        self.probe.texts().iter().any(|text| names_port(text))
    }
}

impl Probe {
    /// The strings that may use variables.
    pub(super) fn texts(&self) -> &[String] {
        match self {
            Self::Http { url: text, .. } | Self::Tcp { address: text } => std::slice::from_ref(text),
            Self::Exec { command } => command,
        }
    }
}

impl AppSpec {
    /// Why a VM with these settings cannot overlap with one that has `next`; `None` if it can. A rollback checks this
    /// VM while the other is still running, so the health checks of both must be per slot.
    #[must_use]
    pub fn against_overlap(&self, next: &Self) -> Option<&'static str> {
        let tells_slots_apart = |spec: &Self| spec.health.checks.iter().all(HealthCheck::names_port);
        if self.listen.is_none() || self.listen != next.listen {
            Some("the running VM was not started with this [listen]")
        } else if self.user != next.user {
            Some("the user changes")
        } else if self.distribution.mode != next.distribution.mode {
            Some("the distribution mode changes")
        } else if !tells_slots_apart(self) || !tells_slots_apart(next) {
            Some("a health check of the earlier settings lacks {{app.port}}")
        } else {
            None
        }
    }

    /// Without `[listen]`, `{{app.port}}` in `[environment]` is valid, but probably not meant literally.
    pub(super) fn port_stays_text(&self) -> Option<String> {
        let (name, _) =
            self.environment.iter().find(|(_, value)| self.listen.is_none() && names_port(value))?;
        Some(format!("`{{{{app.port}}}}` in {name} is not expanded, because the spec has no `[listen]`"))
    }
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

pub(super) fn overlap(upgrade: &mut Section<'_, '_>) -> Option<Overlap> {
    let overlaps = upgrade.choice("restart", &[("stop", false), ("overlap", true)], false);
    if !overlaps && upgrade.has("drain") {
        upgrade.reject("drain", "allowed only with `restart = \"overlap\"`");
    }
    let drain = upgrade.duration("drain", NOT_NEGATIVE, DEFAULT_DRAIN);
    overlaps.then_some(Overlap { drain })
}

/// Reports keys that conflict with `[listen]` or with an overlap.
pub(super) fn check_together(root: &Section<'_, '_>, spec: &AppSpec) {
    let (overlap, revert_deadline) = (spec.upgrade.overlap.as_deref().copied(), spec.upgrade.revert_deadline);
    let Some(listen) = &spec.listen else {
        if overlap.is_some() {
            root.reject(
                "upgrade",
                "`restart = \"overlap\"` needs `[listen]`, which gives each slot its own port",
            );
        }
        return;
    };
    if matches!(spec.driver, DriverKind::Restart { .. }) {
        root.reject("listen", "needs `driver = \"erlang\"`: other drivers have no link to the app");
    }
    match &spec.service {
        ServiceKind::Child if listen.by == ListenBy::Redirect => root.reject(
            "listen",
            "`by = \"redirect\"` needs `service.kind = \"systemd\"`: only a unit running as root can redirect a port",
        ),
        ServiceKind::Systemd { unit } if *unit != format!("relupd-app@{}.service", spec.name) => {
            root.reject("listen", format_args!("needs relupd's own units: {unit} does not support slot b"));
        }
        ServiceKind::Child | ServiceKind::Systemd { .. } => {}
    }
    for (name, _) in
        spec.environment.iter().filter(|(_, text)| names_port(text) && !secrets_in(text).is_empty())
    {
        root.reject(
            "environment",
            format_args!("{name}: a variable cannot contain both a secret and {{{{app.port}}}}"),
        );
    }
    let Some(Overlap { drain }) = overlap else { return };
    for check in spec.health.checks.iter().filter(|check| !check.names_port()) {
        let name = &check.name;
        root.reject(
            "health",
            format_args!(
                "check {name:?} cannot tell the old instance from the new one; point it at {{{{app.port}}}}, or remove `restart = \"overlap\"`"
            ),
        );
    }
    if drain >= revert_deadline / 2 {
        root.reject("upgrade", "`revert_deadline` must be more than twice `drain`: a rollback also drains");
    }
}
