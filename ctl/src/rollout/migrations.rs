//! Checks an app that was rolled back over migrations.

use crate::connection::Session;
use crate::error::exit::ServerError;
use crate::output::human;
use crate::scope::time_limit;
use crate::view::migrations::kept_text;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use std::time::Duration;

/// How long requests are counted after a rollback.
const OBSERVATION: Duration = Duration::from_secs(10);

/// Describes the migrations that stay applied under this version, or under the current one if it is empty.
pub(crate) async fn kept_under(
    session: &Session,
    app: &str,
    version: &str,
) -> anyhow::Result<Option<String>> {
    let request = v1::CompareMigrationsRequest { app: app.to_owned(), version: version.to_owned() };
    match time_limit::call(session, session.apps().compare_migrations(request)).await {
        Ok(compared) => Ok(compared.migrations.as_ref().and_then(kept_text)),
        Err(error) if error.downcast_ref().is_some_and(has_nothing_to_compare) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the app has no current version, as after a failed first deploy. That makes the request invalid.
fn has_nothing_to_compare(error: &ServerError) -> bool {
    error.has_code("invalid")
}

/// Warns of migrations that an automatic rollback keeps, and checks real requests. Health checks rarely use the changed
/// tables. A manual rollback has gates for that.
pub(crate) async fn report_after_rollback(session: &Session, rollout: &v1::Rollout) {
    let Some(summary) = &rollout.summary else { return };
    if summary.phase() != v1::Phase::Reverted {
        return;
    }
    let kept = kept_under(session, &summary.app, "").await;
    let Some(kept) = session.format.ok_or_warn(kept, "cannot tell whether migrations stay applied").flatten()
    else {
        return;
    };
    session.format.note(format!("warning: {kept}"));
    session.format.note(format!("checking requests for {}", human::span(OBSERVATION)));
    let nodes = rollout.nodes.iter().filter(|node| node.step() != v1::NodeStep::Skipped);
    let request = v1::ListSamplesRequest {
        app: summary.app.clone(),
        nodes: nodes.map(|node| node.node_name.clone()).collect(),
    };
    let samples = session
        .format
        .ok_or_warn(observe(session, request).await, "cannot count the requests")
        .unwrap_or_default();
    session.format.note(verdict(&summary.app, &samples));
}

/// Returns the samples taken during `OBSERVATION`. Each call makes the hosts take one, so they cover the time in between.
async fn observe(session: &Session, request: v1::ListSamplesRequest) -> anyhow::Result<Vec<v1::Sample>> {
    let before = time_limit::call(session, session.apps().list_samples(request.clone())).await?;
    tokio::time::sleep(OBSERVATION).await;
    let mut after = time_limit::call(session, session.apps().list_samples(request)).await?;
    session.format.note_unanswered(&after.unanswered);
    after.samples.retain(|sample| {
        !before.samples.contains(sample)
            && before.unanswered.iter().all(|node| node.node_name != sample.node_name)
    });
    Ok(after.samples)
}

fn verdict(app: &str, samples: &[v1::Sample]) -> Message {
    let requests: u64 = samples.iter().map(|sample| sample.requests).sum();
    let failed: u64 = samples.iter().map(|sample| sample.server_errors).sum();
    if failed > 0 {
        message!(
            "warning: {failed} of {requests} requests failed after the rollback";
            hint: "see `relupctl logs {app}`; if a migration is the cause, undo it, or deploy a fix of the newer release"
        )
    } else if requests == 0 {
        message!(
            "no requests were counted, so it is unknown whether this release works with the database";
            hint: "open a page that uses the migrated tables"
        )
    } else {
        message!("0 of {requests} requests failed after the rollback")
    }
}
