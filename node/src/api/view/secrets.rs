//! An app's secrets, without their values.

use super::time;
use relupd_core::format::Format;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::secret::SecretOrigin;
use relupd_core::state::secret::SecretVersion;
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// `None` if the app has neither a spec nor a secret.
pub(crate) fn secrets(state: &ClusterState, app: &AppName) -> Option<Vec<v1::Secret>> {
    let early = |(name, versions): (&String, &BTreeMap<u64, Arc<SecretVersion>>)| {
        let (version, secret) = versions.first_key_value()?;
        Some(v1::Secret {
            name: name.clone(),
            version: *version,
            set_at: Some(time(secret.set_at)),
            passed: state.format >= Format::OF_0_7 && secret.origin != SecretOrigin::UnusedBeforeRaise,
            ..Default::default()
        })
    };
    state.apps.get(app).map(of_app).or_else(|| state.early_secrets.get(app)?.iter().map(early).collect())
}

/// The secrets that are set, or that the spec or the current revision refers to.
fn of_app(app: &App) -> Vec<v1::Secret> {
    let spec = &app.spec;
    let used = spec.required_secrets();
    let runs = app.current.as_ref().and_then(|current| app.settings.get(&current.settings));
    let running = runs.into_iter().flat_map(|runs| runs.used_secrets().into_keys());
    let names: BTreeSet<&str> = spec.secrets.keys().map(String::as_str).chain(used).chain(running).collect();
    let secret = |name: &str| {
        let version = spec.secrets.get(name).copied();
        let set = version.and_then(|version| app.secrets.get(name)?.get(&version));
        let in_environment = runs.and_then(|runs| *runs.used_secrets().get(name)?);
        // The proxy always uses the newest version of a site's password.
        let in_proxy = version.filter(|_| app.password_secret() == Some(name));
        v1::Secret {
            name: name.to_owned(),
            version: version.unwrap_or_default(),
            set_at: set.map(|set| time(set.set_at)),
            variables: spec.users_of_secret(name),
            passed: spec.passes_secret(name),
            runs: in_environment.or(in_proxy).unwrap_or_default(),
        }
    };
    names.into_iter().map(secret).collect()
}
