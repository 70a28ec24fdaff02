//! `relupctl app logs`.

use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::error::exit::ServerError;
use crate::output::{line, log_line, printable};
use crate::scope::since::since_now;
use clap::Args;
use jiff::Timestamp;
use regex::Regex;
use relupd_core::Message;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Name of the app
    app: String,
    /// Show only the logs from this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Number of recent lines to show per node, of those that match
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 100)]
    lines: u32,
    /// Stream new lines until you press Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Show only lines newer than this, e.g. 2h, 14:30 or "2026-12-24 14:30"
    #[arg(long, value_name = "DURATION|TIME", value_parser = since_now)]
    since: Option<Timestamp>,
    /// Show only lines that match this regular expression; start it with (?i) to ignore case
    #[arg(long, value_name = "PATTERN", value_parser = Regex::new)]
    grep: Option<Regex>,
    /// Also show this many lines before and after each match
    #[arg(long, value_name = "NUMBER", requires = "grep", value_parser = clap::value_parser!(u32).range(..=100))]
    around: Option<u32>,
    /// Show the requests that the proxy has handled, instead of the app's output
    #[arg(long)]
    requests: bool,
}

pub(super) async fn run(arguments: Arguments, session: &Session) -> anyhow::Result<()> {
    let Arguments { app, node, lines, follow, since, grep, around, requests } = arguments;
    let names_nodes = node.is_none();
    let request = v1::FollowLogsRequest { app, node: node.unwrap_or_default(), lines, follow };
    let mut parts = if since.is_none() && grep.is_none() && !requests {
        answer(session.apps().follow_logs(request).await)?
    } else {
        let search = v1::SearchLogsRequest {
            logs: Some(request),
            since: since.map(relupd_proto::time),
            pattern: grep.map(|pattern| pattern.as_str().to_owned()).unwrap_or_default(),
            around: around.unwrap_or_default(),
        };
        if requests {
            answer(session.apps().search_requests(search).await)?
        } else {
            answer(session.apps().search_logs(search).await)?
        }
    };
    let (mut errors, mut has_lines) = (Vec::new(), false);
    while let Some(part) = parts.message().await.map_err(ServerError::from).context("log stream failed")? {
        if !part.notice.is_empty() {
            session.format.note(format!("{}: {}", part.node_name, part.notice));
        }
        if !part.trouble.is_empty() {
            let error = Message::from_line(&part.trouble).context(part.node_name);
            session.format.note(error.clone());
            errors.push(error);
            continue;
        }
        has_lines = true;
        if session.format == crate::output::OutputFormat::Json {
            session.format.print_next(&part, |_| String::new())?;
            continue;
        }
        for text in part.text.lines() {
            let node = if names_nodes { format!("{}  ", part.node_name) } else { String::new() };
            line(&format!("{node}{}", printable(&log_line::with_one_time(text))))?;
        }
    }
    if !has_lines && !errors.is_empty() {
        return Err(Message::join(errors, "; ").context("no node returned logs").into());
    }
    Ok(())
}
