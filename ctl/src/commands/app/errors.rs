//! `relupctl app errors`.

use crate::connection::{Session, answer};
use crate::output::human;
use crate::view::crashes::errors_text;
use clap::Args;
use relupd_core::Message;
use relupd_proto::api::v1;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Name of the app
    app: String,
    /// Show only this node (name or ID)
    #[arg(long)]
    node: Option<String>,
}

pub(super) async fn run(Arguments { app, node }: Arguments, session: &Session) -> anyhow::Result<()> {
    let request = v1::ListErrorsRequest { app: app.clone(), node: node.unwrap_or_default() };
    let list = answer(session.apps().list_errors(request).await)?;
    session.format.print(&list, |list| errors_text(&app, list, human::now(), session.verbose))?;
    for v1::Unanswered { node_name, reason } in &list.unanswered {
        session
            .format
            .note(Message::from_line(reason).context(format!("current crashes on {node_name} are unknown")));
    }
    Ok(())
}
