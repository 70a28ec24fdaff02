//! Completes the specs that callers bring with the values that relupd derives, and generates a first signing key.

use crate::api::context::ApiContext;
use crate::api::error::{internal, refused, unavailable};
use crate::cluster::{Sealed, SecretKeeper};
use relupd_core::checks::cookie;
use relupd_core::format::Format;
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_core::message;
use relupd_core::spec::{AppSpec, DistributionMode, DriverKind, ReleaseTraits, SIGNING_KEY};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::command::Command;
use relupd_core::state::release::ReleaseRecord;
use relupd_core::state::secret::SecretOrigin;
use relupd_core::words::{DerivedValue, derived_changes};
use tonic::Status;

/// The spec as the cluster stores it for the release with this version. Without one, that is the current or else the
/// newest release. Below format 16 nothing is derived, so a spec that relies on it is refused.
pub(super) async fn complete(
    context: &ApiContext,
    state: &ClusterState,
    written: &AppSpec,
    version: Option<&ReleaseVersion>,
) -> Result<AppSpec, Status> {
    let app = state.apps.get(&written.name);
    let traits = match release_for(state, written, version) {
        Some(record) if written.driver == DriverKind::Erlang => traits_of(context, record, app).await?,
        Some(_) | None => ReleaseTraits::default(),
    };
    let mut spec = written.with_defaults(&traits, app.and_then(App::running_distribution).as_ref());
    if state.format < Format::OF_0_7 {
        refuse_new_defaults(state, &spec)?;
        return Ok(written.as_explicit());
    }
    if version.is_some() {
        refuse_guessable_cookie(state, &spec, &traits)?;
    }
    // What a failed first deploy has found may be gone. The next one looks again.
    if let Some(refusal) =
        app.filter(|app| app.current.is_some()).and_then(|app| app.against_instances(&spec))
    {
        return Err(refused(refusal));
    }
    let storage = app.map(|app| app.data_policy_with(&spec).storage).unwrap_or_default();
    spec.derived.iter_mut().for_each(|derived| derived.storage = storage.clone());
    Ok(spec)
}

fn release_for<'s>(
    state: &'s ClusterState,
    spec: &AppSpec,
    version: Option<&ReleaseVersion>,
) -> Option<&'s ReleaseRecord> {
    let current = state.apps.get(&spec.name).and_then(|app| Some(&app.current.as_ref()?.version));
    match version.or(current) {
        Some(version) => state.release(&spec.release, version).ok(),
        None => state
            .releases
            .get(&spec.release)?
            .values()
            .map(AsRef::as_ref)
            .max_by_key(|record| record.pushed_at),
    }
}

async fn traits_of(
    context: &ApiContext,
    record: &ReleaseRecord,
    app: Option<&App>,
) -> Result<ReleaseTraits, Status> {
    let has_library = |name: &str| record.library(name).is_some();
    match (context.member()?.releases.start_texts(&record.id).await, app) {
        (Some(texts), _) => Ok(ReleaseTraits::new(has_library, &texts)),
        // No host may have the files, as after a restore. The app's distribution then stays as it is.
        (None, Some(app)) => Ok(ReleaseTraits::like(has_library, &app.spec)),
        (None, None) => Err(unavailable(message!(
            "cannot read release {} from any host", record.id.version;
            hint: "check the hosts with `relupctl status`, or deploy the release again"
        ))),
    }
}

