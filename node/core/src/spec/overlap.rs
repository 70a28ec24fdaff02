//! Decides whether a spec allows two instances at once.

use super::app::{AppSpec, DriverKind, HealthCheck, Probe, ServiceKind};
use super::listen::{ListenBy, Overlap, names_port};
use super::template::secrets_in;
use crate::toml_reader::Section;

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
            Some(match next.is_behind_proxy() {
                true => "the running VM was not started with this [proxy]",
                false => "the running VM was not started with this [listen]",
            })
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
}

/// Reports keys that conflict with `[listen]` or with an overlap.
pub(super) fn check_together(root: &Section<'_, '_>, spec: &AppSpec) {
    let (overlap, revert_deadline) = (spec.upgrade.overlap.as_deref().copied(), spec.upgrade.revert_deadline);
    let Some(listen) = &spec.listen else {
        if overlap.is_some() {
            root.reject(
                "upgrade",
                "`restart = \"overlap\"` needs `[proxy]` or `[listen]`, which gives each slot its own port",
            );
        }
        return;
    };
    let section = if spec.is_behind_proxy() { "proxy" } else { "listen" };
    let has_two_ports = listen.ports[0] != listen.ports[1];
    if matches!(spec.driver, DriverKind::Restart { .. }) {
        root.reject(section, "needs `driver = \"erlang\"`: other drivers have no link to the app");
    }
    match &spec.service {
        ServiceKind::Child if listen.by == ListenBy::Redirect => root.reject(
            "listen",
            "`by = \"redirect\"` needs `service.kind = \"systemd\"`: only a unit running as root can redirect a port",
        ),
        ServiceKind::Systemd { unit } if has_two_ports && *unit != format!("relupd-app@{}.service", spec.name) => {
            root.reject(section, format_args!("needs relupd's own units: {unit} does not support slot b"));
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
    // Unless the spec sets PORT, relupd does.
    let gets_port =
        !spec.environment.contains_key("PORT") || spec.environment.values().any(|text| names_port(text));
    if spec.is_behind_proxy() && has_two_ports && !gets_port {
        root.reject(
            "proxy",
            "has two ports, but no variable passes {{app.port}} to the app; remove PORT from `[environment]`",
        );
    }
    let Some(Overlap { drain }) = overlap else { return };
    if spec.is_behind_proxy() && !has_two_ports {
        return root.reject(
            "upgrade",
            "`restart = \"overlap\"` needs two ports; use {{app.port}} in `[environment]` and in the health checks instead of a fixed port",
        );
    }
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
