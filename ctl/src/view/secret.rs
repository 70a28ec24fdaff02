//! Formats an app's secrets, whose values the daemon never sends.

use crate::output::{human, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) const fn is_pending(secret: &v1::Secret) -> bool {
    !secret.variables.is_empty() && secret.runs != secret.version
}

/// Whether the proxy asks visitors for this secret.
pub(crate) fn is_site_password(secret: &v1::Secret) -> bool {
    secret.variables.iter().any(|user| user == "proxy.password")
}

/// `is_own` says whether the app is that of the project in this directory.
pub(crate) fn apply_hint(app: &str, is_own: bool) -> String {
    let place = if is_own { String::new() } else { format!(" in the project of {app}") };
    format!(
        "to apply the change, run `relupctl deploy`{place}; `relupctl restart {app}` applies a replaced value too"
    )
}

pub(crate) fn hint(secret: &v1::Secret, app: &str, is_own: bool) -> String {
    let name = &secret.name;
    if secret.variables.is_empty() && secret.passed {
        "not used yet; the app gets it with its first deploy".to_owned()
    } else if secret.variables.is_empty() {
        format!("not used yet; it takes effect once a spec with `{{{{secret.{name}}}}}` is deployed")
    } else if secret.runs == secret.version && is_site_password(secret) {
        "every proxy of the site now requires this password".to_owned()
    } else if secret.runs == secret.version {
        "the app already uses this value".to_owned()
    } else {
        apply_hint(app, is_own)
    }
}

pub(crate) fn secrets_text(app: &str, secrets: &[v1::Secret], now: Timestamp) -> String {
    if secrets.is_empty() {
        return format!("app {app} has no secrets; set one with `relupctl secrets set {app} NAME`");
    }
    let mut table = table(&["secret", "set", "variables", "state"]);
    for secret in secrets {
        let state = match secret {
            v1::Secret { version: 0, runs: 1.., .. } => "removed; in use until the next deploy",
            v1::Secret { version: 0, .. } => "not set",
            v1::Secret { variables, runs: 0, .. } if variables.is_empty() => "not used",
            v1::Secret { variables, .. } if variables.is_empty() => "in use until the next deploy",
            v1::Secret { version, runs, .. } if version == runs => "in use",
            v1::Secret { .. } => "pending rollout",
        };
        let set_at = if secret.version == 0 { None } else { secret.set_at.as_ref() };
        let set = human::ago(set_at, now);
        let variables = human::or_dash(&secret.variables.join(", "));
        table.add_row([secret.name.clone(), set, variables, state.to_owned()]);
    }
    table.text()
}
