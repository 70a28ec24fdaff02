//! Does what the buttons ask for. The daemon checks the operator's role.

use crate::connection::{Session, answer, present};
use crate::rollout::skip::SkipArgs;
use crate::view::plan::destination;
use relupd_core::{bail, ensure};
use relupd_proto::api::v1;

/// `seen` is the version that the operator agreed to roll back to. Returns the page to show next, or nothing.
pub(super) async fn perform(
    session: &Session,
    action: &str,
    target: String,
    seen: &str,
) -> anyhow::Result<String> {
    let (mut rollouts, rollout) = (session.rollouts(), target.clone());
    match action {
        "pause" => drop(answer(rollouts.pause_rollout(v1::PauseRolloutRequest { rollout }).await)?),
        "resume" => drop(answer(rollouts.resume_rollout(v1::ResumeRolloutRequest { rollout }).await)?),
        "promote" => drop(answer(rollouts.promote_rollout(v1::PromoteRolloutRequest { rollout }).await)?),
        "abort" => {
            let request = v1::AbortRolloutRequest { rollout, mode: v1::AbortMode::Revert.into() };
            answer(rollouts.abort_rollout(request).await)?;
        }
        "drain" => {
            answer(
                session.nodes().drain_node(v1::DrainNodeRequest { node: target, ..Default::default() }).await,
            )?;
        }
        "undrain" => {
            drop(answer(session.nodes().undrain_node(v1::UndrainNodeRequest { node: target }).await)?)
        }
        "rollback" => return roll_back(session, target, seen).await,
        "restart" => return restart(session, target).await,
        other => bail!("unknown action {other:?}"),
    }
    Ok(String::new())
}

async fn roll_back(session: &Session, app: String, seen: &str) -> anyhow::Result<String> {
    let request = v1::CreatePlanRequest {
        app,
        goal: v1::PlanGoal::Earlier.into(),
        unchecked: true,
        ..Default::default()
    };
    let plan = present(answer(session.plans().create_plan(request).await)?.plan)?;
    ensure!(
        format!("{} {}", plan.version, plan.settings) == seen,
        "nothing was changed: the app's history has changed, and a rollback would now take {}",
        destination(&plan)
    );
    start(session, plan).await
}

/// The dashboard cannot ask a second question, so it leaves a risky restart to the command line.
async fn restart(session: &Session, app: String) -> anyhow::Result<String> {
    let request = v1::CreatePlanRequest {
        app,
        goal: v1::PlanGoal::Restart.into(),
        unchecked: true,
        ..Default::default()
    };
    let created = answer(session.plans().create_plan(request).await)?;
    let plan = present(created.plan)?;
    if let Some(risk) = SkipArgs::default().risks(&plan, &created.unconfirmed_skips).into_iter().next() {
        let hint = format!("to continue anyway, run `relupctl restart {}` with `{}`", plan.app, risk.flags);
        return Err(risk.what.context("nothing was changed").with_hint(hint).into());
    }
    start(session, plan).await
}

async fn start(session: &Session, plan: v1::Plan) -> anyhow::Result<String> {
    let request = v1::StartRolloutRequest { plan_id: plan.id, ..Default::default() };
    let started = present(answer(session.rollouts().start_rollout(request).await)?.rollout)?;
    Ok(format!("rollouts/{}", present(started.summary)?.id))
}
