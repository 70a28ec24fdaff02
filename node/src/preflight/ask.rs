//! Requests preflight checks from nodes, within a time budget.

use async_trait::async_trait;
use relupd_core::driver::{Method, PlannedCheck};
use relupd_core::duration;
use relupd_core::ids::{AppName, NodeId, PlanId, ReleaseVersion, SettingsId};
use relupd_core::state::release::ReleaseId;
use relupd_core::{Message, message};
use relupd_host::driver::backend::FinishedChecks;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a node waits for its checks before it replies with those that have finished. A test boot and rendering two
/// configurations take a second or two, and ten times as long on a busy host.
pub const TIME_LIMIT: Duration = Duration::from_secs(18);

/// A request to check one node's planned upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreflightQuestion {
    pub app: AppName,
    /// Release to upgrade to.
    pub to: ReleaseId,
    /// Installed version; `None` if nothing is installed.
    pub from: Option<ReleaseVersion>,
    pub method: Method,
    /// The node's current and target settings.
    pub settings: [SettingsId; 2],
    /// The plan, if it brings its own spec.
    pub proposed_in: Option<PlanId>,
    /// The plan, whose rollout may reuse the results.
    pub plan: PlanId,
}

/// Why a node returned no checks. It is plain text because it comes from a node that may run another version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
#[error("{0}")]
#[diagnostic(forward(0))]
pub struct NoAnswer(pub Message);

impl From<Message> for NoAnswer {
    fn from(reason: Message) -> Self {
        Self(reason)
    }
}

/// The checks of one node.
pub type PreflightAnswer = Result<Vec<PlannedCheck>, NoAnswer>;

/// Runs the checks on this node.
#[async_trait]
pub trait Responder: Send + Sync + 'static {
    /// Runs the checks, without affecting running apps. Keeps `finished` up to date while it works.
    async fn answer(&self, question: &PreflightQuestion, finished: &FinishedChecks) -> PreflightAnswer;
}

/// Sends requests to nodes.
#[async_trait]
pub trait PreflightPeers: Send + Sync + 'static {
    /// Requests the checks from `node`, which may be this one.
    async fn ask(&self, node: NodeId, question: &PreflightQuestion) -> PreflightAnswer;
}

/// Limits for querying many nodes.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The number of concurrent requests.
    pub at_once: usize,
    /// Time for each node.
    pub each: Duration,
    /// Time for all nodes together.
    pub all: Duration,
}

impl Default for Budget {
    /// Returns limits that fit into the time that an operator waits for a plan.
    fn default() -> Self {
        Self { at_once: 64, each: TIME_LIMIT + Duration::from_secs(2), all: Duration::from_secs(22) }
    }
}

/// Sends each node its request, and returns a result for every node.
pub async fn ask_all(
    peers: Arc<dyn PreflightPeers>,
    questions: Vec<(NodeId, PreflightQuestion)>,
    budget: Budget,
) -> BTreeMap<NodeId, PreflightAnswer> {
    let out_of_time = |what: &str| {
        Err(NoAnswer(message!("{what} within the total limit of {}", duration::format(budget.all))))
    };
    let mut questions = questions.into_iter();
    let mut answers = BTreeMap::new();
    let mut asked = JoinSet::new();
    let collect = async {
        loop {
            for (node, question) in questions.by_ref().take(budget.at_once - asked.len()) {
                // Remains if the total limit expires first.
                answers.insert(node, out_of_time("no response"));
                let peers = Arc::clone(&peers);
                asked.spawn(async move {
                    let late =
                        |_| Err(NoAnswer(message!("no response within {}", duration::format(budget.each))));
                    (node, timeout(budget.each, peers.ask(node, &question)).await.unwrap_or_else(late))
                });
            }
            match asked.join_next().await {
                None => return,
                Some(Ok((node, answer))) => {
                    answers.insert(node, answer);
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "a preflight request panicked")
                }
            }
        }
    };
    let _ = timeout(budget.all, collect).await;
    answers.extend(questions.map(|(node, _)| (node, out_of_time("not queried"))));
    answers
}
