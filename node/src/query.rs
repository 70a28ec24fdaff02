//! Forwards an operator's query about an app to the host that can answer it. The daemon that the operator is connected
//! to has already checked the role.

use crate::trail::AccessLog;
use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use prost::Message as _;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::{AnyError, Message, chain, message};
use relupd_net::peers::{PeerError, Peers, answer_each};
use relupd_net::transport::{Connection, Exchange, Handler, Protocol};
pub use relupd_proto::peer::v1::app_question::Inquiry as AppQuery;
use relupd_proto::peer::v1::{AppAnswer, AppQuestion};
use std::sync::Arc;
use std::time::Duration;

const MESSAGE_LIMIT: usize = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(25);

/// The number of nodes queried concurrently.
pub(crate) const AT_ONCE: usize = 32;

pub type HostError = AnyError;

/// Answers queries about the apps on this host.
#[async_trait]
pub trait AppHost: Send + Sync {
    async fn answer(&self, app: &AppName, query: AppQuery) -> Result<AppAnswer, HostError>;

    /// Audits one app, or all of them.
    async fn audit(&self, app: Option<&AppName>) -> Result<AppAnswer, HostError>;
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum QueryError {
    #[error(transparent)]
    #[diagnostic(transparent)]
    Peer(#[from] PeerError),
    #[error("cannot decode the response; the node may run a different version of relupd")]
    Unreadable,
    /// The error message from the host.
    #[error("{0}")]
    #[diagnostic(forward(0))]
    Refused(Message),
}

/// Queries this host and others. Cheap to clone.
#[derive(Clone)]
pub struct QueryRouter {
    me: NodeId,
    host: Arc<dyn AppHost>,
    peers: Peers,
    access: AccessLog,
}

impl QueryRouter {
    #[must_use]
    pub const fn new(me: NodeId, host: Arc<dyn AppHost>, peers: Peers, access: AccessLog) -> Self {
        Self { me, host, peers, access }
    }

    pub async fn ask(&self, node: NodeId, app: &AppName, query: AppQuery) -> Result<AppAnswer, QueryError> {
        self.put(node, AppQuestion { app: app.to_string(), inquiry: Some(query) }).await
    }

    async fn put(&self, node: NodeId, question: AppQuestion) -> Result<AppAnswer, QueryError> {
        let answer = if node == self.me {
            self.answer(question).await
        } else {
            ask_peer(&self.peers, node, &question).await?
        };
        if answer.refused.is_empty() {
            Ok(answer)
        } else {
            Err(QueryError::Refused(Message::from_line(&answer.refused)))
        }
    }

    /// Returns the responses in request order. `app` may be `None` only for an audit and for access records.
    pub async fn ask_each(
        &self,
        app: Option<&AppName>,
        asked: Vec<(NodeId, AppQuery)>,
    ) -> Vec<(NodeId, Result<AppAnswer, QueryError>)> {
        let answers = stream::iter(asked).map(|(node, query)| async move {
            let app = app.map(ToString::to_string).unwrap_or_default();
            (node, self.put(node, AppQuestion { app, inquiry: Some(query) }).await)
        });
        answers.buffered(AT_ONCE).collect().await
    }

    async fn answer(&self, question: AppQuestion) -> AppAnswer {
        let answer = match (question.app.parse(), question.inquiry) {
            (_, Some(AppQuery::Access(wanted))) => {
                Ok(AppAnswer { access: self.access.list(&wanted), ..AppAnswer::default() })
            }
            (Ok(app), Some(query)) => self.host.answer(&app, query).await,
            (Err(_), Some(AppQuery::Audit(_))) => self.host.audit(None).await,
            _ => Err(message!(
                "this daemon does not support the request"; hint: "upgrade relupd on that node"
            )
            .into()),
        };
        answer.unwrap_or_else(|error| AppAnswer { refused: chain(&*error), ..AppAnswer::default() })
    }

    async fn serve(self, peer: NodeId, mut exchange: Exchange) {
        let served = async {
            // A question that cannot be decoded is answered like one that this daemon does not know.
            let question = AppQuestion::decode(exchange.read(MESSAGE_LIMIT).await?).unwrap_or_default();
            exchange.reply(&self.answer(question).await.encode_to_vec()).await
        };
        if let Err(error) = served.await {
            tracing::debug!(%peer, %error, "app query was interrupted");
        }
    }
}

/// The response of another node, which may be a refusal.
pub(crate) async fn ask_peer(
    peers: &Peers,
    node: NodeId,
    question: &AppQuestion,
) -> Result<AppAnswer, QueryError> {
    let answer = peers.ask(node, Protocol::Apps, &question.encode_to_vec(), MESSAGE_LIMIT, TIMEOUT).await?;
    AppAnswer::decode(answer).map_err(|_| QueryError::Unreadable)
}

#[async_trait]
impl Handler for QueryRouter {
    async fn handle(&self, peer: NodeId, connection: Connection) {
        answer_each(&connection, |exchange| self.clone().serve(peer, exchange)).await;
    }
}
