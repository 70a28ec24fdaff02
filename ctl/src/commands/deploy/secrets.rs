//! Checks that the secrets of a spec are set, before anything is built.

use crate::connection::{Session, TargetArgs, answer};
use relupd_core::ensure;
use relupd_core::spec::{AppSpec, SIGNING_KEY};
use relupd_proto::api::v1;
use relupd_release::Digest;

/// Returns the app's secrets.
pub(super) async fn require(
    session: &Session,
    spec: &AppSpec,
    target: &TargetArgs,
) -> anyhow::Result<Vec<v1::Secret>> {
    let app = spec.name.to_string();
    let known = match answer(session.apps().list_secrets(v1::ListSecretsRequest { app: app.clone() }).await) {
        Err(error) if error.has_code("not-found") => Vec::new(),
        listed => listed?.secrets,
    };
    let mut missing = Vec::from_iter(spec.required_secrets());
    missing.retain(|name| !known.iter().any(|secret| secret.name == *name && secret.version > 0));
    // On one machine, any random value will do.
    if target.local && missing.contains(&SIGNING_KEY) {
        let value = Digest::from_bytes(rand::random()).to_string().into();
        let request = v1::SetSecretRequest { app: app.clone(), name: SIGNING_KEY.to_owned(), value };
        answer(session.apps().set_secret(request).await)?;
        missing.retain(|name| *name != SIGNING_KEY);
    }
    ensure!(
        missing.is_empty(),
        "these secrets of {app} are not set: {}", missing.join(", ");
        hint: "run `relupctl secrets import {app} FILE` with a .env file, or `relupctl secrets set \
         {app} NAME` for each"
    );
    Ok(known)
}
