//! Asks nodes for their preflight checks while a plan is made. No running app is affected.
//!
//! A node that does not answer in time is reported as silent, never as healthy or failed. The result is only
//! shown to the operator. A rollout runs the checks again when it prepares, and only those decide.

mod plan;
mod quic;
mod wire;

use crate::driver::{Description, Method, PlannedCheck};
use async_trait::async_trait;
use relupd_core::ids::{AppName, NodeId, ReleaseVersion, SettingsId};
use relupd_core::state::release::ReleaseId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(crate) use plan::{ask_plan, emulator_restarts, expected_method, with_policy};
pub use quic::{PreflightServer, QuicPeers};

/// How long one node may take. A test boot and completing two configurations take a second or two, and ten
/// times as long on a busy host. A node stops working on its answer after this time.
pub const PATIENCE: Duration = Duration::from_secs(18);

/// The planned upgrade of one node, to be checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreflightQuestion {
    pub app: AppName,
    /// Release to upgrade to.
    pub to: ReleaseId,
    /// Installed version; `None` if nothing is installed.
    pub from: Option<ReleaseVersion>,
    pub method: Method,
    /// The settings that the node comes from, and those that it gets. `None` if relupd 0.2.0 asks.
    pub settings: Option<[SettingsId; 2]>,
    /// The `.rel` file and the relup of `to`, if the asking node has them.
    pub description: Option<Arc<Description>>,
}

/// Why a node gave no checks, in words: the text comes from another node, which may run another version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoAnswer(pub String);

impl From<String> for NoAnswer {
    fn from(reason: String) -> Self {
        Self(reason)
    }
}

/// The checks of one node.
pub type PreflightAnswer = Result<Vec<PlannedCheck>, NoAnswer>;

/// Runs the checks on this node.
#[async_trait]
pub trait Responder: Send + Sync + 'static {
    /// Changes nothing that runs.
    async fn answer(&self, question: &PreflightQuestion) -> PreflightAnswer;
}

/// Sends questions to nodes.
#[async_trait]
pub trait PreflightPeers: Send + Sync + 'static {
    /// `node` may be this one.
    async fn ask(&self, node: NodeId, question: &PreflightQuestion) -> PreflightAnswer;
}

/// Limits for asking many nodes.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Nodes that are asked at the same time.
    pub at_once: usize,
    /// Time for each node.
    pub each: Duration,
    /// Time for all nodes together.
    pub all: Duration,
}

impl Default for Budget {
    /// Fits into the time that an operator waits for a plan.
    fn default() -> Self {
        Self { at_once: 64, each: PATIENCE + Duration::from_secs(2), all: Duration::from_secs(22) }
    }
}

/// Asks each node its question. Returns an answer for every one of them.
pub async fn ask_all(
    peers: Arc<dyn PreflightPeers>,
    questions: Vec<(NodeId, PreflightQuestion)>,
    budget: Budget,
) -> BTreeMap<NodeId, PreflightAnswer> {
    let out_of_time =
        |what: &str| Err(NoAnswer(format!("{what}: all nodes together had {}", text(budget.all))));
    let mut questions = questions.into_iter();
    let mut answers = BTreeMap::new();
    let mut asked = JoinSet::new();
    let collect = async {
        loop {
            for (node, question) in questions.by_ref().take(budget.at_once - asked.len()) {
                // Default answer for nodes that time out.
                answers.insert(node, out_of_time("did not answer"));
                let peers = Arc::clone(&peers);
                asked.spawn(async move {
                    let late = |_| Err(NoAnswer(format!("did not answer within {}", text(budget.each))));
                    (node, timeout(budget.each, peers.ask(node, &question)).await.unwrap_or_else(late))
                });
            }
            match asked.join_next().await {
                None => return,
                Some(Ok((node, answer))) => {
                    answers.insert(node, answer);
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "asking a node for its preflight ended in a panic")
                }
            }
        }
    };
    let _ = timeout(budget.all, collect).await;
    answers.extend(questions.map(|(node, _)| (node, out_of_time("was not asked any more"))));
    answers
}

