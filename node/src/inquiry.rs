//! Carries an operator's question about an app to the host that can answer it. The daemon that the operator talks to has
//! checked the role.

use crate::peers::{PeerError, Peers, answer_each};
use crate::transport::{Connection, Exchange, Handler, Protocol};
use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use prost::Message as _;
use relupd_core::chain;
use relupd_core::ids::{AppName, NodeId};
pub use relupd_proto::peer::v1::app_question::Inquiry;
use relupd_proto::peer::v1::{AppAnswer, AppQuestion};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

const MESSAGE_LIMIT: usize = 4 << 20;
const PATIENCE: Duration = Duration::from_secs(25);

/// Nodes that are asked at the same time.
pub(crate) const AT_ONCE: usize = 32;

pub type HostError = Box<dyn Error + Send + Sync>;

/// Answers for the apps on this host.
#[async_trait]
pub trait AppHost: Send + Sync {
    async fn answer(&self, app: &AppName, inquiry: Inquiry) -> Result<AppAnswer, HostError>;

    /// Of one app, or of all.
    async fn audit(&self, app: Option<&AppName>) -> Result<AppAnswer, HostError>;
}

#[derive(Debug, thiserror::Error)]
pub enum InquiryError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("its answer cannot be read; is its relupd of another version?")]
    Unreadable,
    /// The host's own message.
    #[error("{0}")]
    Refused(String),
}

/// Asks this host and others. Cheap to clone.
#[derive(Clone)]
pub struct Inquiries {
    me: NodeId,
    host: Arc<dyn AppHost>,
    peers: Peers,
}

impl Inquiries {
    #[must_use]
    pub const fn new(me: NodeId, host: Arc<dyn AppHost>, peers: Peers) -> Self {
        Self { me, host, peers }
    }

    /// # Errors
    /// If there is no answer.
    pub async fn ask(
        &self,
        node: NodeId,
        app: &AppName,
        inquiry: Inquiry,
    ) -> Result<AppAnswer, InquiryError> {
        self.put(node, AppQuestion { app: app.to_string(), inquiry: Some(inquiry) }).await
    }

    async fn put(&self, node: NodeId, question: AppQuestion) -> Result<AppAnswer, InquiryError> {
        let answer = if node == self.me {
            self.answer(question).await
        } else {
            let question = question.encode_to_vec();
            let answer = self.peers.ask(node, Protocol::Apps, &question, MESSAGE_LIMIT, PATIENCE).await?;
            AppAnswer::decode(answer).map_err(|_| InquiryError::Unreadable)?
        };
        if answer.refused.is_empty() { Ok(answer) } else { Err(InquiryError::Refused(answer.refused)) }
    }

    /// The answers come in the order of the questions. Only an audit needs no app.
    pub async fn ask_each(
        &self,
        app: Option<&AppName>,
        asked: Vec<(NodeId, Inquiry)>,
    ) -> Vec<(NodeId, Result<AppAnswer, InquiryError>)> {
        let answers = stream::iter(asked).map(|(node, inquiry)| async move {
            let app = app.map(ToString::to_string).unwrap_or_default();
            (node, self.put(node, AppQuestion { app, inquiry: Some(inquiry) }).await)
        });
        answers.buffered(AT_ONCE).collect().await
    }

    async fn answer(&self, question: AppQuestion) -> AppAnswer {
        let answer = match (question.app.parse(), question.inquiry) {
            (Ok(app), Some(inquiry)) => self.host.answer(&app, inquiry).await,
            (Err(_), Some(Inquiry::Audit(_))) => self.host.audit(None).await,
            _ => Err("this daemon does not know what it is asked; upgrade it".into()),
        };
        answer.unwrap_or_else(|error| AppAnswer { refused: chain(&*error), ..AppAnswer::default() })
    }

    async fn serve(self, peer: NodeId, mut exchange: Exchange) {
        let served = async {
            let question = AppQuestion::decode(exchange.read(MESSAGE_LIMIT).await?).unwrap_or_default();
            exchange.reply(&self.answer(question).await.encode_to_vec()).await
        };
        if let Err(error) = served.await {
            tracing::debug!(%peer, %error, "a question about an app broke off");
        }
    }
}

#[async_trait]
impl Handler for Inquiries {
    async fn handle(&self, peer: NodeId, connection: Connection) {
        answer_each(&connection, |exchange| self.clone().serve(peer, exchange)).await;
    }
}
