//! Collects the preflight checks of all nodes for a plan.

use super::ask::{Budget, PreflightAnswer, PreflightPeers, PreflightQuestion, ask_all};
use super::wire::LONGEST_DESCRIPTION;
use crate::agent::checks;
use crate::releases::NodeReleases;
use relupd_core::agent::decide::apply_check_policy;
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, Method, Outlook, PlannedCheck, Running};
use relupd_core::format::FactOrText;
use relupd_core::ids::{NodeId, ReleaseVersion, SettingsId};
use relupd_core::rollout::method::restart_method;
use relupd_core::spec::{AppSpec, MethodPolicy};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::release::{ReleaseId, RevisionId};
use relupd_core::state::rollout::{Because, Plan, PlanStep};
use relupd_host::driver::backend::Description;
use relupd_host::driver::checks::{WOULD_INSTALL, for_app};
use relupd_release::relup::Relup;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Time to compare all modules that changed.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time to fetch three small files.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests the checks from every node of a plan, and adds those that compare the two releases.
pub(crate) async fn ask_plan(
    state: &ClusterState,
    releases: &NodeReleases,
    peers: Arc<dyn PreflightPeers>,
    plan: &Plan,
) -> BTreeMap<NodeId, PreflightAnswer> {
    let to = plan.to.release();
    let hot = plan.steps.iter().any(|step| step.method == Method::Hot);
    let description = if hot { describe(releases, &to).await.map(Arc::new) } else { None };
    let question = |step: &PlanStep| PreflightQuestion {
        app: plan.app.clone(),
        to: to.clone(),
        from: step.from.as_ref().map(|from| from.version.clone()),
        method: step.method,
        settings: Some([
            step.from.as_ref().map_or(SettingsId::FOUND, |from| from.settings),
            plan.to.settings,
        ]),
        description: description.clone(),
        proposed_in: plan.proposal.is_some().then_some(plan.id),
    };
    let questions = plan.steps.iter().map(|step| (step.node, question(step))).collect();
    let mut answers = ask_all(peers, questions, Budget::default()).await;
    let Some(app) = state.apps.get(&plan.app) else { return answers };
    // Nodes that upgrade from the same release share one comparison.
    let mut by_source = BTreeMap::new();
    let is_derived = |step: &PlanStep| matches!(step.because, FactOrText::Fact(Because::Derived { .. }));
    for step in plan.steps.iter().filter(|step| step.method == Method::Hot && !is_derived(step)) {
        let from = step.from.as_ref().map(RevisionId::release);
        let (Some(from), Some(Ok(answer))) = (from, answers.get_mut(&step.node)) else { continue };
        if answer.iter().any(|found| matches!(found.outlook, Outlook::Coming)) {
            answer.extend(not_compared("the node is still fetching or checking the release"));
            continue;
        }
        if !by_source.contains_key(&from) {
            let compared = timeout(COMPARE_TIMEOUT, releases.compared(&from, &to));
            let checks =
                Box::pin(compared).await.map(|checks| checks.into_iter().map(PlannedCheck::from).collect());
            let late = |_| {
                let took = humantime::format_duration(COMPARE_TIMEOUT);
                not_compared(&format!(
                    "comparing the releases timed out after {took}; the rollout will compare them first"
                ))
            };
            by_source.insert(from.clone(), checks.unwrap_or_else(late));
        }
        answer.extend(by_source[&from].iter().map(|found| with_policy(&app.spec, found.clone())));
    }
    for step in &plan.steps {
        let Some(Ok(answer)) = answers.get_mut(&step.node) else { continue };
        // A node applies the policy only once all of its checks have finished.
        *answer = answer.drain(..).map(|found| with_policy(&app.spec, found)).collect();
        let overlaps = expected_method(app, plan, step, answer) == Method::Overlap;
        answer.retain(|found| overlaps || !Check::is_about_overlap(&found.name));
        for found in answer {
            if let Outlook::Known(result) = found.outlook.clone() {
                *found =
                    Check { name: found.name.clone(), result }.counted(&plan.purpose, state.format).into();
            }
        }
    }
    answers
}

