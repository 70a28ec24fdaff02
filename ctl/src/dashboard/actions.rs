//! Does what the buttons ask for. The daemon checks the operator's role.

use crate::connection::{Session, answer, present};
use crate::hosts::drain;
use crate::prompt::risk::{Consent, UNCHANGED};
use crate::rollout::plan::unreported_risks;
use crate::rollout::recent::Recent;
use crate::rollout::start::{self, Override};
use crate::view::plan::destination;
use relupd_core::{bail, ensure};
use relupd_proto::api::v1;

/// `seen` is the version that the operator agreed to roll back to. A risk that `consent` lacks is an error, which the
/// page turns into a second question. Returns the page to show next, or nothing.
pub(super) async fn perform(
    session: &Session,
    action: &str,
    target: String,
    seen: &str,
    mut consent: Consent,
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
            drain::start(session, v1::DrainNodeRequest { node: target, ..Default::default() }, &mut consent)
                .await?;
        }
        "undrain" => {
            drop(answer(session.nodes().undrain_node(v1::UndrainNodeRequest { node: target }).await)?)
        }
        "rollback" => return roll_back(session, target, seen, consent).await,
        "restart" => return restart(session, target, consent).await,
        other => bail!("unknown action {other:?}"),
    }
    Ok(String::new())
}

async fn roll_back(
    session: &Session,
    app: String,
    seen: &str,
    mut consent: Consent,
) -> anyhow::Result<String> {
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
    if !session.reports_risks() {
        let risks = unreported_risks(&plan, Recent::read(session, &plan.app).await.as_ref());
        consent.obtain(session.format, &risks, UNCHANGED).await?;
    }
    start(session, plan, consent).await
}

async fn restart(session: &Session, app: String, consent: Consent) -> anyhow::Result<String> {
    let request = v1::CreatePlanRequest {
        app,
        goal: v1::PlanGoal::Restart.into(),
        unchecked: true,
        ..Default::default()
    };
    start(session, present(answer(session.plans().create_plan(request).await)?.plan)?, consent).await
}

async fn start(session: &Session, plan: v1::Plan, mut consent: Consent) -> anyhow::Result<String> {
    let started = start::request(session, plan.id, Override::default(), &mut consent).await?;
    Ok(format!("rollouts/{}", present(started.summary)?.id))
}
