//! Keeps the sections of one open page up to date.

use super::widgets::Problem;
use crate::connection::{Session, answer};
use crate::error::describe;
use crate::error::exit::ServerError;
use askama::Template as _;
use axum::response::sse::Event;
use relupd_core::bail;
use relupd_proto::api::v1;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

pub(super) type Browser = mpsc::Sender<Event>;

/// Longer than a daemon waits for a quorum.
const TIME_LIMIT: Duration = Duration::from_secs(12);

/// Events come in bursts, which are rendered once.
const BURST: Duration = Duration::from_millis(40);

/// Enough for every step of a thousand nodes.
const MAX_EVENTS: usize = 20_000;

pub(super) struct Feed {
    pub(super) session: Session,
    pub(super) browser: Browser,
    pub(super) caller: v1::GetCallerResponse,
    pub(super) events: watch::Sender<VecDeque<v1::Event>>,
}

/// When a section is rendered again.
#[derive(Clone, Copy)]
pub(super) enum Refresh {
    /// After each event, and each second for what only gossip reports.
    Live,
    /// It queries the app's hosts.
    Seconds(u64),
}

/// The data is a JSON value, so that no text can end the event.
pub(super) async fn send(browser: &Browser, message: serde_json::Value) {
    let _or_closed = browser.send(Event::default().data(message.to_string())).await;
}

impl Feed {
    pub(super) fn may(&self, role: v1::Role) -> bool {
        self.caller.role() >= role
    }

    pub(super) async fn show(&self, id: &str, html: &str) {
        send(&self.browser, serde_json::json!({ "section": id, "html": html })).await;
    }

    /// Runs until the connection to the cluster is lost. Any other error is shown in place.
    pub(super) async fn section(
        &self,
        id: &str,
        refresh: Refresh,
        mut render: impl AsyncFnMut() -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        let (mut events, mut shown) = (self.events.subscribe(), None);
        loop {
            events.mark_unchanged();
            let rendered = match refresh {
                Refresh::Live => timeout(TIME_LIMIT, render())
                    .await
                    .map_err(|_| anyhow::anyhow!("the node does not respond"))?,
                Refresh::Seconds(_) => render().await,
            };
            let html = match rendered {
                Ok(html) => html,
                Err(error) if error.downcast_ref().is_some_and(ServerError::is_lost) => return Err(error),
                Err(error) => Problem { subject: id, text: describe(&error).line() }.render()?,
            };
            if shown.as_ref() != Some(&html) {
                self.show(id, shown.insert(html)).await;
            }
            match refresh {
                Refresh::Seconds(seconds) => sleep(Duration::from_secs(seconds)).await,
                Refresh::Live => {
                    let _or_time = timeout(Duration::from_secs(1), events.changed()).await;
                    sleep(BURST).await;
                }
            }
        }
    }

    pub(super) async fn follow_events(&self, filter: v1::ListEventsRequest) -> anyhow::Result<()> {
        let request = v1::ListEventsRequest { follow: true, ..filter };
        let mut stream = match answer(self.session.events().list_events(request).await) {
            // The page's sections show what is wrong with its address.
            Err(error) if error.has_code("invalid") => return Ok(()),
            stream => stream?,
        };
        while let Some(next) = stream.message().await.map_err(ServerError::from)? {
            self.events.send_modify(|events| {
                events.extend(next.event);
                events.drain(..events.len().saturating_sub(MAX_EVENTS));
            });
        }
        bail!("the node closed the connection")
    }
}
