//! `relupctl status` and `relupctl events`.

use super::app::apps_table;
use super::app::certificate::certificates_table;
use super::cluster::cluster_text;
use super::release::quarantines_text;
use super::rollout_text::rollouts_text;
use crate::connection::{Session, answer, present};
use crate::exit::{Exit, ServerError};
use crate::human;
use crate::output::one_line;
use clap::Args;
use jiff::Timestamp;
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

pub(crate) async fn run(session: &Session) -> anyhow::Result<Exit> {
    let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
    session.format.print(&status, |status| status_text(status, human::now(), session.verbose))?;
    Ok(Exit::Done)
}

fn status_text(status: &v1::GetStatusResponse, now: Timestamp, verbose: bool) -> String {
    let mut parts: Vec<String> =
        status.cluster.iter().map(|cluster| cluster_text(cluster, now, verbose)).collect();
    if !status.apps.is_empty() {
        parts.push(apps_table(&status.apps));
    }
    parts.extend(certificates_table(&status.apps, now));
    if !status.rollouts.is_empty() {
        parts.push(rollouts_text(&status.rollouts, now));
    }
    if !status.quarantines.is_empty() {
        parts.push(quarantines_text(&status.quarantines, now, verbose));
    }
    parts.join("\n\n")
}

pub(crate) async fn run_events(args: EventsArgs, session: &Session) -> anyhow::Result<Exit> {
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

/// `2026-11-21 10:58:14Z  shop r2 web-1: healthy (agent on web-1)`
fn event_line(event: &v1::Event) -> String {
    let about: Vec<&str> = [&event.app, &event.rollout, &event.node_name]
        .into_iter()
        .map(String::as_str)
        .filter(|text| !text.is_empty())
        .collect();
    let about = if about.is_empty() { String::new() } else { format!("{}: ", about.join(" ")) };
    format!("{}  {about}{} ({})", human::clock_time(event.at.as_ref()), one_line(&event.text), event.actor)
}
