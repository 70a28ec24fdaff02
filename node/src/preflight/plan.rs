//! Collects the preflight checks of all nodes for a plan.

use super::wire::LONGEST_DESCRIPTION;
use super::{Budget, PreflightAnswer, PreflightPeers, PreflightQuestion, ask_all};
use crate::agent::checks;
use crate::cluster::Cluster;
use crate::driver::{Check, Description, Foreseen, Method, Outlook};
use crate::releases::NodeReleases;
use relupd_core::agent::decide::apply_check_policy;
use relupd_core::chain;
use relupd_core::ids::NodeId;
use relupd_core::spec::AppSpec;
use relupd_core::state::release::{PairId, ReleaseId};
use relupd_core::state::rollout::{Plan, PlanStep};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Time to compare all modules that changed.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time to fetch three small files.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks every node of a plan for its checks, and adds those that compare the two releases.
pub(crate) async fn ask_plan(
    cluster: &Cluster,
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
        description: description.clone(),
    };
    let questions = plan.steps.iter().map(|step| (step.node, question(step))).collect();
    let mut answers = ask_all(peers, questions, Budget::default()).await;
    let state = cluster.state();
    let Some(app) = state.apps.get(&plan.app) else { return answers };
    // Nodes that come from the same release get the same comparison, so it is made once.
    let mut by_source = BTreeMap::new();
    for step in plan.steps.iter().filter(|step| step.method == Method::Hot) {
        let from = step.from.as_ref().map(PairId::release);
        let (Some(from), Some(Ok(answer))) = (from, answers.get_mut(&step.node)) else { continue };
        if answer.iter().any(|found| matches!(found.outlook, Outlook::Coming)) {
            answer.extend(not_compared("the release is on its way to the node"));
            continue;
        }
        if !by_source.contains_key(&from) {
            let compared = timeout(COMPARE_TIMEOUT, releases.compared(&from, &to));
            let checks =
                Box::pin(compared).await.map(|checks| checks.into_iter().map(Foreseen::from).collect());
            let late = |_| {
                let took = humantime::format_duration(COMPARE_TIMEOUT);
                not_compared(&format!(
                    "comparing the releases took longer than {took}; a rollout does it before it begins"
                ))
            };
            by_source.insert(from.clone(), checks.unwrap_or_else(late));
        }
        answer.extend(by_source[&from].iter().map(|found| with_policy(&app.spec, found.clone())));
    }
    answers
}

fn not_compared(reason: &str) -> Vec<Foreseen> {
    let unknown = |name: &&str| Foreseen {
        name: (*name).to_owned(),
        outlook: Outlook::Unknown { reason: reason.to_owned() },
    };
    checks::COMPARISONS.iter().map(unknown).collect()
}

/// The `.rel` file and the relup of the release. Without them nodes can check less, and the plan goes on.
async fn describe(releases: &NodeReleases, release: &ReleaseId) -> Option<Description> {
    let described = timeout(DESCRIBE_TIMEOUT, releases.describe(release)).await;
    let reason = match described {
        Ok(Ok(found)) => {
            if found.rel.len() + found.relup.as_ref().map_or(0, Vec::len) <= LONGEST_DESCRIPTION {
                return Some(found);
            }
            "its relup is too long to be sent".to_owned()
        }
        Ok(Err(error)) => chain(&error),
        Err(_) => format!("it took longer than {}", humantime::format_duration(DESCRIBE_TIMEOUT)),
    };
    tracing::debug!(%release, reason, "preflight questions go without the release's .rel file and relup");
    None
}

/// The check as the app's spec rates it.
pub(crate) fn with_policy(spec: &AppSpec, found: Foreseen) -> Foreseen {
    match found {
        Foreseen { name, outlook: Outlook::Known(result) } => {
            apply_check_policy(spec, &Check { name, result }).into()
        }
        other @ Foreseen {
            outlook: Outlook::Passes { .. } | Outlook::Unknown { .. } | Outlook::Coming,
            ..
        } => other,
    }
}
