//! Derives relups, and says whether an upgrade between two releases would be hot.

use crate::api::context::ApiContext;
use crate::api::error::invalid;
use crate::api::{resolve, view};
use crate::inquiry::Inquiry;
use crate::releases::relup::AppupFiles;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::format::Change;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::CheckPolicy;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::{Attachment, ReleaseId};
use relupd_proto::api::v1;
use relupd_release::derive::{Appups, Changes, Policy, Verdict};
use relupd_release::diff::ReleaseDiff;
use std::collections::BTreeSet;
use tonic::Status;

pub(super) async fn derive_relup(
    context: &ApiContext,
    actor: Actor,
    request: &v1::DeriveRelupRequest,
    appups: &AppupFiles,
) -> Result<v1::DeriveRelupResponse, Status> {
    let (state, releases) = (context.fresh_state().await?, &context.member()?.releases);
    if !state.format.has(Change::DerivedRelups) {
        return Err(context.status(Rejection::FormatNotRaised {
            needs: Change::DerivedRelups.since(),
            format: state.format,
        }));
    }
    let [from, to] = resolve::two_releases(&state, &request.name, [&request.from, &request.to])?;
    if from.id == to.id {
        return Err(invalid("--from and --to name the same release"));
    }
    let derived = releases.derive(&from.id, &to.id, appups).await.map_err(|error| context.status(error))?;
    let content =
        releases.store_attachment(&to.id, &derived.relup).await.map_err(|error| context.status(error))?;
    let attachment = Attachment::Relup { from: from.id.clone(), content };
    context.propose(actor, Command::AttachToRelease { release: to.id.clone(), attachment }).await?;
    releases.registered(content).await;
    let changes = derived.relup.up.changes;
    let state = context.local_state()?;
    let record = resolve::release(&state, to.id.name.as_str(), to.id.version.as_str())?;
    Ok(v1::DeriveRelupResponse {
        release: Some(view::release::release(&state, record)),
        from: from.id.version.to_string(),
        verdict: if request.skip_verdict {
            String::new()
        } else {
            verdict(context, &state, &from.id, &changes).await?
        },
        by_appup: derived.by_appup.iter().map(ToString::to_string).collect(),
        derived: view::release::derived_applications(&changes, [from, to]),
    })
}

/// The diff, with the verdict on the relup that a rollout would use or, if there is none, on the one that could be derived.
pub(super) async fn judged_diff(
    context: &ApiContext,
    state: &ClusterState,
    [from, to]: [&ReleaseId; 2],
    compared: &ReleaseDiff,
) -> Result<v1::ReleaseDiff, Status> {
    let (releases, mut diff) = (&context.member()?.releases, view::release::diff(&to.name, compared));
    if let Some(upgrade) = releases.derived(from, to).await.map_err(|error| context.status(error))? {
        view::release::show_derived(&mut diff, &upgrade.changes);
        diff.verdict = verdict(context, state, from, &upgrade.changes).await?;
    } else if compared.script.is_some() {
        diff.verdict = of_own_relup(compared, &Box::pin(releases.compared(from, to)).await);
    } else if state.format.has(Change::DerivedRelups) {
        let derived =
            releases.derive_with(from, to, Appups::default()).await.map_err(|error| context.status(error))?;
        diff.verdict = verdict(context, state, from, &derived.relup.up.changes).await?;
    }
    Ok(diff)
}

/// The verdict of the first VM that runs `from`. Without one, the files alone decide.
async fn verdict(
    context: &ApiContext,
    state: &ClusterState,
    from: &ReleaseId,
    changes: &Changes,
) -> Result<String, Status> {
    if let Some((app, node)) = running(state, from)
        && let Ok(question) = serde_json::to_vec(changes)
        && let Ok(answer) = context.member()?.inquiries.ask(node, app, Inquiry::Verdict(question)).await
    {
        return Ok(answer.verdict);
    }
    let none = BTreeSet::new();
    let app = state.apps.values().find(|app| app.spec.release == from.name);
    let safe_modules = app.map_or(&none, |app| &app.spec.upgrade.hot.safe_modules);
    Ok(Verdict::of(changes, None, Policy { safe_modules }).to_string())
}

/// An instance that runs the release.
fn running<'s>(state: &'s ClusterState, release: &ReleaseId) -> Option<(&'s AppName, NodeId)> {
    state.apps.values().filter(|app| app.spec.release == release.name).find_map(|app| {
        let (node, _) = app.instances.iter().find(|(node, instance)| {
            let seen = instance.observed.as_ref().and_then(|seen| seen.version());
            let version = seen.or_else(|| instance.settled.as_ref().map(|settled| &settled.version));
            version == Some(&release.version) && state.present(**node).is_ok()
        })?;
        Some((app.name(), *node))
    })
}

fn of_own_relup(diff: &ReleaseDiff, checks: &[Check]) -> String {
    let not_hot = checks.iter().filter(|check| CheckPolicy::by_default(check.key()) == CheckPolicy::Refuse);
    let not_hot = not_hot.filter_map(|check| match &check.result {
        CheckResult::NotHot { reason, .. } => Some(reason.as_str()),
        CheckResult::Passed | CheckResult::Warning { .. } | CheckResult::Failed { .. } => None,
    });
    match diff.restart.iter().map(String::as_str).chain(not_hot).next() {
        Some(reason) => format!("restart: {reason}"),
        None => format!(
            "hot: {} by the release's own relup; not inspected: the VM",
            match diff.modules.len() {
                1 => "1 module".to_owned(),
                several => format!("{several} modules"),
            }
        ),
    }
}
