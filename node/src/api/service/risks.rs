//! Gathers the facts that risks depend on, and refuses a request that does not accept its risks.

use super::migrations;
use crate::api::context::ApiContext;
use crate::api::error::risky;
use crate::api::view;
use crate::preflight::ask::PreflightAnswer;
use relupd_core::Message;
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_core::ids::PlanId;
use relupd_core::risk::{self, LostEntry, PlanFacts, Risk, RiskKind};
use relupd_core::rollout::arrange::last_healthy;
use relupd_core::spec::AppSpec;
use relupd_core::spec::{DerivedKey, MethodPolicy};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::rollout::Plan;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;

/// Returns the spec with what later risks depend on, as far as the cluster's format can store that.
pub(super) fn to_store(state: &ClusterState, mut spec: AppSpec, caller: &Actor) -> AppSpec {
    spec.programs.needs_no_task &= state.format >= Format::OF_0_7;
    risk::record_authors(state, &mut spec, caller);
    spec
}

pub(super) fn dropped_domains(state: &ClusterState, next: &AppSpec) -> Vec<String> {
    risk::dropped_domains(state.apps.get(&next.name).and_then(App::proxy), next)
}

pub(super) fn lost_entries(state: &ClusterState, next: &AppSpec, caller: &Actor) -> Vec<v1::LostEntry> {
    let shown =
        |LostEntry { name, value, is_dropped, by }| v1::LostEntry { name, value, dropped: is_dropped, by };
    risk::lost_entries(state, next, caller).into_iter().map(shown).collect()
}

/// Adds the migrations and the last healthy instances to the view of a plan. `state` has the spec that the plan brings.
pub(super) async fn with_consequences(
    context: &ApiContext,
    state: &ClusterState,
    plan: &Plan,
    shown: v1::Plan,
) -> v1::Plan {
    let observed = context.observed();
    let last_healthy = view::node_names(state, &last_healthy(state, plan, |node| !observed.is_silent(node)));
    let to = plan.to.release();
    let keeps_release = plan.steps.iter().all(|step| step.from.as_ref().is_some_and(|from| from.is_of(&to)));
    let migrations = match state.apps.get(&plan.app) {
        Some(app) if !keeps_release => Box::pin(migrations::compare(context, state, app, &to)).await,
        Some(_) | None => None,
    };
    v1::Plan { last_healthy, migrations, ..shown }
}

/// `state` is the real one, and `shown` the plan's view [with its consequences](with_consequences).
pub(super) fn of_plan(state: &ClusterState, plan: &Plan, shown: &v1::Plan, caller: &Actor) -> Vec<Risk> {
    let migrations = shown.migrations.clone().unwrap_or_default();
    let settings = shown.rollback_settings.clone().unwrap_or_default();
    let facts = PlanFacts {
        added_migrations: &migrations.added,
        kept_migrations: &migrations.kept,
        restored_secrets: &settings.restored_secrets,
        stopped_last_healthy: shown.stopped_last_healthy(),
    };
    risk::of_plan(state, plan, caller, facts)
}

/// The risk of a hot upgrade that keeps state, if nothing has decided for it. Only the nodes' checks show it, so it is
/// accepted with the plan. `state` has the spec that the plan brings.
pub(super) fn of_kept_state(
    state: &ClusterState,
    plan: &Plan,
    answers: &BTreeMap<NodeId, PreflightAnswer>,
) -> Option<Risk> {
    let spec = &state.apps.get(&plan.app)?.spec;
    let is_undecided = spec.derives(DerivedKey::Stateful) && spec.upgrade.hot.stateful.is_none();
    let checks = answers.values().flatten().flatten();
    let holders = checks.map(|check| &check.kept_state).find(|holders| !holders.is_empty())?;
    (is_undecided && plan.purpose == Purpose::Roll && spec.upgrade.method == MethodPolicy::Auto)
        .then(|| Risk::keeps_state(holders))
}

