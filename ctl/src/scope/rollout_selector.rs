//! Keeps `relupctl rollout` on the app that the options select. Only the cluster knows the app of an ID.

use super::selectors::Selectors;
use super::time_limit;
use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::view::rollout::summary;
use relupd_core::ids::{PlanId, RolloutId};
use relupd_proto::api::v1;

/// `plan` is an ID, or the name of an app.
pub(crate) async fn expect_plan(
    session: &Session,
    selectors: &Selectors<'_>,
    plan: &str,
) -> anyhow::Result<()> {
    if plan.parse::<PlanId>().is_err() {
        return Ok(selectors.expect_app(plan)?);
    }
    let app = app_of_plan(session, plan).await?;
    selectors.expect_app(&app).with_context(|| format!("plan {plan} belongs to {app}"))
}

/// `plan` is an ID or the name of an app.
pub(crate) async fn app_of_plan(session: &Session, plan: &str) -> anyhow::Result<String> {
    if plan.parse::<PlanId>().is_err() {
        return Ok(plan.to_owned());
    }
    let request = v1::GetPlanRequest { id: plan.to_owned(), ask: Vec::new() };
    Ok(present(time_limit::call(session, session.plans().get_plan(request)).await?.plan)?.app)
}

/// `rollout` is an ID, the name of an app, or empty for the rollout in progress. Returns what to send in its place.
pub(crate) async fn select_rollout(
    session: &Session,
    selectors: &Selectors<'_>,
    rollout: &str,
) -> anyhow::Result<String> {
    if rollout.is_empty() {
        // If several rollouts are running, or only one of another environment, the options decide.
        // They also decide after a failure. The request that follows then names their app, and reports its own errors.
        let found = app_of(session, rollout).await.ok().filter(|app| selectors.includes(app));
        return Ok(found.unwrap_or_else(|| selectors.app.clone()));
    }
    if rollout.parse::<RolloutId>().is_ok() {
        let app = app_of(session, rollout).await?;
        selectors.expect_app(&app).with_context(|| format!("rollout {rollout} belongs to {app}"))?;
    } else {
        selectors.expect_app(rollout)?;
    }
    Ok(rollout.to_owned())
}

async fn app_of(session: &Session, rollout: &str) -> anyhow::Result<String> {
    let request = v1::GetRolloutRequest { rollout: rollout.to_owned() };
    let found = present(answer(session.rollouts().get_rollout(request).await)?.rollout)?;
    Ok(summary(&found)?.app.clone())
}
