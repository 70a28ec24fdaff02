//! The upgrade protocol between daemons, for reports and orders: one request and one reply per stream.

use super::order::{PackageOrder, Progress};
use super::{DaemonReport, Upgrades};
use async_trait::async_trait;
use prost::Message as _;
use relupd_core::duration;
use relupd_core::ids::NodeId;
use relupd_core::{Message, message};
use relupd_net::peers::{Peers, answer_each};
use relupd_net::transport::{Connection, Exchange, Handler, Protocol};
use relupd_proto::peer::v1;
use std::sync::Arc;
use std::time::Duration;
use v1::upgrade_answer::Outcome;
use v1::upgrade_question::Asked;

/// The maximum message size in bytes. A report, or an order with its statement and signature, is a few kilobytes.
const MESSAGE_LIMIT: usize = 64 << 10;

/// A daemon that takes longer to return its report is considered unreachable.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The node fetches the package before it answers.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);

const UNEXPECTED: &str = "its response does not match the request; it may be running a different version";

/// The client side of the upgrade protocol.
#[derive(Clone)]
pub struct UpgradeClient(Peers);

impl UpgradeClient {
    #[must_use]
    pub const fn new(peers: Peers) -> Self {
        Self(peers)
    }

    pub async fn report(&self, node: NodeId) -> Result<DaemonReport, Message> {
        let asked = Asked::Report(v1::ReportWanted {});
        let answered = tokio::time::timeout(REPORT_TIMEOUT, self.ask(node, asked, REPORT_TIMEOUT));
        let late = |_| message!("no response within {}", duration::format(REPORT_TIMEOUT));
        match answered.await.map_err(late)?? {
            Outcome::Report(report) => Ok(from_wire(report)),
            Outcome::Taken(_) | Outcome::Refused(_) => Err(UNEXPECTED.into()),
        }
    }

    /// Sends an order to a node, and fails unless the node accepts it.
    pub async fn order(&self, node: NodeId, order: PackageOrder) -> Result<(), Message> {
        let PackageOrder { order, statement, signature } = order;
        let asked = Asked::Order(v1::UpgradeOrder { order, statement, signature });
        match self.ask(node, asked, ORDER_TIMEOUT).await? {
            Outcome::Taken(_) => Ok(()),
            Outcome::Refused(reason) => Err(Message::from_line(&reason)),
            Outcome::Report(_) => Err(UNEXPECTED.into()),
        }
    }

    async fn ask(&self, node: NodeId, asked: Asked, timeout: Duration) -> Result<Outcome, Message> {
        let question = v1::UpgradeQuestion { asked: Some(asked) }.encode_to_vec();
        let answer = self.0.ask(node, Protocol::Upgrade, &question, MESSAGE_LIMIT, timeout).await;
        let answer = v1::UpgradeAnswer::decode(answer.map_err(|error| Message::of(&error))?);
        let answer = answer.map_err(|error| message!("cannot decode its response: {error}"))?;
        answer.outcome.ok_or_else(|| "its response is empty; it may be running a different version".into())
    }
}

/// The server side of the upgrade protocol.
pub struct UpgradeHandler(pub Arc<Upgrades>);

#[async_trait]
impl Handler for UpgradeHandler {
    async fn handle(&self, peer: NodeId, connection: Connection) {
        let answers = answer_each(&connection, |exchange| answer(Arc::clone(&self.0), peer, exchange));
        // Let requests in progress finish: a daemon that ordered its own host's upgrade is about to stop.
        answers.await.detach_all();
    }
}

async fn answer(upgrades: Arc<Upgrades>, peer: NodeId, mut exchange: Exchange) {
    let question = match exchange.read(MESSAGE_LIMIT).await {
        Ok(question) => question,
        Err(error) => return tracing::debug!(%peer, %error, "cannot read an upgrade request"),
    };
    let asked = v1::UpgradeQuestion::decode(question).ok().and_then(|question| question.asked);
    let outcome = match asked {
        Some(Asked::Report(_)) => Outcome::Report(to_wire(upgrades.report().await)),
        Some(Asked::Order(v1::UpgradeOrder { order, statement, signature })) => {
            match upgrades.take(peer, PackageOrder { order, statement, signature }).await {
                Ok(()) => Outcome::Taken(v1::Taken {}),
                Err(error) => Outcome::Refused(error.line()),
            }
        }
        None => Outcome::Refused("this daemon does not support the request".to_owned()),
    };
    let answer = v1::UpgradeAnswer { outcome: Some(outcome) }.encode_to_vec();
    if let Err(error) = exchange.reply(&answer).await {
        tracing::debug!(%peer, %error, "cannot send an upgrade reply");
    }
}

fn to_wire(report: DaemonReport) -> v1::UpgradeReport {
    let progress = report.progress.and_then(|progress| serde_json::to_string(&progress).ok());
    v1::UpgradeReport {
        version: report.version,
        architecture: report.architecture.unwrap_or_default(),
        reads: report.reads.into(),
        confirmed: report.confirmed,
        trusted: report.trusted,
        progress: progress.unwrap_or_default(),
    }
}

fn from_wire(report: v1::UpgradeReport) -> DaemonReport {
    DaemonReport {
        version: report.version,
        architecture: Some(report.architecture).filter(|architecture| !architecture.is_empty()),
        reads: u16::try_from(report.reads).unwrap_or_default(),
        confirmed: report.confirmed,
        trusted: report.trusted,
        // A later version may use a different format, in which case the progress is unknown.
        progress: serde_json::from_str::<Progress>(&report.progress).ok(),
    }
}
