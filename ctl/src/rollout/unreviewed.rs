//! Plans and starts a rollout whose plan the operator does not review, such as a restart or a rollback.

use super::plan::{self, unreported_risks};
use super::recent::{Recent, note_pending};
use super::skip::{self, SkipArgs};
use super::start::{Override, start};
use crate::connection::{Session, present};
use crate::error::exit::Exit;
use crate::prompt::risk::{Consent, Risks, UNCHANGED};
use crate::view::plan::{destination, leaving_text, passed_over, rollback_settings};
use crate::view::{migrations, plan_nodes, risks};
use clap::Args;
use relupd_core::{Message, message};
use relupd_proto::api::v1;

/// The flags of a command that asks only about risks, and then watches its rollout.
#[derive(Debug, Args)]
pub(crate) struct UnreviewedArgs {
    /// Never ask; stop instead if another flag is needed to continue
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Return as soon as the rollout has started, instead of watching it
    #[arg(long)]
    detach: bool,
    /// Watch the rollout until it finishes (default)
    #[arg(long, short, conflicts_with = "detach")]
    watch: bool,
    #[command(flatten)]
    pub(crate) skip: SkipArgs,
}

/// Plans and starts a restart or a rollback, which leave out dead hosts. The plan skips the preflight checks, because the
/// rollout runs them. `consent` has the command's own flags.
pub(crate) async fn start_with_consent(
    request: v1::CreatePlanRequest,
    session: Session,
    exception: Override,
    UnreviewedArgs { detach, skip, .. }: UnreviewedArgs,
    consent: Consent,
) -> anyhow::Result<Exit> {
    let request = v1::CreatePlanRequest { unchecked: true, ..skip.added_to(request) };
    let recent = Recent::read(&session, &request.app).await;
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
    let mut plan = present(created.plan)?;
    let is_rollback = plan.goal() == v1::PlanGoal::Earlier;
    if is_rollback && !session.reports_risks() {
        plan.risks = unreported_risks(&plan, recent.as_ref()).found;
    }
    let mut risks = Risks::of_daemon(plan.risks.clone());
    // A dead host that misses a rollback runs what it ran before, so there is nothing to agree to.
    skip::review(&mut risks, &plan, if is_rollback { &[] } else { &created.unconfirmed_skips });
    notes(&plan, recent.as_ref()).iter().for_each(|note| session.format.note(Message::from_line(note)));
    if !created.applied_secrets.is_empty() {
        session.format.note(format!(
            "applying the new values of these secrets: {}",
            created.applied_secrets.join(", ")
        ));
    }
    let mut consent = skip.offered_in(consent);
    consent.obtain(session.format, &risks, UNCHANGED).await?;
    let exit = start(session.clone(), plan.id, !detach, exception, consent).await?;
    if !is_rollback && exit == Exit::Done {
        note_pending(&session, &plan.app).await;
    }
    if !created.applied_secrets.is_empty() && matches!(exit, Exit::Refused | Exit::Halted) {
        session.format.note(message!(
            "the new values stay pending";
            hint: "correct them, or restart with the running ones: `relupctl restart {} --keep-settings`", plan.app
        ));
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
        notes.extend(leaving_text(plan));
        notes.extend(passed_over(plan));
        notes.extend(risks::dropped_domains(&plan.dropped_domains));
        notes.extend(migrations::plan_text(plan));
    } else if let Some(recent) = recent {
        notes.push(format!("restarting {} {}", plan.app, recent.current()));
    }
    notes.extend(plan_nodes::failing_and_skipped(plan));
    notes.extend(plan_nodes::holds_and_gaps(plan));
    notes.extend(plan_nodes::against_overlap(plan));
    notes
}
