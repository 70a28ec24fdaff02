//! `relupctl rollback`.

use crate::connection::Session;
use crate::error::exit::Exit;
use crate::rollout::plan;
use crate::rollout::start::Override;
use crate::rollout::unreviewed::{Consent, start_with_consent};
use clap::Args;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// Name of the app
    app: String,
    /// Watch the rollout until it finishes
    #[arg(long, short)]
    watch: bool,
    /// Show the plan without starting it
    #[arg(long, conflicts_with = "watch")]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(args: RollbackArgs, session: Session) -> anyhow::Result<Exit> {
    let RollbackArgs { app, watch, dry_run, consent } = args;
    let command = format!("relupctl rollback {app} --dry-run");
    let request = v1::CreatePlanRequest { app, goal: v1::PlanGoal::Earlier.into(), ..Default::default() };
    if dry_run {
        return plan::show(consent.skip.added_to(request), &command, &session).await;
    }
    start_with_consent(request, session, watch, Override::default(), consent).await
}
