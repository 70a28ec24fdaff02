//! Derives relups, and says whether an upgrade between two releases would be hot.

use crate::api::context::ApiContext;
use crate::api::error::invalid;
use crate::api::{resolve, view};
use crate::query::AppQuery;
use crate::releases::RequestError;
use crate::releases::relup::AppupFiles;
use relupd_analysis::{Appups, Changes, verdict_on};
use relupd_core::checks::verdict::under_policy;
use relupd_core::ids::NodeId;
use relupd_core::spec::PreflightPolicy;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::command::Command;
use relupd_core::state::release::{Attachment, ReleaseId};
use relupd_proto::api::v1;
use relupd_sys::failure::LogFailure as _;
use tonic::Status;

pub(super) async fn derive_relup(
    context: &ApiContext,
    actor: Actor,
    request: &v1::DeriveRelupRequest,
    appups: &AppupFiles,
) -> Result<v1::DeriveRelupResponse, Status> {
    let (state, releases) = (context.fresh_state().await?, &context.member()?.releases);
    let [from, to] = resolve::two_releases(&state, &request.name, [&request.from, &request.to])?;
    if from.id == to.id {
        return Err(invalid("--from and --to name the same release"));
    }
    // Translating appups runs a release's code, so this cannot wait for the check of the command.
    context.check_limits(|key, state| key.may_attach(state, &[&from.id, &to.id]))?;
    let derived = releases.derive(&from.id, &to.id, appups).await.map_err(|error| context.status(error))?;
    let content =
        releases.store_attachment(&to.id, &derived.relup).await.map_err(|error| context.status(error))?;
    let attachment = Attachment::Relup { from: from.id.clone(), content };
    context.propose(actor, Command::AttachToRelease { release: to.id.clone(), attachment }).await?;
    releases.registered(content).await;
    let changes = derived.relup.up.changes;
    let state = context.local_state()?;
    let record = resolve::release(&state, to.id.name.as_str(), to.id.version.as_str())?;
    let (verdict, reasons) = match request.skip_verdict {
        true => Default::default(),
        false => verdict(context, &state, &from.id, &changes).await?,
    };
    Ok(v1::DeriveRelupResponse {
        release: Some(view::release::release(&state, record)),
        from: from.id.version.to_string(),
        verdict,
        reasons,
        by_appup: derived.by_appup.iter().map(ToString::to_string).collect(),
        derived: view::release::derived_applications(&changes, [from, to]),
    })
}

/// The diff, with the verdict on the relup that a rollout would use or, if there is none, on the one that could be derived.
pub(super) async fn judged_diff(
    context: &ApiContext,
    state: &ClusterState,
    [from, to]: [&ReleaseId; 2],
) -> Result<v1::ReleaseDiff, Status> {
    let (releases, status) = (&context.member()?.releases, |error: RequestError| context.status(error));
    let mut diff = view::release::diff(&to.name, &releases.diff(from, to).await.map_err(status)?);
    let changes = if let Some(upgrade) = releases.derived(from, to).await.map_err(status)? {
        view::release::show_derived(&mut diff, &upgrade.changes);
        upgrade.changes
    } else if let Some(scripts) = releases.scripts(from, to).await.map_err(status)? {
        let changes = releases.shipped(from, to, scripts.clone()).await.map_err(status)?;
        view::release::show_shipped(&mut diff, &scripts.forward, &changes);
        changes
    } else {
        let v1::ReleaseDiff { from: old, to: new, .. } = &diff;
        let derive = format!("relupctl release relup --derive --from {old} --to {new}");
        diff.not_applied =
            vec![format!("everything: no relup from {old} to {new}; create one with `{derive}`")];
        releases.derive_with(from, to, Appups::default()).await.map_err(status)?.relup.up.changes
    };
    (diff.verdict, diff.reasons) = verdict(context, state, from, &changes).await?;
    Ok(diff)
}

/// The verdict of the first VM that runs `from`, and its reasons. Without such a VM, the files alone decide.
async fn verdict(
    context: &ApiContext,
    state: &ClusterState,
    from: &ReleaseId,
    changes: &Changes,
) -> Result<(String, Vec<v1::RestartReason>), Status> {
    let running = running(state, from);
    let any = state.apps.values().find(|app| app.spec.release == from.name);
    let policy = running.map(|(app, _)| app).or(any).map(|app| &app.spec.upgrade);
    let mut verdict =
        verdict_on(changes, None, &policy.map(|policy| policy.hot.accepted()).unwrap_or_default());
    if let Some((app, node)) = running
        && let Ok(question) = serde_json::to_vec(changes)
        && let Some(answer) = context
            .member()?
            .queries
            .ask(node, app.name(), AppQuery::Verdict(question))
            .await
            .ok_or_debug("cannot inspect a VM for a verdict")
        && let Ok(inspected) = serde_json::from_slice(&answer.data)
    {
        verdict = inspected;
    }
    let verdict =
        under_policy(verdict, policy.map_or(&PreflightPolicy::default(), |policy| &policy.preflight));
    Ok((verdict.to_string(), view::release::restart_reasons(&verdict)))
}

/// An instance that runs the release.
fn running<'s>(state: &'s ClusterState, release: &ReleaseId) -> Option<(&'s App, NodeId)> {
    state.apps.values().filter(|app| app.spec.release == release.name).find_map(|app| {
        let (node, _) = app.instances.iter().find(|(node, instance)| {
            let seen = instance.observed.as_ref().and_then(|seen| seen.version());
            let version = seen.or_else(|| instance.settled.as_ref().map(|settled| &settled.version));
            version == Some(&release.version) && state.present(**node).is_ok()
        })?;
        Some((app, *node))
    })
}