fn refuse_new_defaults(state: &ClusterState, spec: &AppSpec) -> Result<(), Status> {
    let applied = state.apps.get(&spec.name).map(|app| &app.spec);
    let mut keys = spec.defaults_relied_on(applied);
    let mentioned = spec.required_secrets();
    let had_variable = |name: &str| {
        applied.is_none_or(|applied| applied.environment.get(name) == Some(&format!("{{{{secret.{name}}}}}")))
    };
    let is_lost = |name: &String| {
        !mentioned.contains(name.as_str()) && !spec.environment.contains_key(name) && had_variable(name)
    };
    let lost = Vec::from_iter(state.secret_versions(&spec.name).into_keys().filter(is_lost));
    keys.extend(lost.iter().map(|name| format!("environment.{name}")));
    if keys.is_empty() {
        return Ok(());
    }
    let refusal = message!(
        "the spec relies on defaults that require format {}, but the cluster uses format {}", Format::OF_0_7, state.format;
        hint: "upgrade relupd on every node, then run `relupctl cluster raise-format`; until then, set in the spec: `{}`",
        keys.join("`, `")
    );
    Err(refused(match lost.is_empty() {
        true => refusal,
        false => refusal.with_hint("to drop a secret's variable, first make it empty, and remove the secret"),
    }))
}

/// The mode `both` is exempt, because it is the way to TLS.
fn refuse_guessable_cookie(
    state: &ClusterState,
    spec: &AppSpec,
    traits: &ReleaseTraits,
) -> Result<(), Status> {
    let has_own = cookie::VARIABLES
        .iter()
        .any(|name| state.secrets_to_pass(&spec.name).iter().any(|secret| secret == name));
    let is_exposed =
        spec.distribution.mode == DistributionMode::Release && cookie::comes_from_release(spec) && !has_own;
    if is_exposed && traits.has_guessable_cookie {
        return Err(refused(message!(
            "the release's distribution has a cookie that is easy to guess, and whoever knows it can run any code";
            hint: "set `distribution.mode = \"tls\"` or \"off\", or \"both\" to move a running cluster to TLS; or give it a \
                cookie of at least 20 random characters with `relupctl secrets set {} RELEASE_COOKIE`", spec.name
        )));
    }
    Ok(())
}

/// Gives a new Phoenix app its signing key, unless it has one. Returns whether the state has changed.
pub(super) async fn generate_signing_key(
    context: &ApiContext,
    state: &ClusterState,
    spec: &AppSpec,
    actor: &Actor,
) -> Result<bool, Status> {
    // An app that runs without relupd has a key already, which its sessions depend on.
    let is_new = state
        .apps
        .get(&spec.name)
        .is_none_or(|app| app.current.is_none() && app.running_distribution().is_none());
    if !is_new || !spec.may_generate_signing_key() || state.newest_secret(&spec.name, SIGNING_KEY).is_some() {
        return Ok(false);
    }
    let (member, secret) =
        (context.member()?, Digest::from_bytes(relupd_net::identity::random()).to_string());
    let sealed = |state: &ClusterState| {
        let keepers = state.keepers(&spec.name, SIGNING_KEY, &member.cluster.raft_status().membership.voters);
        let sealed = SecretKeeper::seal(state, secret.as_bytes(), &keepers);
        let Sealed { value, keys } = sealed.map_err(|error| internal(error.to_string()))?;
        Ok((
            Command::SetGeneratedSecret { app: spec.name.clone(), name: SIGNING_KEY.to_owned(), value, keys },
            (),
        ))
    };
    context.propose_fenced(actor.clone(), sealed).await?;
    Ok(true)
}

/// The derived values that differ between the real state and the one with a plan's spec.
pub(super) fn changes(real: &ClusterState, supposed: &ClusterState, app: &App) -> Vec<DerivedValue> {
    let mut values = derived_changes(real.apps.get(app.name()), app);
    let key = supposed.newest_secret(app.name(), SIGNING_KEY);
    if app.current.is_none() && key.is_some_and(|key| key.origin == SecretOrigin::Generated) {
        for value in values.iter_mut().filter(|value| value.key == format!("environment.{SIGNING_KEY}")) {
            value.reason = format!(
                "relupd has generated it; if the app is moving here, import its own with `relupctl secrets set {} {SIGNING_KEY}`, \
                 or its sessions and tokens become invalid",
                app.name()
            );
        }
    }
    values
}
