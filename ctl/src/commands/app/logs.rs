//! `relupctl app logs`.

use crate::connection::{Session, answer};
use crate::error::Context as _;
use crate::exit::ServerError;
use crate::output::{line, printable};
use clap::Args;
use relupd_core::Message;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Name of the app
    app: String,
    /// Show only the logs from this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Number of recent lines to show per node
    #[arg(long, value_name = "NUMBER", default_value_t = 100)]
    lines: u32,
    /// Stream new lines until you press Ctrl-C
    #[arg(long, short)]
    follow: bool,
}

pub(super) async fn run(arguments: Arguments, session: &Session) -> anyhow::Result<()> {
    let Arguments { app, node, lines, follow } = arguments;
    let names_nodes = node.is_none();
    let request = v1::FollowLogsRequest { app, node: node.unwrap_or_default(), lines, follow };
    let mut parts = answer(session.apps().follow_logs(request).await)?;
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
            line(&format!("{node}{}", printable(text)))?;
        }
    }
    if !has_lines && !errors.is_empty() {
        return Err(Message::join(errors, "; ").context("no node returned logs").into());
    }
    Ok(())
}
