//! `relupctl rollback`, and the helper for other rollouts that start without a review of their plan.

use super::plan;
use super::rollout::{self, Override};
use crate::connection::{Session, answer, present};
use crate::exit::Exit;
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
}

impl RollbackArgs {
    /// Whether the command handles `--timeout` itself.
    pub(crate) const fn handles_timeout(&self) -> bool {
        self.watch || self.dry_run
    }
}

pub(crate) async fn run(args: RollbackArgs, session: Session) -> anyhow::Result<Exit> {
    let RollbackArgs { app, watch, dry_run } = args;
    let command = format!("relupctl rollback {app} --dry-run");
    let request = v1::CreatePlanRequest { app, goal: v1::PlanGoal::Earlier.into(), ..Default::default() };
    if dry_run {
        return plan::show(request, &command, &session).await;
    }
    plan_and_start(request, session, watch, Override::default()).await
}

/// Creates a plan and starts it. The plan skips the preflight checks, because the rollout runs them.
pub(super) async fn plan_and_start(
    request: v1::CreatePlanRequest,
    session: Session,
    watch: bool,
    exception: Override,
) -> anyhow::Result<Exit> {
    let request = v1::CreatePlanRequest { unchecked: true, ..request };
    let plan = present(answer(session.plans().create_plan(request).await)?.plan)?;
    if plan.goal() == v1::PlanGoal::Earlier {
        session.format.hint(&format!("plan {}: {}", plan.id, plan::destination(&plan)));
        if !plan.leaving.is_empty() {
            session.format.hint(&format!("after the rollout, {}", plan::ending(&plan.app, &plan.leaving)));
        }
        plan::passed_over(&plan).iter().for_each(|passed| session.format.hint(passed));
    }
    rollout::start(session, plan.id, watch, exception).await
}
