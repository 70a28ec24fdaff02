//! `relupctl app adopt`.

use crate::connection::{Session, present};
use crate::error::exit::Exit;
use crate::prompt::risk::{Consent, Risks, UNCHANGED};
use crate::rollout::plan;
use crate::rollout::start::{Override, start};
use relupd_core::frozen_text::DROPPED_VARIABLES;
use relupd_core::message;
use relupd_core::risk::{FORCE, Risk, RiskKind};
use relupd_proto::api::v1;
use std::collections::BTreeSet;

#[derive(Debug, clap::Args)]
pub(crate) struct AdoptArgs {
    /// Name of the app
    app: String,
    /// Watch the rollout until it finishes
    #[arg(long, short)]
    watch: bool,
    /// Show the node names and variables that would change, without starting a rollout
    #[arg(long, conflicts_with = "watch")]
    dry_run: bool,
    /// Adopt it even if it loses variables that the spec does not set
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    exception: Override,
}

pub(super) async fn run(session: Session, args: AdoptArgs) -> anyhow::Result<Exit> {
    let AdoptArgs { app, watch, dry_run, force, exception } = args;
    let again = format!("relupctl app adopt {app} --dry-run");
    let request = v1::CreatePlanRequest { app, goal: v1::PlanGoal::Adopt.into(), ..Default::default() };
    if dry_run {
        return plan::show(request, &again, &session).await;
    }
    let plan = present(plan::create(request, &session).await?.0.plan)?;
    let mut consent = Consent::new(session.format, false).with_flag(FORCE, force);
    consent.obtain(session.format, &Risks::of(dropped_variables(&plan)), UNCHANGED).await?;
    start(session, plan.id, watch, exception, consent).await
}

/// Only the nodes' checks can see the variables of the running app.
fn dropped_variables(plan: &v1::Plan) -> Option<Risk> {
    let checks = plan.steps.iter().flat_map(|step| &step.preflight).flat_map(|found| &found.checks);
    let lists = checks.filter_map(|check| check.reason.strip_prefix(DROPPED_VARIABLES));
    let names = Vec::from_iter(BTreeSet::from_iter(lists.flat_map(|list| list.split(", "))));
    let what = message!(
        "{} restarts without these variables, which it has now: {}", plan.app, names.join(", ");
        hint: "add those that it needs to [environment], and apply the spec again"
    );
    (!names.is_empty()).then(|| Risk::new(RiskKind::DropsVariables, what))
}
