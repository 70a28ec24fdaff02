//! An app's secrets, without their values.

use super::time;
use relupd_core::spec::secrets_in;
use relupd_core::state::app::App;
use relupd_proto::api::v1;
use std::collections::BTreeSet;

/// The secrets that are set, or that the spec or the current revision refers to.
pub(crate) fn secrets(app: &App) -> Vec<v1::Secret> {
    let spec = &app.spec;
    let used = spec.used_secrets();
    let runs = app.current.as_ref().and_then(|current| app.settings.get(&current.settings));
    let running = runs.into_iter().flat_map(|runs| runs.used_secrets().into_keys());
    let names: BTreeSet<&str> =
        spec.secrets.keys().map(String::as_str).chain(used.keys().copied()).chain(running).collect();
    let secret = |name: &str| {
        let version = spec.secrets.get(name).copied();
        let set = version.and_then(|version| app.secrets.get(name)?.get(&version));
        let variables = spec.environment.iter().filter(|(_, value)| secrets_in(value).contains(&name));
        v1::Secret {
            name: name.to_owned(),
            version: version.unwrap_or_default(),
            set_at: set.map(|set| time(set.set_at)),
            variables: variables.map(|(name, _)| name.clone()).collect(),
            runs: runs.and_then(|runs| *runs.used_secrets().get(name)?).unwrap_or_default(),
        }
    };
    names.into_iter().map(secret).collect()
}
