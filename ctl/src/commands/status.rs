//! `relupctl status`.

use crate::connection::Session;
use crate::connection::status::with_traffic;
use crate::error::exit::Exit;
use crate::output::human;
use crate::view::status::status_text;

pub(crate) async fn run(session: &Session) -> anyhow::Result<Exit> {
    let status = with_traffic(session).await?;
    session.format.print(&status, |status| status_text(status, human::now(), session.verbose))?;
    Ok(Exit::Done)
}
