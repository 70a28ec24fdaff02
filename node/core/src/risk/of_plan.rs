//! Lists the risks of starting a plan, or of applying a spec without one.

use super::access::public_site;
use super::authors::{is_same_person, lost_entries};
use super::defaults::{joins_vms, leaves_data, removes_releases, splits_data};
use super::failed_release::failed_release;
use super::kind::{Risk, RiskKind};
use crate::format::FactOrText;
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::actor::Actor;
use crate::state::app::App;
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{LeftOut, Phase, Plan};
use crate::words::{self, Names as _};

/// What the state does not show about a plan.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanFacts<'a> {
    /// The migrations that only the plan's release has.
    pub added_migrations: &'a [String],
    /// Those that may have run, and that the release lacks.
    pub kept_migrations: &'a [String],
    pub restored_secrets: &'a [String],
    /// The names of the nodes with the last healthy instances, if the rollout takes them all down at once.
    pub stopped_last_healthy: &'a [String],
}

/// The risks of replacing the applied spec with `next`.
///
/// Another value for somebody else's key is usually meant. Only a checkout can show that it is not.
#[must_use]
pub fn of_spec(state: &ClusterState, next: &AppSpec, caller: &Actor) -> Vec<Risk> {
    let Some(app) = state.apps.get(&next.name) else { return Vec::new() };
    let mut lost = lost_entries(state, next, caller);
    lost.retain(|entry| entry.is_dropped && entry.by.is_some());
    lost.retain(|entry| entry.is_domain() || !takes_branches(app, next));
    let risks = [
        public_site(&app.spec, next),
        Risk::overwrites_spec(&lost),
        removes_releases(state, app, next),
        joins_vms(app, next),
    ];
    risks.into_iter().flatten().collect()
}

/// The risks of starting a plan. `state` is the real one, without the spec that the plan brings.
#[must_use]
pub fn of_plan(state: &ClusterState, plan: &Plan, caller: &Actor, facts: PlanFacts<'_>) -> Vec<Risk> {
    let app = state.apps.get(&plan.app);
    let Some(spec) = target_spec(app, plan) else { return Vec::new() };
    let mut risks =
        plan.proposal.as_ref().map(|proposal| of_spec(state, &proposal.spec, caller)).unwrap_or_default();
    match (plan.kind(), app) {
        (RolloutKind::Rollback, Some(app)) => risks.extend(of_rollback(state, app, plan, &spec, facts)),
        (RolloutKind::Deploy | RolloutKind::Planned, _) => {
            risks.extend(
                app.into_iter().flat_map(|app| of_replacement(state, app, plan, &spec, caller, facts)),
            );
            risks.extend(
                app.and_then(|app| splits_data(app, plan, &spec).or_else(|| leaves_data(state, app, plan))),
            );
            let has_run = app.is_some_and(|app| app.committed.contains(&plan.to.version));
            if spec.programs.tasks.is_empty() && !spec.programs.needs_no_task && !has_run {
                risks.extend(Risk::missing_task(facts.added_migrations));
            }
        }
        (
            RolloutKind::Rollback | RolloutKind::Restart | RolloutKind::RestartOne | RolloutKind::CatchUp,
            _,
        ) => {}
    }
    // A dead host that misses a rollback runs what it ran before, so there is nothing to agree to.
    if plan.purpose == Purpose::Roll && spec.upgrade.chosen_for_unreachable().is_none() {
        let dead = plan.steps.iter().filter(|step| matches!(step.skip, Some(LeftOut::OutOfReach { .. })));
        risks.extend(Risk::unreachable_hosts(&Vec::from_iter(dead.map(|step| state.of(step.node)))));
    }
    risks.extend(Risk::stops_last_healthy(plan.app.as_str(), facts.stopped_last_healthy));
    risks.extend(moves_site(plan, &spec));
    risks
}

/// The only instance of a site stops before its successor starts, and no proxy holds requests meanwhile.
fn moves_site(plan: &Plan, spec: &AppSpec) -> Option<Risk> {
    let moves = !plan.leaving.is_empty() && plan.steps.iter().any(|step| step.from.is_none());
    (moves && spec.instances == Some(1) && spec.is_behind_proxy()).then(|| {
        let what = format!("{} moves to another host, and is down until it has started there", plan.app);
        Risk::new(RiskKind::Downtime, what)
    })
}

/// The spec that the nodes will run with.
fn target_spec(app: Option<&App>, plan: &Plan) -> Option<AppSpec> {
    let Some(proposal) = &plan.proposal else { return Some(app?.spec_with(plan.to.settings)) };
    let secrets = app.map(|app| app.spec.secrets.clone()).unwrap_or_default();
    let mut spec = AppSpec { secrets, ..proposal.spec.clone() };
    spec.upgrade.method = proposal.method.unwrap_or(spec.upgrade.method);
    Some(spec)
}

