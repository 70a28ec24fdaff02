//! `relupctl app peers`.

use crate::connection::{Session, answer};
use crate::view::peers::peers_text;
use relupd_proto::api::v1;

pub(super) async fn run(app: String, session: &Session) -> anyhow::Result<()> {
    let list = answer(session.apps().list_peers(v1::ListPeersRequest { app: app.clone() }).await)?;
    session.format.print(&list, |list| peers_text(&app, list))?;
    session.format.note_unanswered(&list.unanswered);
    Ok(())
}