/// The method that the node will use if its checks stay as they are.
pub(crate) fn expected_method(app: &App, plan: &Plan, step: &PlanStep, checks: &[PlannedCheck]) -> Method {
    let is_not_hot =
        checks.iter().any(|found| matches!(found.outlook, Outlook::Known(CheckResult::NotHot { .. })));
    let method = match step.method {
        Method::Hot if is_not_hot && app.spec.upgrade.method != MethodPolicy::Hot => {
            restart_method(app, &app.spec, step.from.as_ref().map(|from| from.settings), plan.to.settings)
        }
        planned => planned,
    };
    let seen = app.instances.get(&step.node).and_then(|instance| instance.observed.as_ref());
    // An app that is down has nothing to overlap with.
    if method == Method::Overlap && seen.is_some_and(|seen| seen.running == Running::Down) {
        Method::Restart
    } else {
        method
    }
}

/// Whether the node has run every check that could rule out a hot upgrade. `relup-accepted` often has to wait for the
/// rollout, but the checks of the relup itself come to the same result.
pub(crate) fn is_hot_confirmed(answer: &PreflightAnswer) -> bool {
    let is_open = |check: &PlannedCheck| {
        matches!(check.outlook, Outlook::Coming | Outlook::Unknown { .. })
            && check.name != WOULD_INSTALL
            && !Check::is_about_overlap(&check.name)
    };
    answer.as_ref().is_ok_and(|checks| !checks.iter().any(is_open))
}

/// The versions whose relup to or from the plan's release restarts the emulator. The catalog lists only hot relups.
pub(crate) async fn emulator_restarts(releases: &NodeReleases, plan: &Plan) -> BTreeSet<ReleaseVersion> {
    let without =
        plan.steps.iter().filter(|step| matches!(step.because, FactOrText::Fact(Because::NoRelup { .. })));
    let sources: BTreeSet<ReleaseId> =
        without.filter_map(|step| Some(step.from.as_ref()?.release())).collect();
    let relup = async |release: &ReleaseId| Relup::parse(&describe(releases, release).await?.relup?).ok();
    let mut found = BTreeSet::new();
    for from in sources {
        let is_up =
            relup(&plan.to.release()).await.is_some_and(|relup| relup.up_from(&from.version).is_some());
        if is_up || relup(&from).await.is_some_and(|relup| relup.down_to(&plan.to.version).is_some()) {
            found.insert(from.version);
        }
    }
    found
}

fn not_compared(reason: &str) -> Vec<PlannedCheck> {
    let unknown = |name: &&str| PlannedCheck {
        name: (*name).to_owned(),
        outlook: Outlook::Unknown { reason: reason.to_owned() },
    };
    checks::COMPARISONS.iter().map(unknown).collect()
}

/// The release's `.rel` file and relup. Without them the nodes run fewer checks, but planning continues.
async fn describe(releases: &NodeReleases, release: &ReleaseId) -> Option<Description> {
    let described = timeout(DESCRIBE_TIMEOUT, releases.describe(release)).await;
    let reason = match described {
        Ok(Ok(found)) => {
            if found.rel.len() + found.relup.as_ref().map_or(0, Vec::len) <= LONGEST_DESCRIPTION {
                return Some(found);
            }
            "its relup is too large to send".to_owned()
        }
        Ok(Err(error)) => chain(&error),
        Err(_) => format!("timed out after {}", humantime::format_duration(DESCRIBE_TIMEOUT)),
    };
    tracing::debug!(%release, reason, "sending preflight requests without the release's .rel file and relup");
    None
}

/// Applies the app's `[upgrade.checks]` policy to a check, and names the app in its hints.
pub(crate) fn with_policy(spec: &AppSpec, found: PlannedCheck) -> PlannedCheck {
    match found {
        PlannedCheck { name, outlook: Outlook::Known(result) } => {
            apply_check_policy(spec, &Check { name, result: for_app(result, &spec.name) }).into()
        }
        other @ PlannedCheck {
            outlook: Outlook::Passes { .. } | Outlook::Unknown { .. } | Outlook::Coming,
            ..
        } => other,
    }
}