/// A branch may be older than the key, so either spec can set it.
const fn takes_branches(app: &App, next: &AppSpec) -> bool {
    app.spec.upgrade.branches || next.upgrade.branches
}

/// The risks of replacing the release that the app is committed to.
fn of_replacement(
    state: &ClusterState,
    app: &App,
    plan: &Plan,
    spec: &AppSpec,
    caller: &Actor,
    facts: PlanFacts<'_>,
) -> Vec<Risk> {
    let release = plan.to.release();
    let mut risks = Vec::from_iter(failed_release(state, app, &release, spec));
    if takes_branches(app, spec) {
        return risks;
    }
    risks.extend(uncommitted_work(state, app, plan, caller));
    if state.stays_or_returns(app, &release) {
        risks.extend(Risk::crosses_migration(release.version.as_str(), facts.kept_migrations));
    }
    risks
}

fn uncommitted_work(state: &ClusterState, app: &App, plan: &Plan, caller: &Actor) -> Option<Risk> {
    let current = app.current.as_ref()?;
    let (release, next) = (current.release(), plan.to.release());
    if !state.commit_of(current)?.is_dirty || release == next || state.have_same_content(&release, &next) {
        return None;
    }
    // Later entries of this release have only changed its settings.
    let deploy = app.history.iter().rev().take_while(|past| past.revision.is_of(&release)).last()?;
    let FactOrText::Fact(by) = deploy.by.as_ref()? else { return None };
    (!is_same_person(by, caller)).then(|| Risk::uncommitted_work(&words::actor(by), current.version.as_str()))
}

fn of_rollback(
    state: &ClusterState,
    app: &App,
    plan: &Plan,
    spec: &AppSpec,
    facts: PlanFacts<'_>,
) -> Vec<Risk> {
    // A revision from before the proxy serves its visitors directly.
    let leaves_proxy =
        app.current.as_ref().and_then(|current| public_site(&app.spec_with(current.settings), spec));
    let risks = [
        leaves_proxy.map(|_| {
            let what = format!(
                "the site of {} becomes public, because that revision ran without the proxy",
                plan.app
            );
            Risk::new(RiskKind::PublicSite, what)
        }),
        already_rolled_back(state, app, plan),
        Risk::crosses_migration(plan.to.version.as_str(), facts.kept_migrations),
        Risk::restores_secrets(facts.restored_secrets),
    ];
    risks.into_iter().flatten().collect()
}

