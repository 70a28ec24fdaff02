//! `relupctl events`.

use crate::connection::{Session, answer, present};
use crate::error::exit::{Exit, ServerError};
use crate::output::human;
use crate::view::event::event_line;
use clap::Args;
use relupd_proto::api::v1;
use std::time::{Duration, SystemTime};

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Stream new events until you press Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Number of past events to show, or 0 for all
    #[arg(long, value_name = "NUMBER", default_value_t = 50)]
    last: u32,
    /// Show only events newer than this, e.g. 2h or 3days
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    since: Option<Duration>,
    /// Show only events for this app
    #[arg(long, value_name = "NAME")]
    app: Option<String>,
    /// Show only events for this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

pub(crate) async fn run(args: EventsArgs, session: &Session) -> anyhow::Result<Exit> {
    let printing = print_events(args, session);
    match session.timeout {
        None => printing.await?,
        // Here --timeout only limits how long to follow, so it is not an error.
        Some(limit) => tokio::time::timeout(limit, printing).await.unwrap_or(Ok(()))?,
    }
    Ok(Exit::Done)
}

async fn print_events(args: EventsArgs, session: &Session) -> anyhow::Result<()> {
    let since = args.since.and_then(|since| SystemTime::from(human::now()).checked_sub(since));
    let request = v1::ListEventsRequest {
        rollout: String::new(),
        follow: args.follow,
        last: args.last,
        app: args.app.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        since: since.map(Into::into),
    };
    let mut events = answer(session.events().list_events(request).await)?;
    while let Some(next) = events.message().await.map_err(ServerError::from)? {
        session.format.print_next(&present(next.event)?, event_line)?;
    }
    Ok(())
}
