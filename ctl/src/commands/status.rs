//! `relupctl status`.

use crate::connection::status::with_traffic;
use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::output::human;
use crate::view::status::status_text;
use relupd_proto::api::v1;

pub(crate) async fn run(app: Option<String>, session: &Session) -> anyhow::Result<Exit> {
    let mut status = with_traffic(session).await?;
    if let Some(name) = app {
        status.apps.retain(|app| app.name == name);
        status.rollouts.retain(|rollout| rollout.app == name);
        status.quarantines.retain(|quarantine| status.apps.iter().any(|app| app.release == quarantine.name));
        if status.apps.is_empty() {
            // The daemon's error suggests a similar name.
            answer(session.apps().get_app(v1::GetAppRequest { name }).await)?;
        }
    }
    session.format.print(&status, |status| status_text(status, human::now(), session.verbose))?;
    Ok(Exit::Done)
}