/// The risk of a rollback after a deploy that never took effect.
fn already_rolled_back(state: &ClusterState, app: &App, plan: &Plan) -> Option<Risk> {
    let mut own = state.rollouts.values().rev().filter(|one| one.plan.app == plan.app);
    let last = own.find(|one| match one.plan.kind() {
        RolloutKind::Deploy | RolloutKind::Planned => true,
        // A rollback that failed has changed nothing either.
        RolloutKind::Rollback => one.phase == Phase::Completed,
        RolloutKind::Restart | RolloutKind::RestartOne | RolloutKind::CatchUp => false,
    })?;
    let current = app.current.as_ref().filter(|current| **current != last.plan.to)?;
    let outcome = match last.phase {
        Phase::Reverted { .. } => "has already been rolled back",
        Phase::Refused { .. } => "was refused, and changed nothing",
        Phase::Held { .. } | Phase::NeedsOperator { .. } => "was halted, and never completed",
        Phase::Preparing
        | Phase::Rolling
        | Phase::Committing { .. }
        | Phase::Halted { .. }
        | Phase::Reverting { .. }
        | Phase::Completed => return None,
    };
    let failure = format!("the last deploy, rollout {} to {}, {outcome}", last.id, last.plan.to.version);
    Some(Risk::already_rolled_back(&failure, current.version.as_str(), plan.to.version.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Digest, RolloutId, SettingsId};
    use crate::samples::{aborted, app, cluster_with, pushed, release, revision, rollout, version};
    use crate::state::app::HistoryEntry;
    use crate::state::release::{Commit, Origin, ReleaseRecord};
    use crate::state::rollout::{Proposal, Rollout, Step};
    use jiff::Timestamp;
    use std::sync::Arc;

    fn plan(purpose: Purpose, to: &str, spec: Option<&str>) -> Plan {
        let spec = spec.map(|lines| crate::spec::parse(&format!("name = 'shop'\n{lines}")).unwrap());
        let proposal = spec.map(|spec| Arc::new(Proposal::of(spec)));
        let sample = Plan::clone(&rollout(Phase::Completed, [Step::Committed]).plan);
        Plan { purpose, to: revision(to), proposal, ..sample }
    }

    /// The app runs 1.0.0, after these rollouts to 2.0.0.
    fn cluster(rollouts: &[(Purpose, Phase)]) -> ClusterState {
        let mut state = cluster_with(rollout(Phase::Completed, [Step::Committed]));
        state.rollouts.clear();
        for (id, (purpose, phase)) in (1..).map(RolloutId).zip(rollouts.iter().cloned()) {
            let plan = Arc::new(plan(purpose, "2.0.0", None));
            state.rollouts.insert(id, Arc::new(Rollout { id, plan, ..rollout(phase, [Step::Committed]) }));
        }
        state
    }

    fn names(state: &ClusterState, plan: &Plan, facts: PlanFacts<'_>) -> Vec<&'static str> {
        let risks = of_plan(state, plan, &Actor::Operator("ci".to_owned()), facts);
        risks.iter().map(|risk| risk.kind.name()).collect()
    }

    #[test]
    fn only_a_deploy_or_a_rollback_that_completes_hides_a_failed_deploy() {
        use Purpose::{CatchUp, Roll, Rollback};
        let reverted = || Phase::Reverted { reason: aborted() };
        for (rollouts, is_risk) in [
            (vec![(Roll, Phase::Completed), (Roll, reverted())], true),
            (vec![(Roll, Phase::Refused { reasons: Vec::new() })], true),
            (vec![(Roll, reverted()), (CatchUp, Phase::Completed), (Rollback, reverted())], true),
            (vec![(Roll, Phase::Completed), (Rollback, reverted())], false),
            (vec![(Roll, reverted()), (Rollback, Phase::Completed)], false),
            (vec![], false),
        ] {
            let found = names(&cluster(&rollouts), &plan(Rollback, "0.9.0", None), PlanFacts::default());
            assert_eq!(found == ["already-rolled-back"], is_risk, "{rollouts:?}");
        }
    }

    #[test]
    fn new_migrations_need_a_task_or_an_empty_list() {
        let facts = PlanFacts { added_migrations: &["1.exs".to_owned()], ..PlanFacts::default() };
        let with = |lines| names(&cluster(&[]), &plan(Purpose::Roll, "2.0.0", Some(lines)), facts);
        assert_eq!(with(""), ["missing-task"]);
        assert!(with("task = []").is_empty() && with("task = [{ run = ['bin/migrate'] }]").is_empty());
    }

    #[test]
    fn a_deploy_of_an_earlier_release_crosses_a_migration_as_a_rollback_does() {
        let mut state = cluster(&[]);
        state.apps.get_mut(&app()).unwrap().committed = Arc::new(vec![version("0.9.0"), version("1.0.0")]);
        let facts = PlanFacts { kept_migrations: &["1.exs".to_owned()], ..PlanFacts::default() };
        assert_eq!(names(&state, &plan(Purpose::Rollback, "0.9.0", None), facts), ["crosses-migration"]);
        assert_eq!(names(&state, &plan(Purpose::Roll, "0.9.0", Some("")), facts), ["crosses-migration"]);
        assert!(
            names(&state, &plan(Purpose::Roll, "0.9.0", Some("upgrade.branches = true")), facts).is_empty()
        );
        assert!(names(&state, &plan(Purpose::Roll, "2.0.0", Some("")), facts).is_empty());
    }

    #[test]
    fn a_rollback_to_before_the_proxy_opens_a_private_site() {
        let private = "name = 'shop'\nproxy = { ports = [4000], allow = ['10.0.0.0/8'] }";
        let mut state = cluster(&[]);
        let own = state.apps.get_mut(&app()).unwrap();
        own.settings.insert(SettingsId(1), Arc::new(own.spec.clone()));
        own.spec = crate::spec::parse(private).unwrap();
        let back =
            Plan { to: release("0.9.0").with(SettingsId(1)), ..plan(Purpose::Rollback, "0.9.0", None) };
        assert_eq!(names(&state, &back, PlanFacts::default()), ["public-site"]);
    }

    #[test]
    fn only_the_uncommitted_changes_of_a_colleague_are_a_risk() {
        for (by, is_dirty, is_risk) in [("ann", true, true), ("ci", true, false), ("ann", false, false)] {
            let commit = Some(Commit {
                id: "9f2c1ab".into(),
                subject: String::new(),
                author: String::new(),
                is_dirty,
            });
            let origin =
                Some(Box::new(Origin { built_as: version("1.0.0"), content: Digest::of(b""), commit }));
            let record = Arc::new(ReleaseRecord { origin, ..pushed("1.0.0", &[]) });
            let mut state = cluster(&[]);
            Arc::make_mut(&mut state.releases)
                .insert("shop".parse().unwrap(), [(version("1.0.0"), record)].into());
            let by = Some(FactOrText::Fact(Actor::Operator(by.to_owned())));
            let deploy =
                HistoryEntry { revision: revision("1.0.0"), rollout: None, by, at: Timestamp::UNIX_EPOCH };
            state.apps.get_mut(&app()).unwrap().history = vec![deploy];
            let to = |version| names(&state, &plan(Purpose::Roll, version, Some("")), PlanFacts::default());
            assert_eq!(to("2.0.0") == ["uncommitted-work"], is_risk);
            assert!(to("1.0.0").is_empty());
        }
    }
}