/// Fails unless the caller accepts the risks of a plan. A plan that is unknown or stale passes, because the cluster
/// refuses it with a better reason. So does a plan that becomes stale after this check.
pub(super) async fn require_consent_to_start(
    context: &ApiContext,
    id: PlanId,
    caller: &Actor,
    consent: Option<&v1::Consent>,
) -> Result<(), Status> {
    let real = context.fresh_state().await?;
    let Some(plan) = real.plans.get(&id).filter(|plan| real.basis_of(&plan.app) == plan.basis) else {
        return Ok(());
    };
    // A relupctl that cannot accept risks must still get out of an outage.
    if consent.is_none() && plan.purpose == Purpose::Rollback {
        return Ok(());
    }
    let supposed = plan.proposal.as_ref().map(|proposal| real.supposing(proposal)).transpose();
    let supposed = supposed.map_err(|rejection| context.status(rejection))?;
    let state = supposed.as_ref().unwrap_or(&real);
    let shown = view::plan::plan(state, &context.observed(), plan, &BTreeMap::new(), &BTreeSet::new());
    let shown = with_consequences(context, state, plan, shown).await;
    let mut risks = of_plan(&real, plan, &shown, caller);
    // relupctl 0.6.0 has asked about the quarantine.
    if consent.is_none() && plan.proposal.as_ref().is_some_and(|proposal| proposal.lifts.is_some()) {
        risks.retain(|risk| risk.kind != RiskKind::FailedRelease);
    }
    require_consent(risks, consent)
}

/// Fails unless the caller accepts each risk. relupctl 0.6.0 sends no consent, but asks about some risks itself.
pub(super) fn require_consent(mut risks: Vec<Risk>, consent: Option<&v1::Consent>) -> Result<(), Status> {
    let Some(v1::Consent { accepted }) = consent else {
        risks.retain(|risk| !matches!(risk.kind, RiskKind::UnreachableHost | RiskKind::Downtime));
        return refuse_with(&risks, "use relupctl 0.7.0 or newer, such as the one on this host, with");
    };
    risks.retain(|risk| !accepted.iter().any(|name| name == risk.kind.name()));
    refuse(&risks)
}

/// Fails unless there are no risks.
pub(super) fn refuse(risks: &[Risk]) -> Result<(), Status> {
    refuse_with(risks, "run the same command with")
}

/// `remedy` precedes the flags.
fn refuse_with(risks: &[Risk], remedy: &str) -> Result<(), Status> {
    if risks.is_empty() {
        return Ok(());
    }
    let flags = Vec::from_iter(BTreeSet::from_iter(risks.iter().map(|risk| risk.flags.as_str()))).join(" ");
    let what = Message::join(risks.iter().map(|risk| risk.what.clone()), "; ");
    Err(risky(what.with_hint(format!("to continue anyway, {remedy} `{flags}`")), risks))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(kinds: &[RiskKind], accepted: Option<&[&str]>) -> Vec<String> {
        let consent = accepted
            .map(|names| v1::Consent { accepted: names.iter().map(|name| (*name).to_owned()).collect() });
        let risks = kinds.iter().map(|kind| Risk::new(*kind, "harm")).collect();
        let refusal = require_consent(risks, consent.as_ref()).err();
        refusal.iter().flat_map(relupd_proto::risks::of).map(|risk| risk.name).collect()
    }

    #[test]
    fn each_risk_needs_its_own_consent() {
        let both = [RiskKind::PublicSite, RiskKind::Downtime];
        assert_eq!(open(&both, Some(&[])), ["public-site", "downtime"]);
        assert_eq!(open(&both, Some(&["public-site"])), ["downtime"]);
        assert!(open(&both, Some(&["downtime", "public-site"])).is_empty());
    }

    #[test]
    fn an_older_relupctl_is_refused_unless_it_asks_about_the_risk_itself() {
        assert_eq!(open(&[RiskKind::PublicSite, RiskKind::Downtime], None), ["public-site"]);
    }
}
