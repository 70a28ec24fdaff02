//! `relupctl plan`.

use crate::connection::Session;
use crate::error::exit::Exit;
use crate::rollout::plan::show;
use clap::Args;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Name of the app
    app: String,
    /// Version to upgrade to [default: the current version, with the settings from the spec]
    #[arg(id = "to", value_name = "VERSION")]
    version: Option<String>,
    /// Let the rollout continue even if a restart leaves fewer healthy instances than `min_healthy`
    #[arg(long)]
    allow_downtime: bool,
}

pub(crate) async fn run(args: PlanArgs, session: &Session) -> anyhow::Result<Exit> {
    let PlanArgs { app, version, allow_downtime } = args;
    let (goal, command) = match &version {
        Some(version) => (v1::PlanGoal::Version, format!("relupctl plan {app} {version}")),
        None => (v1::PlanGoal::Settings, format!("relupctl plan {app}")),
    };
    let version = version.unwrap_or_default();
    let request =
        v1::CreatePlanRequest { app, version, goal: goal.into(), allow_downtime, ..Default::default() };
    show(request, &command, session).await
}
