//! Plans and starts a rollout whose plan the operator does not review, such as a restart or a rollback.

use super::plan;
use super::recent::{Recent, note_pending};
use super::skip::SkipArgs;
use super::start::{Override, start};
use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::prompt::confirm::{agrees, confirm_if_interactive, is_interactive};
use crate::prompt::risk;
use crate::view::plan::{destination, ending, passed_over, rollback_settings};
use crate::view::{migrations, plan_nodes};
use clap::Args;
use relupd_core::{Message, ensure, message};
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _};
use std::time::Duration;
use tokio::time::timeout;

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The flags of a command that asks only if it may do more than the operator expects.
#[derive(Debug, Args)]
pub(crate) struct Consent {
    /// Never ask; stop instead if another flag is needed to continue
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) skip: SkipArgs,
}

/// Creates a plan and starts it. The plan skips the preflight checks, because the rollout runs them.
pub(crate) async fn plan_and_start(
    request: v1::CreatePlanRequest,
    session: Session,
    watch: bool,
    exception: Override,
) -> anyhow::Result<Exit> {
    let request = v1::CreatePlanRequest { unchecked: true, ..request };
    let plan = present(answer(session.plans().create_plan(request).await)?.plan)?;
    start(session, plan.id, watch, exception).await
}

/// The same for a restart or a rollback, which leave out dead hosts. Handles `--timeout` itself, because an operator
/// may take any time to answer.
pub(crate) async fn start_with_consent(
    request: v1::CreatePlanRequest,
    session: Session,
    watch: bool,
    exception: Override,
    Consent { yes, skip }: Consent,
) -> anyhow::Result<Exit> {
    let request = v1::CreatePlanRequest { unchecked: true, ..skip.added_to(request) };
    let recent = Recent::read(&session, &request.app).await;
    let undone = match request.goal() {
        // Whoever names a revision knows where the rollback leads.
        v1::PlanGoal::Earlier if request.version.is_empty() && request.settings.is_empty() => {
            recent.as_ref().and_then(Recent::undone_deploy)
        }
        _ => None,
    };
    if let Some(undone) = &undone {
        session.format.note(undone.clone().context("warning"));
    }
    let (mut created, _) = plan::create(request.clone(), &session).await?;
    let may_be_hot = |step: &v1::PlanStep| step.method() == v1::Method::Hot;
    if created
        .plan
        .as_ref()
        .is_some_and(|plan| !plan.last_healthy.is_empty() && plan.steps.iter().any(may_be_hot))
    {
        // Only the checks can tell whether the last healthy instance keeps running.
        (created, _) = plan::create(v1::CreatePlanRequest { unchecked: false, ..request }, &session).await?;
    }
    let plan = present(created.plan)?;
    // A dead host that misses a rollback runs what it ran before, so there is nothing to agree to.
    let is_rollback = plan.goal() == v1::PlanGoal::Earlier;
    let risks = skip.risks(&plan, if is_rollback { &[] } else { &created.unconfirmed_skips });
    notes(&plan, recent.as_ref()).iter().for_each(|note| session.format.note(Message::from_line(note)));
    if !risks.is_empty() {
        if yes || !io::stdin().is_terminal() {
            return Err(risk::refusal(&risks, "nothing was changed"));
        }
        ensure!(agrees(risk::question(&risks)).await?, "cancelled; nothing was changed");
    }
    let keeps_migrations = is_rollback && plan.migrations.as_ref().and_then(migrations::kept_text).is_some();
    let restores_secrets =
        plan.rollback_settings.is_some_and(|settings| !settings.restored_secrets.is_empty());
    if (undone.is_some() || keeps_migrations || restores_secrets) && !yes && risks.is_empty() {
        confirm_if_interactive(session.format, "Roll back anyway?").await?;
    }
    let watch = watch || is_interactive(session.format);
    let limit = if watch { Duration::MAX } else { session.timeout.unwrap_or(START_TIMEOUT) };
    let started = timeout(limit, start(session.clone(), plan.id, watch, exception)).await;
    let exit = started.ok().context(message!(
        "starting the rollout timed out"; hint: "see whether it runs with `relupctl rollout list`"
    ))??;
    if !is_rollback && exit == Exit::Done {
        note_pending(&session, &plan.app).await;
    }
    Ok(exit)
}

fn notes(plan: &v1::Plan, recent: Option<&Recent>) -> Vec<String> {
    let mut notes = Vec::new();
    if plan.goal() == v1::PlanGoal::Earlier {
        notes.push(format!("plan {}: {}", plan.id, destination(plan)));
        if let Some(recent) = recent {
            notes.push(format!("from {}", recent.current()));
            notes.push(format!("to {}", recent.named(&plan.version)));
        }
        notes.extend(rollback_settings(plan));
        if !plan.leaving.is_empty() {
            notes.push(format!("after the rollout, {}", ending(&plan.app, &plan.leaving)));
        }
        notes.extend(passed_over(plan));
        notes.extend(migrations::plan_text(plan));
    } else if let Some(recent) = recent {
        notes.push(format!("restarting {} {}", plan.app, recent.current()));
    }
    notes.extend(plan_nodes::failing_and_skipped(plan));
    notes.extend(plan_nodes::holds_and_gaps(plan));
    notes
}
