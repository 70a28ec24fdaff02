//! The preflight protocol between daemons: one request per stream, from any node with a cluster certificate.

use super::ask::{
    Budget, NoAnswer, PreflightAnswer, PreflightPeers, PreflightQuestion, Responder, TIME_LIMIT,
};
use super::runs::Runs;
use super::wire;
use async_trait::async_trait;
use relupd_core::ids::NodeId;
use relupd_core::{Message, chain};
use relupd_net::peers::{PeerError, Peers, answer_each};
use relupd_net::transport::{Connection, Exchange, Handler, Protocol, StreamError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Queries other nodes over the network, and this node directly.
pub struct QuicPeers {
    me: NodeId,
    own: PreflightServer,
    peers: Peers,
}

impl QuicPeers {
    /// Creates a client in which `own` answers for `me`.
    #[must_use]
    pub const fn new(me: NodeId, own: PreflightServer, peers: Peers) -> Self {
        Self { me, own, peers }
    }
}

#[async_trait]
impl PreflightPeers for QuicPeers {
    async fn ask(&self, node: NodeId, question: &PreflightQuestion) -> PreflightAnswer {
        if node == self.me {
            return self.own.answer(question).await;
        }
        let (question, time_limit) = (wire::request(question), Budget::default().each);
        let asked =
            self.peers.ask(node, Protocol::Preflight, &question, wire::LONGEST_REPLY, time_limit).await;
        let silent = |error: PeerError| match error {
            PeerError::UnknownNode => NoAnswer(error.to_string().into()),
            error => NoAnswer(Message::of(&error).context("no response")),
        };
        wire::answer(&asked.map_err(silent)?)
    }
}

/// The time allowed for reading a request.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles preflight requests on this node. Cheap to clone; all clones share one limit.
#[derive(Clone)]
pub struct PreflightServer {
    runs: Runs,
}

impl PreflightServer {
    #[must_use]
    pub fn new(responder: Arc<dyn Responder>) -> Self {
        Self { runs: Runs::new(responder) }
    }

    async fn answer(&self, question: &PreflightQuestion) -> PreflightAnswer {
        self.runs.answer(question, TIME_LIMIT).await
    }

    async fn serve(&self, mut exchange: Exchange) -> Result<(), StreamError> {
        let read = timeout(QUESTION_TIMEOUT, exchange.read(wire::LONGEST_REQUEST)).await;
        let Ok(request) = read else {
            return exchange.reply(&wire::reply(Err(NoAnswer("timed out reading the request".into())))).await;
        };
        let request = request?;
        let answer = match wire::question(&request) {
            Ok(question) => self.answer(&question).await,
            Err(unreadable) => Err(unreadable),
        };
        exchange.reply(&wire::reply(answer)).await
    }
}

#[async_trait]
impl Handler for PreflightServer {
    async fn handle(&self, peer: NodeId, connection: Connection) {
        let _cut_off = answer_each(&connection, |exchange| {
            let server = self.clone();
            async move {
                if let Err(error) = server.serve(exchange).await {
                    tracing::debug!(%peer, error = chain(&error), "cannot answer a preflight request");
                }
            }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::preflight::ask::ask_all;
    use relupd_core::driver::{CheckResult, CheckStatus, Method, PlannedCheck};
    use relupd_core::ids::{Digest, SettingsId};
    use relupd_core::state::release::ReleaseId;
    use std::collections::BTreeMap;

    fn question(method: Method) -> PreflightQuestion {
        let to = ReleaseId {
            name: "shop".parse().unwrap(),
            version: "0.2.0".parse().unwrap(),
            manifest: Digest::of(b"manifest"),
        };
        let from = (method != Method::First).then(|| "0.1.0".parse().unwrap());
        PreflightQuestion {
            app: "shop".parse().unwrap(),
            to,
            from,
            method,
            settings: [SettingsId(1), SettingsId(2)],
            proposed_in: (method == Method::Hot).then_some(relupd_core::ids::PlanId(7)),
            plan: relupd_core::ids::PlanId(7),
        }
    }

    fn node(number: u128) -> NodeId {
        NodeId::from_parts(1, number)
    }

    fn found() -> Vec<PlannedCheck> {
        let (reason, remedy) = ("a reason".to_owned(), "a remedy".to_owned());
        let statuses = [
            CheckStatus::Known(CheckResult::Passed),
            CheckStatus::Known(CheckResult::NotHot { reason: reason.clone(), remedy: remedy.clone() }),
            CheckStatus::Known(CheckResult::Warning { reason: reason.clone() }),
            CheckStatus::Known(CheckResult::Failed { reason: reason.clone(), remedy }),
            CheckStatus::Unknown { reason },
            CheckStatus::Fetching,
        ];
        statuses.into_iter().map(|status| PlannedCheck::new("P1 a check".into(), status)).collect()
    }

    #[test]
    fn questions_and_answers_arrive_as_they_were_sent() {
        for method in [Method::Hot, Method::Restart, Method::First, Method::Overlap] {
            let sent = question(method);
            assert_eq!(wire::question(&wire::request(&sent)), Ok(sent));
        }
        for sent in [Ok(found()), Err(NoAnswer("the app is not open here".into()))] {
            assert_eq!(wire::answer(&wire::reply(sent.clone())), sent);
        }
    }

    #[test]
    fn an_unknown_result_from_a_newer_daemon_is_treated_as_no_response() {
        use relupd_proto::peer::v1::{
            PreflightCheck, PreflightChecks, PreflightReply, preflight_reply::Outcome,
        };
        let check = PreflightCheck { result: 99, ..PreflightCheck::default() };
        let outcome = Some(Outcome::Checks(PreflightChecks { checks: vec![check] }));
        let reply = prost::Message::encode_to_vec(&PreflightReply { outcome });
        assert!(wire::answer(&reply).unwrap_err().0.text.contains("unknown check result"));
        assert!(wire::answer(b"").is_err());
        assert!(wire::question(b"\xff").is_err());
    }

    /// Node 1 responds, node 2 refuses, and all others hang.
    struct ThreeNodes;

    #[async_trait]
    impl PreflightPeers for ThreeNodes {
        async fn ask(&self, asked: NodeId, _question: &PreflightQuestion) -> PreflightAnswer {
            match asked {
                ready if ready == node(1) => Ok(found()),
                closed if closed == node(2) => Err(NoAnswer("the app is not open here".into())),
                _ => std::future::pending().await,
            }
        }
    }

    /// Times out quickly for each node.
    fn short() -> Budget {
        Budget { at_once: 64, each: Duration::from_millis(20), all: Duration::from_secs(60) }
    }

    async fn asked(nodes: u128, budget: Budget) -> BTreeMap<NodeId, PreflightAnswer> {
        let questions = (1..=nodes).map(|number| (node(number), question(Method::Hot))).collect();
        ask_all(Arc::new(ThreeNodes), questions, budget).await
    }

    #[tokio::test]
    async fn an_unresponsive_node_times_out_without_delaying_others() {
        let answers = asked(3, short()).await;
        assert_eq!(answers[&node(1)], Ok(found()));
        assert_eq!(answers[&node(2)], Err(NoAnswer("the app is not open here".into())));
        assert_eq!(answers[&node(3)], Err(NoAnswer("no response within 20ms".into())));
    }

    #[tokio::test]
    async fn the_total_limit_holds_however_many_nodes_hang() {
        let budget = Budget { at_once: 2, each: Duration::from_secs(3600), all: Duration::from_millis(100) };
        let answers = asked(500, budget).await;
        assert_eq!(answers.len(), 500);
        assert_eq!(answers[&node(1)], Ok(found()));
        assert_eq!(answers[&node(3)], Err(NoAnswer("no response within the total limit of 100ms".into())));
        assert_eq!(answers[&node(500)], Err(NoAnswer("not queried within the total limit of 100ms".into())));
    }
}
