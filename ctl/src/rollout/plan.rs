//! Creates a plan, and waits for its preflight checks.

use super::recent::Recent;
use super::start::PlanRiskArgs;
use crate::connection::{Session, answer, present};
use crate::error::exit::Exit;
use crate::error::{Context as _, describe};
use crate::output::human;
use crate::prompt::risk::{Consent, Risks};
use crate::view::app::derived_text;
use crate::view::plan::{plan_text, would_be_refused};
use crate::view::risks::flags;
use relupd_core::risk::Risk;
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1;
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

/// The default time limit for planning. It is long enough for nodes to fetch a release of several hundred megabytes.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Creates a plan and prints it with its preflight checks. `command` is the command line that repeats this.
pub(crate) async fn show(
    request: v1::CreatePlanRequest,
    command: &str,
    session: &Session,
) -> anyhow::Result<Exit> {
    let (created, incomplete) = create(request, session).await?;
    let mut plan = present(created.plan)?;
    if !session.reports_risks() && plan.goal() == v1::PlanGoal::Earlier {
        let recent = Recent::read(session, &plan.app).await;
        plan.risks = unreported_risks(&plan, recent.as_ref()).found;
    }
    session.format.print(&plan, |plan| plan_text(plan, session.verbose))?;
    if let Some(text) = derived_text(&created.derived) {
        session.format.note(format!("relupd sets:\n{text}"));
    }
    session.format.note(incomplete.unwrap_or_else(|| next_command(&plan, command)));
    Ok(Exit::Done)
}

/// The risks of a rollback, for a 0.6.0 daemon, which reports none.
pub(crate) fn unreported_risks(plan: &v1::Plan, recent: Option<&Recent>) -> Risks {
    let risks = [
        recent.and_then(|recent| recent.undone_deploy(&plan.version)),
        plan.migrations.as_ref().and_then(|found| Risk::crosses_migration(&plan.version, &found.kept)),
        plan.rollback_settings.as_ref().and_then(|found| Risk::restores_secrets(&found.restored_secrets)),
    ];
    Risks::of(risks.into_iter().flatten())
}

/// Creates a plan and waits for its preflight checks. Also returns why some of them did not complete.
pub(crate) async fn create(
    request: v1::CreatePlanRequest,
    session: &Session,
) -> anyhow::Result<(v1::CreatePlanResponse, Option<Message>)> {
    let timeout = session.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let (mut time_is_up, mut client) = (pin!(sleep(timeout)), session.plans());
    let mut created = tokio::select! {
        created = client.create_plan(request.clone()) => answer(created)?,
        () = &mut time_is_up => bail!(
            "planning timed out after {}", human::span(timeout);
            hint: "check `relupctl status`, or raise --timeout"
        ),
    };
    if created.plan.is_none() && request.run_tasks {
        bail!(
            "this deploy needs no rollout, so no task was run and nothing was applied";
            hint: "deploy without --run-tasks, then run `relupctl restart {} --run-tasks`", request.app
        );
    }
    let Some(plan) = &mut created.plan else { return Ok((created, None)) };
    let incomplete = tokio::select! {
        completed = complete(session, plan) => completed.err().map(|error| describe(&error).context("some checks did not complete")),
        () = time_is_up => Some(message!(
            "some checks did not complete within {}; the rollout runs them again", human::span(timeout);
            hint: "to wait for them, raise --timeout"
        )),
    };
    Ok((created, incomplete))
}

/// Polls the nodes that are still fetching or checking the release, until they have run every check.
async fn complete(session: &Session, plan: &mut v1::Plan) -> anyhow::Result<()> {
    let mut reported = Vec::new();
    loop {
        let is_fetching = |step: &&v1::PlanStep| step.preflight.as_ref().is_some_and(|found| found.coming);
        let fetching = plan.steps.iter().filter(is_fetching);
        let (ids, names): (Vec<_>, Vec<_>) =
            fetching.map(|step| (step.node_id.clone(), step.node_name.clone())).unzip();
        if ids.is_empty() {
            return Ok(());
        }
        if names != reported {
            reported = names;
            let nodes = reported.join(", ");
            session
                .format
                .note(format!("waiting for {nodes} to fetch and check {} {}", plan.release, plan.version));
        }
        sleep(POLL_INTERVAL).await;
        let request = v1::GetPlanRequest { id: plan.id.clone(), ask: ids.clone() };
        let polled = present(answer(session.plans().get_plan(request).await)?.plan)?;
        for (step, now) in plan.steps.iter_mut().zip(polled.steps) {
            if ids.contains(&step.node_id) {
                let found = now.preflight.as_ref().context(message!(
                    "the app changed during planning"; hint: "plan again"
                ))?;
                match &mut step.preflight {
                    // The checks that had finished still hold.
                    Some(earlier) if !found.no_answer.is_empty() => earlier.coming = false,
                    Some(_) | None => *step = now,
                }
            }
        }
    }
}

fn next_command(plan: &v1::Plan, command: &str) -> Message {
    let open = PlanRiskArgs::default().offered_in(Consent::default()).open(&plan.risks);
    let accepted = human::prefixed(" ", &flags(&open));
    if would_be_refused(plan) {
        message!("no changes made"; hint: "fix the failed checks, then run `{command}` again")
    } else if !plan.restriction.is_empty() {
        Message::join(["no changes made".into(), Message::from_line(&plan.restriction)], "; ").with_hint(
            format!("wait, or run `relupctl rollout start {}{accepted} --override REASON`", plan.id),
        )
    } else {
        message!(
            "no changes made yet; start the rollout with `relupctl rollout start {}{accepted} --watch`",
            plan.id
        )
    }
}
