//! The dashboard's pages.

mod app;
mod overview;
mod rollout;
mod schedules;
mod visitors;

use super::feed::{Browser, Feed, send};
use crate::connection::{Session, answer};
use crate::error::{describe, exit};
use crate::output::human;
use relupd_proto::api::v1;
use serde_json::json;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The page reports a lost connection if it misses a few of these.
const HEARTBEAT: Duration = Duration::from_secs(1);

pub(super) enum Page {
    Overview,
    App(String),
    Rollout(String),
}

impl Page {
    pub(super) fn at(path: &str) -> Self {
        match path.split_once('/') {
            Some(("apps", name)) => Self::App(name.to_owned()),
            Some(("rollouts", id)) => Self::Rollout(id.to_owned()),
            _ => Self::Overview,
        }
    }
}

/// Runs until the browser leaves, or the connection to the cluster is lost. The browser then opens the page again.
pub(super) async fn stream(page: Page, session: Session, browser: Browser, lost: &Notify) {
    let heartbeat = async {
        while !browser.is_closed() {
            send(&browser, json!({})).await;
            tokio::time::sleep(HEARTBEAT).await;
        }
    };
    let sections = async {
        let caller = answer(session.operators().get_caller(v1::GetCallerRequest {}).await)?;
        let layout = match page {
            Page::Overview => overview::LAYOUT,
            Page::App(_) => app::LAYOUT,
            Page::Rollout(_) => rollout::LAYOUT,
        };
        send(&browser, json!({ "layout": layout, "caller": format!("{} · {}", caller.name, human::label(caller.role())) })).await;
        let feed = Feed { session, browser: browser.clone(), caller, events: watch::Sender::default() };
        match &page {
            Page::Overview => Box::pin(overview::show(&feed)).await,
            Page::App(name) => Box::pin(app::show(&feed, name)).await,
            Page::Rollout(id) => Box::pin(rollout::show(&feed, id)).await,
        }
    };
    tokio::select! {
        () = heartbeat => {}
        Err(error) = sections => {
            lost.notify_one();
            let is_silent = error.downcast_ref().is_some_and(exit::ServerError::is_lost);
            let reason = if is_silent { "no node responds".to_owned() } else { describe(&error).line() };
            send(&browser, json!({ "offline": reason })).await;
        }
    }
}
