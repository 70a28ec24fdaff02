//! Starts the rollout of a plan.

use super::watch;
use crate::connection::{Session, answer, present};
use crate::error::exit::Exit;
use crate::view::rollout::summary;
use clap::builder::NonEmptyStringValueParser;
use relupd_proto::api::v1;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Override {
    /// Start despite a freeze or a closed deploy window, and record this reason
    #[arg(id = "override", long = "override", value_name = "REASON", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) reason: Option<String>,
}

/// Starts a rollout and, with `watch`, waits until it finishes.
pub(crate) async fn start(
    session: Session,
    plan_id: String,
    watch: bool,
    exception: Override,
) -> anyhow::Result<Exit> {
    let started = request(&session, plan_id.clone(), exception).await?;
    let v1::RolloutSummary { id, app, version, .. } = summary(&started)?.clone();
    if app == plan_id {
        session.format.note(format!("starting the newest plan for {app}, which deploys {version}"));
    }
    if watch {
        return watch::run(session, id).await;
    }
    session.format.print(&started, |_| format!("rollout {id} started"))?;
    session.format.note(format!("watch it with `relupctl rollout watch {id}`"));
    Ok(Exit::Done)
}

pub(crate) async fn request(
    session: &Session,
    plan_id: String,
    exception: Override,
) -> anyhow::Result<v1::Rollout> {
    let request = v1::StartRolloutRequest { plan_id, override_reason: exception.reason.unwrap_or_default() };
    present(answer(session.rollouts().start_rollout(request).await)?.rollout)
}
