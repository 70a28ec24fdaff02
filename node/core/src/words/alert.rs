//! Text for the start and the end of an alert.

use super::names::Names;
use crate::message::escaped;
use crate::state::webhook::alert::{Alert, AlertStart, Topic};

/// Describes an alert that has begun. An event of an old release has no `start`.
pub(super) fn raised(alert: &Alert, start: Option<&AlertStart>, names: &dyn Names) -> String {
    let mut text = problem(alert, names);
    // A certificate expires on a known day, so the time at which that was noticed means nothing.
    if let Some(AlertStart { since, cause, .. }) = start
        && alert.topic() != Topic::CertificateExpiring
    {
        text += &format!(", since {}", since.strftime("%T UTC"));
        if !cause.is_empty() {
            text += &format!(": {}", escaped(cause));
        }
    }
    match hint(alert) {
        Some(hint) => format!("{text}; {hint}"),
        None => text,
    }
}

pub(super) fn resolved(alert: &Alert, names: &dyn Names) -> String {
    format!("resolved: {}", problem(alert, names))
}

fn problem(alert: &Alert, names: &dyn Names) -> String {
    match alert {
        Alert::InstanceDown { app, node } => format!("app {app} is down or unhealthy on {}", names.of(*node)),
        Alert::CrashLoop { app, node } => format!("app {app} keeps exiting on {}", names.of(*node)),
        Alert::ProxyDown { node } => format!("the proxy on {} is down", names.of(*node)),
        Alert::VmLimit { app, node } => format!("app {app} is near a limit of its VM on {}", names.of(*node)),
        Alert::UnconnectedVms { app } => format!("some VMs of app {app} are not connected to each other"),
        Alert::SplitMnesia { app } => {
            format!("the Mnesia database of app {app} is split, so its copies diverge")
        }
        Alert::HostLost { node } => format!("node {} is unreachable", names.of(*node)),
        Alert::DiskLow { node } => format!("node {} is low on disk space", names.of(*node)),
        Alert::NodeCertificate { node } => {
            format!("the certificate of node {} was not renewed, and expires within a week", names.of(*node))
        }
        Alert::OperatorCertificate { name } => {
            format!("the certificate of operator {name} expires within 30 days")
        }
        Alert::SiteCertificate { domain, .. } => format!("{domain} needs a new certificate"),
    }
}

/// The command that shows the details, for an alert whose cause does not fit in a line.
fn hint(alert: &Alert) -> Option<String> {
    match alert {
        Alert::UnconnectedVms { app } => Some(format!("see `relupctl app peers {app}`")),
        Alert::SplitMnesia { .. } => Some("see `relupctl status`".to_owned()),
        Alert::SiteCertificate { app, .. } => Some(format!("see `relupctl app certificate list {app}`")),
        _ => None,
    }
}
