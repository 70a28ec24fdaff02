//! Collects the preflight checks of all nodes for a plan.

use super::ask::{Budget, PreflightAnswer, PreflightPeers, PreflightQuestion, ask_all};
use crate::releases::NodeReleases;
use relupd_core::Message;
use relupd_core::agent::decide::apply_check_policy;
use relupd_core::checks::{CheckName, cookie};
use relupd_core::driver::{Check, CheckStatus, PlannedCheck, Running};
use relupd_core::format::FactOrText;
use relupd_core::ids::{NodeId, ReleaseVersion, SettingsId};
use relupd_core::method::{Choice, Situation, choose};
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::release::{ReleaseId, RevisionId};
use relupd_core::state::rollout::{Because, Plan, PlanStep};
use relupd_host::driver::checks::for_app;
use relupd_otp::preflight::own_port::excuse_own_port;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Time to fetch and compare the files that a plan needs on this node.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests the checks from every node of a plan.
pub(crate) async fn ask_plan(
    state: &ClusterState,
    releases: &NodeReleases,
    peers: Arc<dyn PreflightPeers>,
    plan: &Plan,
) -> BTreeMap<NodeId, PreflightAnswer> {
    let to = plan.to.release();
    let question = |step: &PlanStep| PreflightQuestion {
        app: plan.app.clone(),
        to: to.clone(),
        from: step.from.as_ref().map(|from| from.version.clone()),
        method: step.method,
        settings: [step.from.as_ref().map_or(SettingsId::UNNUMBERED, |from| from.settings), plan.to.settings],
        proposed_in: plan.proposal.is_some().then_some(plan.id),
        plan: plan.id,
    };
    let questions = plan.steps.iter().map(|step| (step.node, question(step))).collect();
    let mut answers = ask_all(peers, questions, Budget::default()).await;
    let Some(app) = state.apps.get(&plan.app) else { return answers };
    for step in &plan.steps {
        let Some(Ok(answer)) = answers.get_mut(&step.node) else { continue };
        // A node applies the policy only once all of its checks have finished.
        let judged = |found| {
            with_policy(&app.spec, found)
                .map(|check| if plan.runs_tasks { check.before_tasks() } else { check })
                .map(|check| plan.kind().relax(check.with_effective_severity(&plan.purpose)))
                .map(|check| excuse_own_port(check, plan.kind(), step.from.is_some()))
        };
        *answer = answer.drain(..).map(judged).collect();
        // The checks that turn an overlap into a hold are kept, because they are its reason.
        let overlaps = expected_situation(app, plan, step, answer).depends_on_overlap_checks();
        answer.retain(|found| overlaps || !found.name.is_about_overlap());
    }
    Box::pin(add_cookie_warnings(&mut answers, releases, app, plan)).await;
    answers
}

/// Warns on each node that would be upgraded hot to a release with another cookie.
async fn add_cookie_warnings(
    answers: &mut BTreeMap<NodeId, PreflightAnswer>,
    releases: &NodeReleases,
    app: &App,
    plan: &Plan,
) {
    if !cookie::comes_from_release(&app.spec_with(plan.to.settings)) {
        return;
    }
    let to = plan.to.release();
    // Most nodes start from the same release, which is then compared only once.
    let mut warnings: BTreeMap<ReleaseId, Option<Check>> = BTreeMap::new();
    for step in &plan.steps {
        let Some(Ok(answer)) = answers.get_mut(&step.node) else { continue };
        let Some(from) = step.from.as_ref().map(RevisionId::release) else { continue };
        if from == to || choose(&expected_situation(app, plan, step, answer)) != Choice::Hot {
            continue;
        }
        let warning = match warnings.get(&from) {
            Some(known) => known.clone(),
            None => cookie_warning(releases, app, &from, &to).await,
        };
        answer.extend(warning.clone().map(PlannedCheck::from));
        warnings.insert(from, warning);
    }
}

async fn cookie_warning(
    releases: &NodeReleases,
    app: &App,
    from: &ReleaseId,
    to: &ReleaseId,
) -> Option<Check> {
    let differs = match timeout(COMPARE_TIMEOUT, releases.cookies_differ(from, to)).await {
        Ok(compared) => compared.map_err(|error| Message::of(&error)),
        Err(_) => Err(Message::from("fetching their files timed out")),
    };
    cookie::warning(app.name(), [&from.version, &to.version], differs)
}

/// What the node will choose its method by, if its checks and its VM stay as they are.
pub(crate) fn expected_situation(
    app: &App,
    plan: &Plan,
    step: &PlanStep,
    checks: &[PlannedCheck],
) -> Situation {
    let seen = app.instances.get(&step.node).and_then(|instance| instance.observed.as_ref());
    let from = step.from.as_ref().map(|from| from.settings);
    // What runs is also unknown for a moment after each change to the spec, so that is no sign of a hang.
    let is_down = seen.is_some_and(|seen| seen.running == Running::Down);
    Situation::of_step(app, app.spec.upgrade.method, step.method, from, plan.to.settings)
        .with_usable_vm(!is_down)
        .with_checks(&Vec::from_iter(checks.iter().cloned().map(Check::from)))
}

/// Whether the node has run every check that could rule out a hot upgrade. `relup-accepted` often has to wait for the
/// rollout, but the checks of the relup itself come to the same result.
pub(crate) fn is_hot_confirmed(answer: &PreflightAnswer) -> bool {
    let is_open = |check: &PlannedCheck| {
        matches!(check.status, CheckStatus::Fetching | CheckStatus::Unknown { .. })
            && check.name != CheckName::WOULD_INSTALL
            && check.name != CheckName::PACKAGES
            && !check.name.is_about_overlap()
    };
    answer.as_ref().is_ok_and(|checks| !checks.iter().any(is_open))
}

/// The versions whose relup to or from the plan's release restarts the emulator. The catalog lists only hot relups.
pub(crate) async fn emulator_restarts(releases: &NodeReleases, plan: &Plan) -> BTreeSet<ReleaseVersion> {
    let without =
        plan.steps.iter().filter(|step| matches!(step.because, FactOrText::Fact(Because::NoRelup { .. })));
    let sources: BTreeSet<ReleaseId> =
        without.filter_map(|step| Some(step.from.as_ref()?.release())).collect();
    let mut found = BTreeSet::new();
    for from in sources {
        // This only refines the reason that the plan gives for a restart, so a relup that cannot be read is no error.
        if let Ok(Ok(Some(_))) = timeout(COMPARE_TIMEOUT, releases.scripts(&from, &plan.to.release())).await {
            found.insert(from.version);
        }
    }
    found
}

/// Applies the app's `[upgrade.checks]` policy to a check, and names the app in its hints.
pub(crate) fn with_policy(spec: &AppSpec, found: PlannedCheck) -> PlannedCheck {
    found.map(|Check { name, result }| {
        apply_check_policy(spec, &Check { name, result: for_app(result, &spec.name) })
    })
}
