//! Formats an app's secrets, whose values the daemon never sends.

use crate::output::{human, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn hint(secret: &v1::Secret) -> String {
    let name = &secret.name;
    if secret.variables.is_empty() {
        format!(
            "not used yet; it takes effect once a spec with `{{{{secret.{name}}}}}` in [environment] is deployed"
        )
    } else if secret.runs == secret.version {
        "the app already uses this value".to_owned()
    } else {
        "it takes effect with the next rollout".to_owned()
    }
}

pub(crate) fn secrets_text(app: &str, secrets: &[v1::Secret], now: Timestamp) -> String {
    if secrets.is_empty() {
        return format!("app {app} has no secrets; set one with `relupctl app secret set {app} NAME`");
    }
    let mut table = table(&["secret", "set", "variables", "state"]);
    for secret in secrets {
        let state = match secret {
            v1::Secret { version: 0, runs: 1.., .. } => "removed; in use until the next rollout",
            v1::Secret { version: 0, .. } => "not set",
            v1::Secret { variables, runs: 0, .. } if variables.is_empty() => "not used",
            v1::Secret { variables, .. } if variables.is_empty() => "in use until the next rollout",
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
