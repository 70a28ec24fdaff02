//! `relupctl events`.

use crate::connection::{Session, answer, present};
use crate::error::exit::{Exit, ServerError};
use crate::scope::since::since_now;
use crate::view::event::{access_lines, event_line};
use clap::Args;
use jiff::Timestamp;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Stream new events until you press Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Show refusals, backups, and reads of logs and dumps instead
    #[arg(long, conflicts_with = "follow")]
    access: bool,
    /// Number of past events to show, or 0 for all
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 50)]
    last: u32,
    /// Show only events newer than this, e.g. 2h, 14:30 or "2026-12-24 14:30"
    #[arg(long, value_name = "DURATION|TIME", value_parser = since_now)]
    since: Option<Timestamp>,
    /// Show only events for this app
    #[arg(long, value_name = "NAME")]
    app: Option<String>,
    /// Show only events for this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

pub(crate) async fn run(args: EventsArgs, session: &Session) -> anyhow::Result<Exit> {
    if args.access {
        print_access(args, session).await?;
        return Ok(Exit::Done);
    }
    let printing = print_events(args, session);
    match session.timeout {
        None => printing.await?,
        // Here --timeout only limits how long to follow, so it is not an error.
        Some(limit) => tokio::time::timeout(limit, printing).await.unwrap_or(Ok(()))?,
    }
    Ok(Exit::Done)
}

async fn print_access(args: EventsArgs, session: &Session) -> anyhow::Result<()> {
    let request = v1::ListAccessRequest {
        last: args.last,
        app: args.app.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        since: args.since.map(relupd_proto::time),
    };
    let list = answer(session.events().list_access(request).await)?;
    session.format.note_unanswered(&list.unanswered);
    session.format.print(&list, access_lines)
}

async fn print_events(args: EventsArgs, session: &Session) -> anyhow::Result<()> {
    let request = v1::ListEventsRequest {
        rollout: String::new(),
        follow: args.follow,
        last: args.last,
        app: args.app.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        since: args.since.map(relupd_proto::time),
    };
    let mut events = answer(session.events().list_events(request).await)?;
    while let Some(next) = events.message().await.map_err(ServerError::from)? {
        session.format.print_next(&present(next.event)?, event_line)?;
    }
    Ok(())
}