fn text(duration: Duration) -> impl std::fmt::Display {
    humantime::format_duration(duration)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::{CheckResult, Outlook};
    use relupd_core::ids::Digest;

    fn question(method: Method) -> PreflightQuestion {
        let to = ReleaseId {
            name: "shop".parse().unwrap(),
            version: "0.2.0".parse().unwrap(),
            manifest: Digest::of(b"manifest"),
        };
        let from = (method != Method::First).then(|| "0.1.0".parse().unwrap());
        let relup = (method == Method::Hot).then(|| b"a relup".to_vec());
        let description = (method != Method::First)
            .then(|| Arc::new(Description { rel: b"a description".to_vec(), relup }));
        PreflightQuestion {
            app: "shop".parse().unwrap(),
            to,
            from,
            method,
            settings: Some([SettingsId(1), SettingsId(2)]),
            description,
        }
    }

    fn node(number: u128) -> NodeId {
        NodeId::from_parts(1, number)
    }

    fn found() -> Vec<PlannedCheck> {
        let (reason, remedy) = ("a reason".to_owned(), "a remedy".to_owned());
        let outlooks = [
            Outlook::Known(CheckResult::Passed),
            Outlook::Known(CheckResult::NotHot { reason: reason.clone(), remedy: remedy.clone() }),
            Outlook::Known(CheckResult::Warning { reason: reason.clone() }),
            Outlook::Known(CheckResult::Failed { reason: reason.clone(), remedy }),
            Outlook::Unknown { reason },
            Outlook::Coming,
        ];
        outlooks.into_iter().map(|outlook| PlannedCheck { name: "P1 a check".to_owned(), outlook }).collect()
    }

    #[test]
    fn questions_and_answers_arrive_as_they_were_sent() {
        for method in [Method::Hot, Method::Restart, Method::First, Method::Overlap] {
            let sent = question(method);
            assert_eq!(wire::question(&wire::request(&sent)), Ok(sent));
        }
        for sent in [Ok(found()), Err(NoAnswer("the app is not open here".to_owned()))] {
            assert_eq!(wire::answer(&wire::reply(sent.clone())), sent);
        }
    }

    #[test]
    fn an_answer_of_a_newer_daemon_that_is_not_understood_counts_as_none() {
        use relupd_proto::peer::v1::{
            PreflightCheck, PreflightChecks, PreflightReply, preflight_reply::Outcome,
        };
        let check = PreflightCheck { result: 99, ..PreflightCheck::default() };
        let outcome = Some(Outcome::Checks(PreflightChecks { checks: vec![check] }));
        let reply = prost::Message::encode_to_vec(&PreflightReply { outcome });
        assert!(wire::answer(&reply).unwrap_err().0.contains("not known here"));
        assert!(wire::answer(b"").is_err());
        assert!(wire::question(b"\xff").is_err());
    }

    /// Node 1 answers, node 2 refuses, all others are silent.
    struct ThreeNodes;

    #[async_trait]
    impl PreflightPeers for ThreeNodes {
        async fn ask(&self, asked: NodeId, _question: &PreflightQuestion) -> PreflightAnswer {
            match asked {
                well if well == node(1) => Ok(found()),
                closed if closed == node(2) => Err(NoAnswer("the app is not open here".to_owned())),
                _ => std::future::pending().await,
            }
        }
    }

    /// Gives up silent nodes soon.
    fn short() -> Budget {
        Budget { at_once: 64, each: Duration::from_millis(20), all: Duration::from_secs(60) }
    }

    async fn asked(nodes: u128, budget: Budget) -> BTreeMap<NodeId, PreflightAnswer> {
        let questions = (1..=nodes).map(|number| (node(number), question(Method::Hot))).collect();
        ask_all(Arc::new(ThreeNodes), questions, budget).await
    }

    #[tokio::test]
    async fn a_silent_node_delays_no_other_and_is_reported_as_silent() {
        let answers = asked(3, short()).await;
        assert_eq!(answers[&node(1)], Ok(found()));
        assert_eq!(answers[&node(2)], Err(NoAnswer("the app is not open here".to_owned())));
        assert_eq!(answers[&node(3)], Err(NoAnswer("did not answer within 20ms".to_owned())));
    }

    #[tokio::test]
    async fn asking_ends_with_its_budget_however_many_are_silent() {
        let budget = Budget { at_once: 2, each: Duration::from_secs(3600), all: Duration::from_millis(100) };
        let answers = asked(500, budget).await;
        assert_eq!(answers.len(), 500);
        assert_eq!(answers[&node(1)], Ok(found()));
        assert_eq!(
            answers[&node(3)],
            Err(NoAnswer("did not answer: all nodes together had 100ms".to_owned()))
        );
        assert_eq!(
            answers[&node(500)],
            Err(NoAnswer("was not asked any more: all nodes together had 100ms".to_owned()))
        );
    }

    /// Never answers.
    struct Slow;

    #[async_trait]
    impl Responder for Slow {
        async fn answer(&self, _question: &PreflightQuestion) -> PreflightAnswer {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn work_on_an_answer_ends_with_its_time() {
        let mut server = PreflightServer::new(Arc::new(Slow));
        server.patience = Duration::from_millis(20);
        let answer = server.answer(&question(Method::Restart)).await;
        assert_eq!(answer, Err(NoAnswer("its checks took longer than 20ms".to_owned())));
    }
}
